//! Handles `digest` authentication and password rotation.
//!
//! The `digest` scheme never rejects a login. A different password is just a different identity, which a znode's ACL may
//! deny. A session can have several identities, so it keeps the old ones and can still access the znodes that it created.

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use kvdb_core::{ErrorKind, Result, Secret};
use kvdb_net::{Call, Credential};
use tokio::sync::Mutex;
use zookeeper::{Acl, Client, Connector, SessionState};

use crate::acl;
use crate::client::reply;

pub(crate) struct Login {
    name: String,
    password: Credential,
    state: Mutex<State>,
    /// Incremented whenever a session gains an identity.
    changes: AtomicUsize,
}

struct State {
    passwords: Vec<Secret>,
    /// Each session, and how many of `passwords` it has authenticated with.
    sessions: Vec<(Weak<Client>, usize)>,
}

impl Login {
    pub(crate) fn new(name: &str, password: &Secret, file: Option<PathBuf>) -> Self {
        Self {
            name: name.to_owned(),
            password: Credential::new(password.clone(), file),
            state: Mutex::new(State { passwords: vec![password.clone()], sessions: Vec::new() }),
            changes: AtomicUsize::new(0),
        }
    }

    pub(crate) fn acl(&self) -> Vec<Acl> {
        acl::of(Some((&self.name, &self.password.current())))
    }

    /// Opens a session with all identities.
    pub(crate) async fn connect(
        &self,
        mut connector: Connector,
        cluster: &str,
    ) -> Result<Arc<Client>, zookeeper::Error> {
        let passwords = self.state.lock().await.passwords.clone();
        for password in &passwords {
            connector = connector.with_auth(acl::SCHEME, &acl::credentials(&self.name, password));
        }
        let client = Arc::new(connector.connect(cluster).await?);
        let sessions = &mut self.state.lock().await.sessions;
        sessions.retain(|(session, _)| session.strong_count() > 0);
        sessions.push((Arc::downgrade(&client), passwords.len()));
        Ok(client)
    }

    /// Reloads the password file, and adds any missing identities to the connected sessions.
    async fn renew(&self) -> Result<()> {
        let State { passwords, sessions } = &mut *self.state.lock().await;
        if self.password.reload(&self.password.current()) {
            let password = self.password.current();
            if !passwords.contains(&password) {
                passwords.push(password);
            }
        }
        for (session, known) in sessions {
            let Some(client) = session.upgrade().filter(|client| client.state() == SessionState::SyncConnected) else {
                continue;
            };
            while let Some(password) = passwords.get(*known) {
                reply(Call::Read, client.auth(acl::SCHEME, &acl::credentials(&self.name, password))).await?;
                *known += 1;
                self.changes.fetch_add(1, Relaxed);
            }
        }
        Ok(())
    }
}

/// One attempt of a call.
pub(crate) struct Attempt<'a>(Option<(&'a Login, usize)>);

impl<'a> Attempt<'a> {
    pub(crate) fn begin(login: Option<&'a Login>) -> Self {
        Self(login.map(|login| (login, login.changes.load(Relaxed))))
    }

    /// Returns whether the attempt was denied and a newer password is available.
    pub(crate) async fn had_old_password(&self, error: &kvdb_core::Error) -> Result<bool> {
        let Some((login, before)) = self.0.filter(|_| *error.kind() == ErrorKind::PermissionDenied) else {
            return Ok(false);
        };
        login.renew().await?;
        Ok(login.changes.load(Relaxed) != before)
    }
}

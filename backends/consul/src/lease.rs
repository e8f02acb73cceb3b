//! Leases. Each one is a session of its own. The servers delete its keys when it ends.

use std::collections::HashSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kvdb_core::{Error, ErrorKind, LeaseId, Result};

use crate::api::{NewSession, Session};
use crate::backend::Shared;
use crate::client::Request;
use crate::config::LONGEST;
use crate::duration;
use crate::error::lease_gone;

/// The name of each session that this library creates.
const NAME: &str = "kvdb";

/// Returns the session id of a lease.
///
/// # Errors
/// `LeaseNotFound` for an id that no session can have.
pub(crate) fn session(lease: &LeaseId) -> Result<&str> {
    match lease {
        LeaseId::Text(text) if text.len() == 36 && text.bytes().all(|b| b.is_ascii_hexdigit() || b == b'-') => Ok(text),
        _ => Err(lease_gone()),
    }
}

/// The sessions that a handle has created last. A put on one of their keys need not read the session.
#[derive(Debug, Default)]
pub(crate) struct OwnSessions(Mutex<HashSet<String>>);

impl OwnSessions {
    const MOST: usize = 8192;

    fn lock(&self) -> MutexGuard<'_, HashSet<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn note(&self, id: &str) {
        let mut ids = self.lock();
        if ids.len() >= Self::MOST {
            ids.clear();
        }
        ids.insert(id.to_owned());
    }
}

impl Shared {
    pub(crate) async fn grant(&self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        let known = *self.bounds();
        if let Some((min, max)) = known.filter(|(min, max)| !(min..=max).contains(&&ttl)) {
            let message = format!("{ttl:?} is not granted; the servers take TTLs from {min:?} to {max:?}");
            return Err(Error::new(ErrorKind::TtlNotSupported { min, max: Some(max) }, message));
        }
        // The refusal names the bounds only if Go can parse the duration.
        let asked = duration::milliseconds(ttl.min(2 * LONGEST));
        let granted = duration::parse(&asked).unwrap_or(ttl);
        let made: Created = match self.create(asked).await {
            Ok(reply) => reply.json()?,
            Err(error) => {
                self.note_bounds(&error);
                return Err(error);
            }
        };
        self.sessions.note(&made.id);
        Ok((LeaseId::Text(made.id.into()), granted))
    }

    /// Returns whether another program may have created a session. A session that the token may not read looks like one
    /// that has ended: [the list is empty][1].
    ///
    /// [1]: https://github.com/hashicorp/consul/blob/057ff9d91b8fe2a715d2a081fbf9f1b1eff5a0ac/agent/consul/session_endpoint.go
    pub(crate) async fn is_of_others(&self, id: &str) -> Result<bool> {
        if self.sessions.lock().contains(id) {
            return Ok(false);
        }
        let found = self.client.send(&Request::get(format!("/v1/session/info/{id}?consistent"))).await;
        match found {
            Ok(reply) if reply.status == 200 => {
                let sessions: Vec<Session> = reply.json()?;
                Ok(sessions.iter().all(|session| session.name != NAME))
            }
            Ok(_) => Ok(true),
            // This token could read a session that it was able to create.
            Err(error) if *error.kind() == ErrorKind::PermissionDenied => Ok(true),
            Err(error) => Err(error),
        }
    }

    async fn create(&self, ttl: String) -> Result<crate::client::Reply> {
        let session = NewSession { name: NAME, ttl, behavior: "delete", lock_delay: "0s", node_checks: [] };
        let body = serde_json::to_vec(&session)
            .map_err(|source| Error::new(ErrorKind::Internal, "a session has no JSON form").with_source(source))?;
        self.client.send(&Request::put("/v1/session/create", body)).await
    }

    fn note_bounds(&self, error: &Error) {
        if let ErrorKind::TtlNotSupported { min, max: Some(max) } = *error.kind() {
            *self.bounds() = Some((min, max));
        }
    }

    pub(crate) async fn keep_alive(&self, lease: &LeaseId) -> Result<Duration> {
        let path = format!("/v1/session/renew/{}", session(lease)?);
        let reply = self.client.send(&Request::put(path, "").keep_alive()).await?;
        if reply.status == 404 {
            return Err(lease_gone());
        }
        let sessions: Vec<Session> = reply.json()?;
        let session = sessions.first().ok_or_else(lease_gone)?;
        // Another program's session may have no TTL. It never expires, so this returns the longest TTL.
        Ok(duration::parse(&session.ttl).filter(|ttl| !ttl.is_zero()).unwrap_or(LONGEST))
    }

    /// Consul reports no error if the session does not exist, so this reads it first.
    pub(crate) async fn revoke(&self, lease: &LeaseId) -> Result<()> {
        let id = session(lease)?;
        let found = self.client.send(&Request::get(format!("/v1/session/info/{id}?consistent"))).await?;
        let sessions: Vec<Session> = if found.status == 200 { found.json()? } else { Vec::new() };
        if !sessions.iter().any(|session| session.id == id) {
            return Err(lease_gone());
        }
        self.destroy(id).await
    }

    async fn destroy(&self, id: &str) -> Result<()> {
        self.client.send(&Request::put(format!("/v1/session/destroy/{id}"), "")).await.map(drop)
    }
}

/// The reply to the creation of a session.
#[derive(serde::Deserialize)]
struct Created {
    #[serde(rename = "ID")]
    id: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_session_id_is_put_into_a_path() {
        let good = LeaseId::Text("1e14370d-ad5d-f95f-d5f6-e99012520949".into());
        assert!(session(&good).is_ok());
        for bad in [
            LeaseId::Number(7),
            LeaseId::Text("x".into()),
            LeaseId::Text("../../kv/a?recurse&x=0000000000000000".into()),
            LeaseId::Text("1e14370d-ad5d-f95f-d5f6-e9901252/949".into()),
        ] {
            assert_eq!(*session(&bad).unwrap_err().kind(), ErrorKind::LeaseNotFound, "{bad}");
        }
    }
}

//! Leases. Each lease is a separate Consul session, whose keys the servers delete when it ends.

use std::time::Duration;

use kvdb_core::{Capabilities, Error, ErrorKind, LeaseId, LeaseInfo, Result, Retry};
use serde_json::json;

use crate::config::LONGEST;
use crate::config::scope::REGISTER;
use crate::connection::ApiRequest;
use crate::connection::api::{NewSession, Session};
use crate::error::{NEEDS_SERVER, NO_NODE, has_text, is_forbidden, is_from_gateway, lease_gone};
use crate::protocol::duration;
use crate::state::Cluster;
use crate::state::sessions::{AGENTLESS, NAME, Node, info, session};

impl Cluster {
    pub(crate) async fn grant(&self, ttl: Duration, lock_delay: Duration) -> Result<(LeaseId, Duration)> {
        // Cap the TTL, because Consul's error includes the bounds only if Go can parse the duration.
        let granted = duration::parse(&duration::milliseconds(ttl.min(2 * LONGEST))).unwrap_or(ttl);
        let asked = self.bounds.session_ttl(ttl)?.min(2 * LONGEST);
        let made = match self.create(asked, lock_delay).await {
            Err(error) if self.bounds.learn(&error) => self.create(self.bounds.session_ttl(ttl)?, lock_delay).await?,
            made => made?,
        };
        self.sessions.note(&made.id);
        Ok((LeaseId::Text(made.id.into()), granted))
    }

    /// Creates a session on the best node that the handle may use.
    async fn create(&self, ttl: Duration, lock_delay: Duration) -> Result<Session> {
        let mut node = self.node.lock().clone();
        let mut may_register_later = false;
        if matches!(node, Node::Agentless) {
            match self.create_agentless(ttl, lock_delay).await {
                Ok(Some(made)) => return Ok(made),
                Ok(None) => may_register_later = true,
                Err(error) if is_forbidden(&error) || has_text(&error, NO_NODE) => {}
                Err(error) => return Err(error),
            }
            node = Node::Agent;
        }
        let made = match self.create_on(node.name(), ttl, lock_delay).await {
            Err(error)
                if self.client.config.datacenter.is_some()
                    && !matches!(node, Node::Named(_))
                    && has_text(&error, NO_NODE) =>
            {
                node = Node::Server(self.healthy_server().await?.ok_or(error)?);
                self.create_on(node.name(), ttl, lock_delay).await?
            }
            made => made?,
        };
        if may_register_later {
            tracing::info!("the catalog cannot be reached, so restarting the agent ends the new session");
        } else if matches!(std::mem::replace(&mut *self.node.lock(), node), Node::Agentless) {
            tracing::info!(
                "the token may not use the node `{AGENTLESS}`, so restarting the agent ends this handle's sessions"
            );
        }
        Ok(made)
    }

    /// Creates a session on the agentless node, and registers that node if it is missing. Returns `None` if the catalog is
    /// unavailable although sessions are not, as behind a gateway that routes only some paths.
    async fn create_agentless(&self, ttl: Duration, lock_delay: Duration) -> Result<Option<Session>> {
        match self.create_on(Some(AGENTLESS), ttl, lock_delay).await {
            Err(error) if has_text(&error, NO_NODE) => {
                // The catalog requires an address, but nothing connects to it. This endpoint ignores the datacenter in
                // the URL (measured on 1.8.7).
                let node = json!({
                    "Datacenter": self.client.config.datacenter.as_deref().unwrap_or_default(),
                    "Node": AGENTLESS,
                    "Address": "127.0.0.1",
                    "SkipNodeUpdate": true,
                });
                match self.client.send(&ApiRequest::put(REGISTER, node.to_string()).repeatable()).await {
                    Ok(_) => self.create_on(Some(AGENTLESS), ttl, lock_delay).await.map(Some),
                    Err(error) if is_from_gateway(&error) && !is_forbidden(&error) => Ok(None),
                    Err(error) => Err(error),
                }
            }
            made => made.map(Some),
        }
    }

    /// Returns the node of a server of the datacenter, if the token may see one.
    async fn healthy_server(&self) -> Result<Option<String>> {
        let servers: serde_json::Value =
            self.client.send(&ApiRequest::get("/v1/health/service/consul?passing")).await?.json()?;
        Ok(servers.pointer("/0/Node/Node").and_then(|node| node.as_str()).map(str::to_owned))
    }

    async fn create_on(&self, node: Option<&str>, ttl: Duration, lock_delay: Duration) -> Result<Session> {
        let ttl = duration::milliseconds(ttl);
        let lock_delay = &duration::milliseconds(lock_delay);
        let session = NewSession { name: NAME, ttl, behavior: "delete", lock_delay, node, node_checks: [] };
        let body = serde_json::to_vec(&session)
            .map_err(|source| Error::new(ErrorKind::Internal, "a session has no JSON form").with_source(source))?;
        match self.client.send(&ApiRequest::put("/v1/session/create", body)).await {
            // If the handle has created a session before, one of its endpoints leads to a server at times.
            Err(error) if has_text(&error, NEEDS_SERVER) && self.sessions.lock().is_empty() => {
                Err(Error::new(ErrorKind::Unsupported(Capabilities::LEASES), error.message().to_owned())
                    .with_source(error))
            }
            reply => reply?.json(),
        }
    }

    pub(crate) async fn keep_alive(&self, lease: &LeaseId) -> Result<Duration> {
        let id = session(lease)?;
        let reply = self.client.send(&ApiRequest::put(format!("/v1/session/renew/{id}"), "").keep_alive()).await?;
        let sessions: Vec<Session> = reply.list()?;
        let Some(session) = sessions.first() else { return Err(self.explain_missing(id).await) };
        // Another program's session may have no TTL. It never expires, so this returns the longest TTL.
        Ok(duration::parse(&session.ttl).filter(|ttl| !ttl.is_zero()).unwrap_or(LONGEST))
    }

    /// Returns the error for a renewal that didn't find its session. A server that is replaying its log after a restart
    /// doesn't know the newer sessions yet (seen with 1.8.7), so only a consistent read proves that one has ended.
    async fn explain_missing(&self, id: &str) -> Error {
        let message =
            "the servers could neither renew the session nor confirm its end; they may be starting, so try again";
        let unconfirmed = Error::new(ErrorKind::Unavailable, message).with_retry(Retry::Safe);
        match self.client.send(&info(id).keep_alive()).await {
            Ok(reply) if reply.status == 200 && reply.json::<Vec<Session>>().is_ok_and(|found| found.is_empty()) => {
                lease_gone()
            }
            Ok(_) => unconfirmed,
            Err(error) => unconfirmed.with_source(error),
        }
    }

    /// Returns a session's TTL, without renewing it.
    ///
    /// # Errors
    /// Returns `Unsupported` if the session is not listed. ACLs hide a session, so it may still exist.
    pub(crate) async fn lease_info(&self, lease: &LeaseId) -> Result<LeaseInfo> {
        let sessions: Vec<Session> = self.client.send(&info(session(lease)?)).await?.list()?;
        let session = sessions.first().ok_or_else(|| Error::unsupported(Capabilities::LEASE_INFO))?;
        let ttl = duration::parse(&session.ttl).filter(|ttl| !ttl.is_zero()).unwrap_or(Duration::MAX);
        let mut info = LeaseInfo::new(ttl, ttl, Vec::new());
        info.is_foreign_lock = session.name != NAME;
        Ok(info)
    }

    /// Destroys a session. Consul reports no error if the session does not exist, so this reads it first.
    pub(crate) async fn revoke(&self, lease: &LeaseId) -> Result<()> {
        let id = session(lease)?;
        let sessions: Vec<Session> = self.client.send(&info(id)).await?.list()?;
        if !sessions.iter().any(|session| session.id == id) {
            return Err(lease_gone());
        }
        self.client.send(&ApiRequest::put(format!("/v1/session/destroy/{id}"), "")).await.map(drop)
    }
}

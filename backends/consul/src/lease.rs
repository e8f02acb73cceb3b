//! Leases. Each one is a session of its own. The servers delete its keys when it ends.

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

impl Shared {
    pub(crate) async fn grant(&self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        if self.bounds().is_none() {
            self.ask_bounds().await;
        }
        let known = *self.bounds();
        if let Some((min, max)) = known.filter(|(min, max)| !(min..=max).contains(&&ttl)) {
            let message = format!("{ttl:?} is not granted; the servers take TTLs from {min:?} to {max:?}");
            return Err(Error::new(ErrorKind::TtlNotSupported { min, max: Some(max) }, message));
        }
        let asked = duration::milliseconds(ttl);
        let granted = duration::parse(&asked).unwrap_or(ttl);
        let made: Created = match self.create(asked).await {
            Ok(reply) => reply.json()?,
            Err(error) => {
                self.note_bounds(&error);
                return Err(error);
            }
        };
        Ok((LeaseId::Text(made.id.into()), granted))
    }

    /// Returns whether another program created a session.
    pub(crate) async fn is_of_others(&self, id: &str) -> Result<bool> {
        let found = self.client.send(&Request::get(format!("/v1/session/info/{id}?consistent"))).await;
        match found {
            Ok(reply) if reply.status == 200 => {
                let sessions: Vec<Session> = reply.json()?;
                Ok(sessions.iter().any(|session| session.name != NAME))
            }
            Ok(_) => Ok(false),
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

    /// Asks for the bounds of a TTL. It requests a session with an invalid TTL, and the refusal names the bounds.
    pub(crate) async fn ask_bounds(&self) {
        match self.create("1ns".to_owned()).await {
            Err(error) => self.note_bounds(&error),
            // This server accepts any TTL, so the new session is destroyed.
            Ok(reply) => {
                if let Ok(Created { id }) = reply.json() {
                    let _ = self.destroy(&id).await;
                }
            }
        }
    }

    fn note_bounds(&self, error: &Error) {
        if let ErrorKind::TtlNotSupported { min, max: Some(max) } = *error.kind() {
            *self.bounds() = Some((min, max));
        }
    }

    pub(crate) async fn keep_alive(&self, lease: &LeaseId) -> Result<Duration> {
        let path = format!("/v1/session/renew/{}", session(lease)?);
        let reply = self.client.send(&Request::put(path, "").repeatable()).await?;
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

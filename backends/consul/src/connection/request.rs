//! A request that any agent can serve, and its reply.

use std::time::Duration;

use bytes::Bytes;
use kvdb_core::Result;
use kvdb_net::Call;
use reqwest::Method;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::connection::api::TxnReply;
use crate::error::{refused, silent, unanswered, unreadable};
use crate::protocol::origin;

/// How long to wait for the next chunk of a reply's body.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);

/// A request that can be sent to any agent.
#[derive(Debug)]
pub(crate) struct ApiRequest {
    pub(super) method: Method,
    /// Path and query.
    pub(super) path: String,
    pub(super) body: Bytes,
    pub(super) call: Call,
    /// The wait time, if this is a blocking query.
    pub(super) hold: Option<Duration>,
    pub(super) keep_alive: bool,
}

impl ApiRequest {
    pub(crate) fn get(path: impl Into<String>) -> Self {
        Self {
            method: Method::GET,
            path: path.into(),
            body: Bytes::new(),
            call: Call::Read,
            hold: None,
            keep_alive: false,
        }
    }

    pub(crate) fn put(path: impl Into<String>, body: impl Into<Bytes>) -> Self {
        Self { method: Method::PUT, body: body.into(), call: Call::Write, ..Self::get(path) }
    }

    /// Marks the request as safe to send again.
    pub(crate) fn repeatable(self) -> Self {
        Self { call: Call::Read, ..self }
    }

    /// Marks the request as a keep-alive, which does not wait behind calls.
    pub(crate) fn keep_alive(self) -> Self {
        Self { keep_alive: true, ..self.repeatable() }
    }

    /// Marks the request as a blocking query that waits up to `hold`. The agent adds up to 1/16 of that as jitter.
    /// Blocking queries bypass the queue, because the caller already holds a connection permit.
    pub(crate) fn held(self, hold: Duration) -> Self {
        Self { hold: Some(hold), ..self }
    }
}

/// A reply from Consul with a result, which may be a missing key or a rejected transaction.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    /// `X-Consul-Index`, or 0 if the reply has none.
    pub(crate) index: u64,
    /// Whether Consul omitted keys that the token may not read. Reported since Consul 1.11.
    pub(crate) filtered: bool,
    /// Whether the default ACL policy is `allow`. Reported since Consul 1.9.
    pub(crate) allows_by_default: Option<bool>,
    pub(crate) body: Bytes,
    pub(super) call: Call,
}

impl Reply {
    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T> {
        serde_json::from_slice(&self.body).map_err(|source| unreadable(self.call, source))
    }

    /// Parses a list of keys or sessions. Consul replies with status 404 instead of an empty list of keys.
    pub(crate) fn list<T: DeserializeOwned>(&self) -> Result<Vec<T>> {
        if self.status == 404 { Ok(Vec::new()) } else { self.json() }
    }

    /// Parses the reply to a transaction.
    pub(crate) fn txn(&self) -> Result<TxnReply> {
        let mut txn: TxnReply = self.json()?;
        txn.is_committed = self.status == 200;
        txn.is_filtered |= self.filtered;
        Ok(txn)
    }
}

pub(super) async fn receive(mut response: reqwest::Response, prefix: &str, call: Call) -> Result<Reply> {
    let status = response.status().as_u16();
    // https://developer.hashicorp.com/consul/api-docs/api-structure
    let header = |name: &str| response.headers().get(name)?.to_str().ok();
    let index = header("X-Consul-Index").and_then(|index| index.parse::<u64>().ok());
    let filtered = header("X-Consul-Results-Filtered-By-ACLs") == Some("true");
    let allows_by_default = header("X-Consul-Default-ACL-Policy").map(|policy| policy == "allow");
    let mut body = Vec::new();
    while let Some(chunk) = next_chunk(&mut response, call).await? {
        body.extend_from_slice(&chunk);
    }
    // Lets the connection return to the pool. Otherwise the next request in the queue opens another one.
    tokio::task::yield_now().await;
    let path = response.url().path();
    if !origin::is_result(path.trim_prefix(prefix), status, index.is_some(), &body) {
        return Err(refused(call, status, index.is_some() || allows_by_default.is_some(), &body));
    }
    Ok(Reply { status, index: index.unwrap_or(0), filtered, allows_by_default, body: body.into(), call })
}

async fn next_chunk(response: &mut reqwest::Response, call: Call) -> Result<Option<Bytes>> {
    let chunk = timeout(CHUNK_TIMEOUT, response.chunk()).await.map_err(|_| silent(call, CHUNK_TIMEOUT))?;
    chunk.map_err(|source| unanswered(call, source))
}

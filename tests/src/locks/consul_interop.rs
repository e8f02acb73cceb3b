//! Simulates the requests with which the Go library portworx/kvdb takes a lock (contract 8.13).

use std::sync::Arc;

use kvdb::LockLayout;
use kvdb::prelude::*;
use kvdb_servers::{Consul, ConsulSetup};
use kvdb_testsuite::help::{eventually, expect_kind, soon};
use kvdb_testsuite::{Failure, Proof, ensure, ensure_eq};

/// The key of the lock `volume` in the domain `app`.
const ON_CONSUL: &str = "app/volume";
/// The flags of a lock of Consul's Go client.
const LOCK_FLAG: u64 = 0x2ddc_cbc0_58a5_0c18;

fn held_by(id: &str) -> ErrorKind {
    ErrorKind::LockTimeout { holder: Some(id.to_owned()) }
}

/// A Consul server, kvdb's handle on the domain `app`, and sessions like those of the Go library.
struct OnConsul {
    server: Arc<Consul>,
    kv: Handle,
}

impl OnConsul {
    async fn start() -> Proof<Self> {
        let server = Arc::new(tokio::task::spawn_blocking(|| Consul::start(ConsulSetup::default())).await??);
        let endpoints = server.endpoints();
        let endpoints: Vec<&str> = endpoints.iter().map(String::as_str).collect();
        let options = Options::new().lock_layout(LockLayout::Portworx);
        let kv = kvdb::new(kvdb_consul::FACTORY.name, "app", &endpoints, kvdb_test_helpers::with_long_timeout(options))
            .await?;
        Ok(Self { server, kv })
    }

    async fn ask(&self, method: &'static str, path: String, body: &str) -> Proof<serde_json::Value> {
        let (server, body, asked) = (Arc::clone(&self.server), body.to_owned(), path.clone());
        let result = tokio::task::spawn_blocking(move || server.http(method, &asked, body.as_bytes())).await??;
        match result {
            (200, body) => Ok(serde_json::from_slice(&body)?),
            (status, body) => {
                Err(Failure::new(format_args!("{method} {path}: {status} {}", String::from_utf8_lossy(&body))))
            }
        }
    }

    async fn session(&self) -> Proof<String> {
        let session = r#"{"TTL":"10s","Behavior":"release","LockDelay":"1s"}"#;
        let made = self.ask("PUT", "/v1/session/create".to_owned(), session).await?;
        Ok(made["ID"].as_str().unwrap_or_default().to_owned())
    }

    /// One attempt of a Go process to take the lock. Its client refuses a key with other flags before that.
    async fn acquire(&self, session: &str) -> Proof<bool> {
        let path = format!("/v1/kv/{ON_CONSUL}?acquire={session}&flags={LOCK_FLAG}");
        Ok(self.ask("PUT", path, "go").await? == true)
    }
}

pub(crate) async fn on_consul() -> Proof {
    let there = OnConsul::start().await?;
    let session = there.session().await?;
    ensure!(there.acquire(&session).await?, "the key is there");
    expect_kind(there.kv.try_lock("volume").await, &held_by("go"))?;
    let waiting = there.kv.clone();
    let waiter = tokio::spawn(async move { waiting.lock("volume").id("ours").await });
    eventually("the waiter is queued", async || {
        let found = there.server.http("GET", "/v1/kv/app/_kvdb/lock/volume/?keys", &[])?;
        Ok(found.0 == 200)
    })
    .await?;
    ensure!(!waiter.is_finished(), "two holders");
    // This is how the Go library unlocks.
    there.ask("DELETE", format!("/v1/kv/{ON_CONSUL}"), "").await?;
    let lock = soon("the lock after the Go process", waiter).await???;
    ensure!(!there.acquire(&session).await?, "two holders");
    ensure_eq!(there.kv.lock_holder("volume").await?.map(|holder| holder.id), Some("ours".to_owned()));
    lock.release().await?;
    ensure!(there.acquire(&session).await?, "the key is left behind");
    Ok(())
}

pub(crate) async fn abandoned() -> Proof {
    let there = OnConsul::start().await?;
    let session = there.session().await?;
    ensure!(there.acquire(&session).await?, "the key is there");
    // The holder dies. Consul releases the key but does not delete it.
    there.ask("PUT", format!("/v1/session/destroy/{session}"), "").await?;
    let lock = soon("the lock after a dead Go process", there.kv.lock("volume").into_future()).await??;
    lock.release().await?;
    // Data of the same name, with the flags that the Go library gives it.
    there.ask("PUT", format!("/v1/kv/{ON_CONSUL}?flags={LOCK_FLAG}"), "data").await?;
    expect_kind(there.kv.try_lock("volume").await, &held_by("data"))?;
    ensure_eq!(there.kv.get("volume").await?.map(|pair| pair.value), Some(Bytes::from_static(b"data")));
    Ok(())
}

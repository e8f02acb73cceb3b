//! Single calls, compared with the same calls of etcd-client. Each task has its own clone of the client.

use std::sync::Arc;

use bytes::Bytes;
use etcd_client::KvClient;
use kvdb_core::Options;
use kvdb_servers::Etcd;

use super::fixture::{Fixture, absolute};
use crate::pairs::Pair;
use crate::rows::calls::{Client, Comparison, Verb};
use crate::rows::{Failure, Setup};

const PUT: &str = "put by etcd-client";

pub(in crate::rows) fn put_alone(setup: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    Ok(vec![compare(&*Fixture::open(setup)?, "etcd put", PUT).pair(Verb::Put.by(1))?])
}

pub(in crate::rows) fn put(setup: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let puts = compare(&*Fixture::open(setup)?, "etcd put", PUT);
    Ok(vec![puts.pair(Verb::Put.by(16))?, puts.pair(Verb::Put.by(128))?])
}

pub(in crate::rows) fn get(setup: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    compare(&*Fixture::open(setup)?, "etcd get", "get by etcd-client").shapes(Verb::Get)
}

pub(in crate::rows) fn batch(setup: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let fixture = Fixture::open_with(setup, Options::new().set("batch", true))?;
    let puts = compare(&fixture, "etcd put with `batch=true`", PUT);
    Ok(vec![puts.pair(Verb::Put.by(128))?, puts.pair(Verb::Put.by(1))?])
}

fn compare(fixture: &Fixture, subject: &'static str, against: &'static str) -> Comparison<KvClient, Etcd> {
    let host = Arc::clone(&fixture.host);
    Comparison { subject, against, ours: vec![fixture.kv.clone()], raw: vec![fixture.raw.kv_client()], host }
}

impl Client for KvClient {
    fn path(key: String) -> String {
        absolute(&key)
    }

    async fn get(&mut self, key: &str) -> Result<(), Failure> {
        KvClient::get(self, key, None).await?.take_kvs().pop().ok_or("a key is missing")?;
        Ok(())
    }

    async fn put(&mut self, key: &str, value: &Bytes) -> Result<(), Failure> {
        KvClient::put(self, key, value.as_ref(), None).await?;
        Ok(())
    }
}

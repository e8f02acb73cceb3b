//! Reads the keys of concurrent gets in one transaction.

use std::sync::Arc;

use futures_util::future::{join, join_all};
use kvdb_core::{Fetched, Key, KeyRange, Read, Result, Revision};
use kvdb_net::Reader;

use crate::connection::api::KvOp;
use crate::protocol::key_path::name;
use crate::state::Cluster;

/// The outcome of a transaction of gets.
enum Round {
    /// The results, in the order of the keys. Consul omits a key that the token may not read.
    Read(Vec<Option<Fetched>>),
    /// The indexes of the keys that have failed the transaction, usually because they are absent.
    Refused(Vec<usize>),
}

impl Reader for Cluster {
    async fn get_one(self: &Arc<Self>, key: &Key, read: &Read) -> Result<Fetched> {
        self.gate.check()?;
        self.get(key, read).await
    }

    async fn get_each(self: &Arc<Self>, keys: &[Key]) -> Result<Vec<Option<Fetched>>> {
        self.gate.check()?;
        let refused = match self.round(keys.iter().collect()).await? {
            Round::Read(found) => return Ok(found),
            Round::Refused(refused) => refused,
        };
        // A transaction also reports an absent key that the token may not read, so only a plain get has the right answer.
        let read = Read::default();
        let selected = |is_refused| {
            keys.iter()
                .enumerate()
                .filter(|(at, _)| refused.contains(at) == is_refused)
                .map(|(_, key)| key)
                .collect::<Vec<_>>()
        };
        let alone = join_all(selected(true).into_iter().map(|key| self.get(key, &read)));
        let (alone, rest) = join(alone, self.round(selected(false))).await;
        let mut alone = alone.into_iter().map(Result::ok);
        let mut rest = match rest? {
            Round::Read(found) => found.into_iter(),
            Round::Refused(_) => Vec::new().into_iter(),
        };
        Ok((0..keys.len()).map(|at| if refused.contains(&at) { alone.next()? } else { rest.next()? }).collect())
    }
}

impl Cluster {
    async fn round(&self, keys: Vec<&Key>) -> Result<Round> {
        if keys.is_empty() {
            return Ok(Round::Read(Vec::new()));
        }
        let ops: Vec<_> = keys.iter().map(|key| KvOp::new("get", name(key))).collect();
        let before = self.last_index.get();
        let reply = self.read_in_txn(&ops, "consistent").await?;
        if !reply.is_committed {
            return Ok(Round::Refused(reply.errors.iter().map(|refusal| refusal.op_index).collect()));
        }
        let items = reply.into_items();
        let revision = Revision::new(self.index_of(&items, before));
        let mut items = items.into_iter().peekable();
        let fetched = keys.into_iter().map(|key| {
            let entry = items.next_if(|item| item.key == name(key))?.entry();
            self.keys.note(&entry);
            self.sightings.note(&KeyRange::single(key.clone()), revision, std::slice::from_ref(&entry));
            Some(Fetched { entry: Some(entry), revision })
        });
        Ok(Round::Read(fetched.collect()))
    }
}

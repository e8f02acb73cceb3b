//! Reads keys, alone or for several gets at once.

use std::sync::Arc;

use kvdb_core::{Capabilities, Error, Fetched, Key, Read, Result};
use kvdb_net::Reader;
use redis::Value;

use crate::connection::client::Client;
use crate::error::unexpected;
use crate::record::entry;
use crate::script::ScriptRequest;

/// The maximum number of gets that share a request.
pub(crate) const GROUP_KEYS: usize = 64;

impl Reader for Client {
    async fn get_one(self: &Arc<Self>, key: &Key, read: &Read) -> Result<Fetched> {
        if read.at.is_some() {
            return Err(Error::unsupported(Capabilities::REVISION_READS));
        }
        self.get_each(std::slice::from_ref(key)).await?.pop().flatten().ok_or_else(unexpected)
    }

    async fn get_each(self: &Arc<Self>, keys: &[Key]) -> Result<Vec<Option<Fetched>>> {
        let request = ScriptRequest::new("get", keys.iter().map(|key| key.clone().into_bytes()).collect());
        let mut reply = self.run(&request).await?;
        let fetched = keys.iter().map(|key| {
            let entry = match reply.values.value().ok()? {
                Value::BulkString(record) => entry(key, record.into()).ok()?,
                Value::Nil => None,
                _ => return None,
            };
            Some(Fetched { entry, revision: reply.revision })
        });
        Ok(fetched.collect())
    }
}

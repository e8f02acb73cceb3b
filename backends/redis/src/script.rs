//! Requests to the script, and the values of its replies.

use bytes::Bytes;
use kvdb_core::{Result, Revision};
use kvdb_net::Call;
use redis::Value;

use crate::error::unexpected;

/// `.ci/luacheck` reads this order, too.
const SOURCE: &str = concat!(
    include_str!("lua/header.lua"),
    include_str!("lua/log.lua"),
    include_str!("lua/writes.lua"),
    include_str!("lua/puts.lua"),
    include_str!("lua/open.lua"),
    include_str!("lua/leases.lua"),
    include_str!("lua/expiry.lua"),
    include_str!("lua/lease_commands.lua"),
    include_str!("lua/reads.lua"),
    include_str!("lua/transactions.lua"),
);

/// Returns the script's source. A full server refuses the `needs_room` variant, and runs the other.
pub(crate) fn source(needs_room: bool) -> String {
    format!("#!lua{}\n{SOURCE}", if needs_room { "" } else { " flags=allow-oom" })
}

/// A command of the script with its arguments.
#[derive(Debug)]
pub(crate) struct ScriptRequest {
    pub(crate) command: &'static str,
    pub(crate) arguments: Vec<Bytes>,
    pub(crate) call: Call,
    /// Whether the command can add data, in which case the store must exist.
    pub(crate) grows: bool,
    /// Whether a full server refuses it.
    pub(crate) needs_room: bool,
    /// Whether it grants or renews a lease. A majority must then confirm that the server is still the primary.
    pub(crate) renews: bool,
    /// Whether it carries the writes of several callers. It is then sent once and without waiting, because some of them may give up.
    pub(crate) is_shared: bool,
}

impl ScriptRequest {
    /// Returns a request that is safe to repeat, and adds no data.
    pub(crate) const fn new(command: &'static str, arguments: Vec<Bytes>) -> Self {
        Self { command, arguments, call: Call::Read, grows: false, needs_room: false, renews: false, is_shared: false }
    }

    /// Returns a write that adds data.
    pub(crate) const fn growing(command: &'static str, arguments: Vec<Bytes>) -> Self {
        Self { command, arguments, call: Call::Write, grows: true, needs_room: true, renews: false, is_shared: false }
    }

    pub(crate) fn size(&self) -> usize {
        self.arguments.iter().map(Bytes::len).sum()
    }
}

pub(crate) fn argument(value: impl ToString) -> Bytes {
    value.to_string().into()
}

#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: String,
    /// The revision of the store after the call.
    pub(crate) revision: Revision,
    pub(crate) values: Values,
}

impl Reply {
    pub(crate) fn read(value: Value) -> Result<Self> {
        let mut values = Values::of(value)?;
        Ok(Self { status: values.text()?, revision: Revision::new(values.number()?), values: values.array()? })
    }

    /// Returns whether an unread reply says that the command has succeeded.
    pub(crate) fn is_ok(value: &Value) -> bool {
        matches!(value.as_sequence(), Some([Value::BulkString(status), ..]) if status == b"ok")
    }
}

/// The unread values of an array reply. Reading a value as the wrong type returns an error.
#[derive(Debug)]
pub(crate) struct Values(std::vec::IntoIter<Value>);

impl Values {
    pub(crate) fn of(value: Value) -> Result<Self> {
        match value {
            Value::Array(values) => Ok(Self(values.into_iter())),
            Value::Nil => Ok(Self(Vec::new().into_iter())),
            _ => Err(unexpected()),
        }
    }

    pub(crate) fn rest(self) -> impl Iterator<Item = Value> {
        self.0
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.len() == 0
    }

    /// Calls `read` until no value is left, and collects its results.
    pub(crate) fn read_all<T>(mut self, mut read: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut all = Vec::new();
        while !self.is_empty() {
            all.push(read(&mut self)?);
        }
        Ok(all)
    }

    pub(crate) fn value(&mut self) -> Result<Value> {
        self.0.next().ok_or_else(unexpected)
    }

    pub(crate) fn array(&mut self) -> Result<Self> {
        Self::of(self.value()?)
    }

    pub(crate) fn number(&mut self) -> Result<u64> {
        match self.value()? {
            Value::Int(number) => u64::try_from(number).map_err(|_| unexpected()),
            _ => Err(unexpected()),
        }
    }

    pub(crate) fn bytes(&mut self) -> Result<Bytes> {
        match self.value()? {
            Value::BulkString(bytes) => Ok(bytes.into()),
            _ => Err(unexpected()),
        }
    }

    pub(crate) fn text(&mut self) -> Result<String> {
        text(self.value()?)
    }
}

pub(crate) fn text(value: Value) -> Result<String> {
    redis::from_redis_value(value).map_err(|_| unexpected())
}

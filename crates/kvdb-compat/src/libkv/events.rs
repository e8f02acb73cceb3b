use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_core::Stream;
use futures_core::stream::BoxStream;
use futures_util::StreamExt;
use futures_util::stream::Fuse;
use kvdb::{Bytes, Error, KvPair};

use super::Action;

/// A key with its value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KVPair {
    /// The whole key.
    pub key: String,
    /// The value; cloning shares the bytes.
    pub value: Bytes,
    /// The index of the last write. For a directory, an index from which a watch won't miss any change.
    pub last_index: u64,
}

impl From<KvPair> for KVPair {
    fn from(pair: KvPair) -> Self {
        Self { key: pair.key, value: pair.value, last_index: pair.modified_index.get() }
    }
}

/// An event of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// What happened.
    pub action: Action,
    /// The changed key. For `INIT` and `ERROR`, the watched key.
    pub key: String,
    /// The index of the change. For `INIT`, the index of the state.
    pub modified_index: u64,
    /// The changed pair, without a value if it was deleted. For `watch_tree` and `INIT`, all watched pairs. For `ERROR`, one
    /// pair with the key `error` and the error text.
    pub data: Vec<KVPair>,
}

impl Event {
    /// Returns the text of an `ERROR`, otherwise an empty text.
    #[must_use]
    pub fn error(&self) -> String {
        let text = self.data.iter().find(|pair| self.action == Action::Error && pair.key == "error");
        text.map_or(String::new(), |pair| String::from_utf8_lossy(&pair.value).into_owned())
    }

    pub(super) fn of_error(key: &str, error: &Error) -> Self {
        let text = KVPair { key: "error".to_owned(), value: error.to_string().into(), last_index: 0 };
        Self { action: Action::Error, key: key.to_owned(), modified_index: 0, data: vec![text] }
    }
}

/// Writes the event like the Go package, including values: `update a/b: a/b => 1,`.
impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}: ", self.action, self.key)?;
        self.data.iter().try_for_each(|pair| write!(f, "{} => {},", pair.key, String::from_utf8_lossy(&pair.value)))
    }
}

/// The events of a watch, in order. It replaces the channel of the Go package. It ends after an `ERROR`; dropping it ends the
/// watch.
#[derive(derive_more::Debug)]
#[debug("Events {{ .. }}")]
pub struct Events(Fuse<BoxStream<'static, Event>>);

impl Events {
    /// Wraps any stream of events, for use in your own store implementations.
    #[must_use]
    pub fn new(events: BoxStream<'static, Event>) -> Self {
        Self(events.fuse())
    }

    /// Waits for the next event. Returns `None` after the last one.
    ///
    /// # Cancel safety
    /// If the future is dropped, no event is lost.
    pub async fn next(&mut self) -> Option<Event> {
        self.0.next().await
    }
}

impl Stream for Events {
    type Item = Event;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Event>> {
        self.0.poll_next_unpin(context)
    }
}

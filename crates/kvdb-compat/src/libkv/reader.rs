//! Converts a watch to that of the Go package: the current state first, then every change with its data.

use std::collections::BTreeMap;

use futures_util::stream;
use kvdb::prelude::{Bytes, Handle, OnGap, Result, Revision, Watch};
use kvdb::{Error, ErrorKind};

use super::watched::Watched;
use super::{Action, Event, Events, KVPair};

struct Reader {
    kv: Handle,
    watched: Watched,
    watch: Watch,
    /// The watch started after an index. If its history is gone, it starts again with the current state.
    resumed: bool,
    /// The current state, while it is received.
    init: Option<Vec<KVPair>>,
    /// The whole tree after the last change, for events that contain it.
    present: BTreeMap<String, KVPair>,
}

/// Returns the events of `watched`: with the current state first, or after an index.
pub(super) async fn events(kv: &Handle, watched: Watched, after: Revision) -> Result<Events> {
    let reader = match after {
        Revision::ZERO => Reader::whole(kv.clone(), watched).await?,
        after => Reader::resumed(kv.clone(), watched, after).await?,
    };
    // The reader is boxed, because the stream contains it several times.
    let events = stream::unfold(Some(Box::new(reader)), |reader| async {
        let mut reader = reader?;
        match reader.next().await {
            Ok(Some(event)) => Some((event, Some(reader))),
            Ok(None) => None,
            // An error is the last event.
            Err(error) => Some((Event::of_error(&reader.watched.key, &error), None)),
        }
    });
    Ok(Events::new(Box::pin(events)))
}

impl Reader {
    async fn whole(kv: Handle, watched: Watched) -> Result<Self> {
        let watch = watched.watch(&kv).current().on_gap(OnGap::Resync).await?;
        Ok(Self::new(kv, watched, watch, false))
    }

    async fn resumed(kv: Handle, watched: Watched, after: Revision) -> Result<Self> {
        let begun = async {
            // If the store can't read past revisions, the watch only succeeds when nothing has changed, so the current
            // state is also the state at `after`.
            let present = if watched.whole { watched.tree(&kv, after).await? } else { Vec::new() };
            Ok((present, watched.watch(&kv).after(after).on_gap(OnGap::Fail).await?))
        };
        match begun.await {
            Ok((present, watch)) => {
                let mut reader = Self::new(kv, watched, watch, true);
                reader.present = present.into_iter().map(|pair| (pair.key.clone(), pair)).collect();
                reader.init = None;
                Ok(reader)
            }
            Err(error) if is_gap(&error) => Self::whole(kv, watched).await,
            Err(error) => Err(error),
        }
    }

    fn new(kv: Handle, watched: Watched, watch: Watch, resumed: bool) -> Self {
        Self { kv, watched, watch, resumed, init: Some(Vec::new()), present: BTreeMap::new() }
    }

    /// Returns the next event, or `None` if the watch has ended.
    async fn next(&mut self) -> Result<Option<Event>> {
        while let Some(change) = self.watch.next().await {
            match change {
                Err(error) if self.resumed && is_gap(&error) => {
                    *self = Self::whole(self.kv.clone(), self.watched.clone()).await?;
                }
                change => {
                    if let Some(event) = self.follow(change?) {
                        return Ok(Some(event));
                    }
                }
            }
        }
        Ok(None)
    }

    /// Applies a change, and returns its event if it has one.
    fn follow(&mut self, change: kvdb::Event) -> Option<Event> {
        match change {
            kvdb::Event::Put(pair) if self.watched.covers(&pair.key) => {
                let pair = KVPair::from(pair);
                if self.watched.whole {
                    self.present.insert(pair.key.clone(), pair.clone());
                }
                let Some(init) = &mut self.init else { return Some(self.event(Action::Update, pair)) };
                init.push(pair);
                None
            }
            kvdb::Event::Delete(pair) if self.watched.covers(&pair.key) => {
                let last_index = pair.modified_index.get();
                self.present.remove(&pair.key);
                Some(self.event(Action::Delete, KVPair { key: pair.key, value: Bytes::new(), last_index }))
            }
            kvdb::Event::Synced(revision) => {
                let data = self.init.take()?;
                Some(Event {
                    action: Action::Init,
                    key: self.watched.key.clone(),
                    modified_index: revision.get(),
                    data,
                })
            }
            _ => None,
        }
    }

    fn event(&self, action: Action, pair: KVPair) -> Event {
        let key = pair.key.clone();
        let modified_index = pair.last_index;
        let data = if self.watched.whole { self.present.values().cloned().collect() } else { vec![pair] };
        Event { action, key, modified_index, data }
    }
}

fn is_gap(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Compacted { .. })
}

//! Reads a stretch of a directory's history.

use std::time::Duration;

use kvdb_core::for_recipes::{sleep, with};
use kvdb_core::{
    Capabilities, ErrorKind, Event, Handle, Kvdb as _, OnGap, Result, Revision, Target, WatchOptions, WatchStart,
};

/// How long the store may take to deliver the next event. A watch would otherwise wait through any outage.
const EVENT_TIMEOUT: Duration = Duration::from_secs(15);

/// The changes in `directory` above the revision `after`, up to and including `last`.
pub(super) struct Replay<'a> {
    pub(super) kv: &'a Handle,
    pub(super) directory: &'a str,
    pub(super) after: Revision,
    pub(super) last: Revision,
}

impl Replay<'_> {
    /// Passes each change to `visit`. Returns `false` if the store cannot provide all of them.
    pub(super) async fn run(self, visit: impl FnMut(Event)) -> Result<bool> {
        if self.after >= self.last {
            return Ok(true);
        }
        if !self.kv.capabilities().contains(Capabilities::WATCH_RESUME) {
            return Ok(false);
        }
        match self.watch(visit).await {
            Err(error) if is_out_of_history(error.kind()) => Ok(false),
            replayed => replayed,
        }
    }

    async fn watch(self, mut visit: impl FnMut(Event)) -> Result<bool> {
        let options = with!(
            WatchOptions::default(),
            start = WatchStart::After(self.after),
            on_gap = Some(OnGap::Fail),
            progress = true,
            reports_every_batch = true
        );
        let mut watch = self.kv.watch_opts(Target::Tree(self.directory), options).await?;
        loop {
            let event = tokio::select! {
                biased;
                event = watch.next() => event.transpose()?,
                () = sleep(EVENT_TIMEOUT) => None,
            };
            let Some(event) = event else { return Ok(false) };
            match (&event, event.pair()) {
                (Event::Progress(revision), _) if *revision >= self.last => return Ok(true),
                (_, Some(pair)) if pair.modified_index > self.last => return Ok(true),
                (_, Some(_)) => visit(event),
                (_, None) => {}
            }
        }
    }
}

const fn is_out_of_history(kind: &ErrorKind) -> bool {
    matches!(kind, ErrorKind::Compacted { .. } | ErrorKind::FutureRevision { .. } | ErrorKind::PermissionDenied)
}

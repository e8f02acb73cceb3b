//! The *tail* caches the end of the log. One task per handle reads it for all of the handle's watches.
//!
//! The task waits for new entries on a dedicated connection. It also calls the script every second. This *tick* ends expired
//! leases, detects lost writes, and reveals whether the dedicated connection has fallen silent.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use kvdb_core::backend::Gate;
use kvdb_core::{Error, ErrorKind, KeyRange, Result, Revision};
use kvdb_net::{SharedError, within};
use parking_lot::Mutex;
use redis::cmd;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, sleep};

use crate::connection::client::Client;
use crate::connection::link::Link;
use crate::connection::primary::is_primary;
use crate::connection::socket::{Connection, SILENCE};
use crate::keys::log::{self, ENTRIES, LogEntry};
use crate::script::{ScriptRequest, Values};
use crate::watch::backlog::{self, BacklogRequest};

/// How much of the log stays in memory. A watch that is further behind reads from the server.
const KEPT_BYTES: usize = 2 << 20;

/// An entry's approximate memory overhead, excluding its keys and values.
const ENTRY_BYTES: usize = 400;

/// How often all watches wake up, to report progress.
const PROGRESS: Duration = Duration::from_secs(3);

/// How long the task outlives its last watch, in case another is opened.
const LINGER: Duration = Duration::from_secs(10);

/// How long a tick may take. After that the watches end, and the engine reports an outage.
const TICK_LIMIT: Duration = Duration::from_secs(10);

/// How often the log is read while there is no dedicated connection.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How to wait for new entries. A blocking read would delay all other calls on a shared connection.
#[derive(Clone, Copy, PartialEq)]
enum Wait {
    Block,
    Poll,
}

/// The reply to a tick.
pub(crate) struct Tick {
    pub(crate) revision: Revision,
    /// The log has all revisions above this one.
    pub(crate) oldest: Revision,
    next: Duration,
}

pub(crate) async fn tick(client: &Arc<Client>) -> Result<Tick> {
    let mut reply = client.run(&ScriptRequest::new("tick", Vec::new())).await?;
    let oldest = Revision::new(reply.values.number()?);
    Ok(Tick { revision: reply.revision, oldest, next: Duration::from_millis(reply.values.number()?) })
}

/// The task's view of a watch.
#[derive(Debug)]
pub(crate) struct Reader {
    pub(crate) range: KeyRange,
    pub(crate) woken: Notify,
}

/// The latest log entries read on one link. When that link ends, the tail and its watches end too.
#[derive(Debug)]
pub(crate) struct Tail {
    link: Arc<Link>,
    /// Never locked across an await.
    recent: Mutex<Recent>,
    behind: mpsc::UnboundedSender<BacklogRequest>,
}

#[derive(Debug, Default)]
struct Recent {
    /// All revisions above `start`, up to `end`.
    entries: VecDeque<Arc<LogEntry>>,
    start: Revision,
    end: Revision,
    bytes: usize,
    /// The bytes that were added since all readers were woken.
    unannounced: usize,
    readers: Vec<Weak<Reader>>,
    ended: Option<SharedError>,
}

impl Recent {
    fn wake(&mut self, is_wanted: impl Fn(&KeyRange) -> bool) {
        self.readers.retain(|reader| {
            let Some(reader) = reader.upgrade() else { return false };
            if is_wanted(&reader.range) {
                reader.woken.notify_one();
            }
            true
        });
    }

    fn add(&mut self, entries: &[Arc<LogEntry>]) -> Result<()> {
        for written in entries {
            written.check_follows(self.end, Revision::ZERO)?;
            if written.previous != self.end {
                return Err(log::after_loss(written.revision));
            }
            self.end = written.revision;
            self.bytes += written.bytes + ENTRY_BYTES;
            self.unannounced += written.bytes + ENTRY_BYTES;
            self.entries.push_back(Arc::clone(written));
        }
        // Wake idle watches too, so that they advance before their position is evicted from memory.
        let wakes_all = self.unannounced > KEPT_BYTES / 4;
        if wakes_all {
            self.unannounced = 0;
        }
        let keys = || entries.iter().flat_map(|written| &written.changes).map(|change| change.key().as_bytes());
        self.wake(|range| wakes_all || keys().any(|key| range.contains(key)));
        while self.bytes > KEPT_BYTES
            && self.entries.len() > entries.len()
            && let Some(oldest) = self.entries.pop_front()
        {
            self.start = oldest.revision;
            self.bytes -= oldest.bytes + ENTRY_BYTES;
        }
        Ok(())
    }
}

impl Tail {
    /// Adds a reader to the tail in `slot`, or to a new one that begins at `now`.
    pub(crate) fn join(
        slot: &mut Weak<Self>,
        client: &Arc<Client>,
        link: Arc<Link>,
        now: Revision,
        reader: &Arc<Reader>,
    ) -> Arc<Self> {
        if let Some(tail) = slot.upgrade().filter(|tail| Arc::ptr_eq(&tail.link, &link)) {
            let mut recent = tail.recent.lock();
            if recent.ended.is_none() {
                recent.readers.push(Arc::downgrade(reader));
                return Arc::clone(&tail);
            }
        }
        let recent = Recent { start: now, end: now, readers: vec![Arc::downgrade(reader)], ..Recent::default() };
        let (behind, waiting) = mpsc::unbounded_channel();
        let tail = Arc::new(Self { link, recent: Mutex::new(recent), behind });
        *slot = Arc::downgrade(&tail);
        tokio::spawn(Arc::clone(&tail).run(Arc::clone(client), waiting));
        tail
    }

    /// Returns the next entries above `position`; `None` if they are no longer in memory.
    pub(crate) fn after(&self, position: Revision) -> Result<Option<Vec<Arc<LogEntry>>>> {
        let recent = self.recent.lock();
        if let Some(ended) = &recent.ended {
            return Err(ended.error());
        }
        let first = recent.entries.partition_point(|written| written.revision <= position);
        Ok((position >= recent.start).then(|| recent.entries.range(first..).take(ENTRIES).cloned().collect()))
    }

    /// Reads the next entries above `position` from the server. Returns no entries if the task has ended, which also wakes
    /// all readers.
    pub(crate) async fn read_after(&self, position: Revision) -> Result<Vec<Arc<LogEntry>>> {
        let (reply, entries) = oneshot::channel();
        let _ = self.behind.send(BacklogRequest { position, reply });
        tokio::select! {
            Ok(entries) = entries => entries,
            // A request that is queued just as the task ends stays in the queue, so its `reply` is not dropped.
            () = self.behind.closed() => Ok(Vec::new()),
        }
    }

    /// Ends when the handle is closed, the link fails, or no watch is left.
    async fn run(self: Arc<Self>, client: Arc<Client>, waiting: mpsc::UnboundedReceiver<BacklogRequest>) {
        let mut closed = client.gate.subscribe();
        let following = async {
            // Serves the watches through the link if the dedicated connection has to wait for the DNS.
            let polling = async {
                client.settings.lookups.until_unanswered(1, POLL_INTERVAL).await;
                self.follow(&client, &self.link.connection, Wait::Poll).await
            };
            let mut connection = tokio::select! {
                biased;
                opened = Connection::open(&client.settings, &self.link.connection.address, is_primary) => opened?,
                ended = polling => return ended,
            };
            connection.is_asking = self.link.connection.is_asking;
            self.follow(&client, &connection, Wait::Block).await
        };
        let error = tokio::select! {
            biased;
            _ = closed.wait_for(|closed| *closed) => Gate::closed_error(),
            Err(error) = following => client.assume_passing(error),
            () = backlog::serve(&client, waiting) => Gate::closed_error(),
        };
        let mut recent = self.recent.lock();
        recent.ended = Some(SharedError::new(error));
        recent.entries.clear();
        recent.wake(|_| true);
    }

    /// Reads the log on `connection` and ticks, until either fails.
    async fn follow(&self, client: &Arc<Client>, connection: &Connection, wait: Wait) -> Result<!> {
        tokio::select! {
            ended = self.read(client, connection, wait) => ended,
            ended = self.check(client, connection) => ended,
        }
    }

    async fn read(&self, client: &Client, connection: &Connection, wait: Wait) -> Result<!> {
        loop {
            let mut command = cmd("XREAD");
            command.arg("COUNT").arg(ENTRIES);
            if wait == Wait::Block {
                // The timeout causes an occasional empty reply, which keeps proxies from closing the connection.
                command.arg("BLOCK").arg(10_000);
            }
            command.arg("STREAMS").arg(client.settings.log_key());
            command.arg(self.recent.lock().end.get());
            let mut streams = Values::of(connection.ask(&command).await?)?;
            if !streams.is_empty() {
                let mut stream = streams.array()?;
                stream.value()?;
                let entries = log::entries(stream.array()?)?;
                if let Some(last) = entries.last() {
                    client.saw(&self.link, last.revision);
                }
                self.recent.lock().add(&entries)?;
            } else if wait == Wait::Poll {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    async fn check(&self, client: &Arc<Client>, connection: &Connection) -> Result<!> {
        let unavailable = |message| Err(Error::new(ErrorKind::Unavailable, message));
        let mut announced = Instant::now();
        let mut used = Instant::now();
        // A revision that the connection must deliver.
        let mut awaited = Revision::ZERO;
        loop {
            let tick = within(TICK_LIMIT.max(client.settings.connector.timeout), tick(client)).await?;
            if !client.present().is_some_and(|link| Arc::ptr_eq(&link, &self.link)) {
                return unavailable("the connection to the server was replaced");
            }
            {
                let mut recent = self.recent.lock();
                if recent.end < awaited && connection.is_silent() {
                    return unavailable("the connection of the watch has fallen silent");
                }
                awaited = tick.revision;
                if recent.end < awaited {
                    connection.expect_reply(0);
                }
                if announced.elapsed() >= PROGRESS {
                    announced = Instant::now();
                    recent.wake(|_| true);
                }
                if !recent.readers.is_empty() {
                    used = Instant::now();
                } else if used.elapsed() >= LINGER {
                    // Set under the lock, so that no reader joins any more.
                    recent.ended = Some(SharedError::new(Gate::closed_error()));
                    return Err(Gate::closed_error());
                }
            }
            // Tick at most ten times a second, even if leases expire in quick succession.
            sleep(tick.next.max(SILENCE / 20)).await;
        }
    }
}

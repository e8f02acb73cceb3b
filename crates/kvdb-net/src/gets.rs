//! Lets a handle's concurrent gets share a request.

use std::collections::HashMap;
use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use kvdb_core::{ErrorKind, Fetched, Key, Read, Result};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{Call, Courier, Grouping, Lane, Results};

/// The maximum size of a group's keys and expected values. Large values gain nothing from a shared request, and delay the small ones.
const BYTES: usize = 256 << 10;

/// How long gets are sent alone after a group has failed. A gateway may refuse every group, and serve every single get.
const PAUSE: Duration = Duration::from_secs(10);

/// A group has also failed if its callers give up after this long.
const OVERDUE: Duration = Duration::from_secs(1);

/// Reads a store's keys for [`Gets`].
pub trait Reader: Send + Sync + 'static {
    /// Same as [`Backend::get`](kvdb_core::Backend::get).
    fn get_one(self: &Arc<Self>, key: &Key, read: &Read) -> impl Future<Output = Result<Fetched>> + Send;

    /// Reads distinct keys linearizably, and returns their results in order. They need not show one revision. A key whose result is
    /// `None` or missing is then read alone, and so is every key after an error.
    fn get_each(self: &Arc<Self>, keys: &[Key]) -> impl Future<Output = Result<Vec<Option<Fetched>>>> + Send;
}

/// The gets of one handle.
#[derive(Debug)]
pub struct Gets<R: Reader>(Lane<GetCourier<R>>);

#[derive(Debug)]
struct GetCourier<R> {
    reader: Arc<R>,
    /// The mean size of the values in recent replies. It predicts the size of the next reply, which no request can limit.
    value_bytes: AtomicUsize,
    paused_until: Mutex<Option<Instant>>,
}

impl<R: Reader> Gets<R> {
    /// Starts grouping up to `max_keys` gets. This function must be called in a Tokio runtime.
    pub fn start(reader: &Arc<R>, max_keys: usize) -> Self {
        let courier =
            GetCourier { reader: Arc::clone(reader), value_bytes: AtomicUsize::new(0), paused_until: Mutex::new(None) };
        Self(Lane::start(courier, Grouping::prompt(max_keys, BYTES)))
    }

    /// Implements [`Backend::get`](kvdb_core::Backend::get). Only linearizable gets of the present state share a request.
    ///
    /// # Errors
    /// Fails if the reader fails.
    pub async fn get(&self, key: &Key, read: &Read) -> Result<Fetched> {
        let courier = self.0.courier();
        let result = if *read == Read::default() && !courier.is_paused() {
            self.0.call(key.clone(), key.len() + courier.value_bytes.load(Relaxed)).await
        } else {
            // Boxed, so that a grouped get does not reserve memory for this future.
            Box::pin(courier.reader.get_one(key, read)).await
        };
        // A denied key explains why a group has failed, and says nothing about other groups.
        if result.as_ref().is_err_and(|error| *error == ErrorKind::PermissionDenied) {
            courier.paused_until.lock().take();
        }
        result
    }
}

impl<R> GetCourier<R> {
    fn is_paused(&self) -> bool {
        let mut until = self.paused_until.lock();
        until.take_if(|until| *until <= Instant::now());
        until.is_some()
    }

    /// The estimate rises at once and falls slowly, so that one small value does not let many large ones into a group.
    fn note_size(&self, bytes: usize) {
        self.value_bytes.store(bytes.max(self.value_bytes.load(Relaxed) / 2), Relaxed);
    }

    fn pause(&self) {
        *self.paused_until.lock() = Some(Instant::now() + PAUSE);
    }
}

impl<R: Reader> Courier for GetCourier<R> {
    type Request = Key;
    type Reply = Fetched;
    const CALL: Call = Call::Read;

    async fn send_alone(&self, key: &Key) -> Result<Fetched> {
        let fetched = self.reader.get_one(key, &Read::default()).await?;
        self.note_size(value_bytes(&fetched));
        Ok(fetched)
    }

    async fn send_together(&self, requests: &[Key]) -> Result<Results<Fetched>> {
        let mut keys = Vec::with_capacity(requests.len());
        let mut places = HashMap::with_capacity(requests.len());
        for key in requests {
            places.entry(key).or_insert_with(|| {
                keys.push(key.clone());
                keys.len() - 1
            });
        }
        let waiting = DropGuard::new(Instant::now(), |began| {
            if began.elapsed() >= OVERDUE {
                self.pause();
            }
        });
        let found = self.reader.get_each(&keys).await;
        DropGuard::dismiss(waiting);
        let found = match found {
            Ok(found) => found,
            // A server can take most of the callers' time to report this, and would say the same to each of them.
            Err(error) if error == ErrorKind::NoQuorum => return Err(error),
            Err(_) => {
                self.pause();
                return Ok(Vec::new());
            }
        };
        let sizes = found.iter().flatten().map(value_bytes);
        self.note_size(sizes.clone().sum::<usize>() / sizes.count().max(1));
        if keys.len() == requests.len() {
            return Ok(found.into_iter().map(|fetched| fetched.map(Ok)).collect());
        }
        Ok(requests.iter().map(|key| found.get(*places.get(key)?)?.clone().map(Ok)).collect())
    }
}

fn value_bytes(fetched: &Fetched) -> usize {
    fetched.entry.as_ref().map_or(0, |entry| entry.value.len())
}

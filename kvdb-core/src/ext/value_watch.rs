//! Watches a key's decoded value.
//!
//! It writes no keys. One watch delivers the current state at startup and after every interruption, followed by the
//! changes.

use std::marker::PhantomData;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use tokio::sync::watch;

use super::follow::{Follow, Keys, Step};
use crate::monitor::Report;
use crate::types::Attachment;
use crate::{Bytes, ErrorKind, Event, Handle, KvPair, KvdbExt, Operation, Result, Revision};

/// A watch that yields a key's current value and each new one, decoded from JSON. Returned by [`Handle::watch_value`].
#[derive(derive_more::Debug)]
#[must_use = "the watch must be read with `next`"]
#[debug("ValueWatch {{ .. }}")]
pub struct ValueWatch<T> {
    follow: Follow,
    /// Buffers the key's current state until `Synced` arrives. The inner `None` means that the key is absent.
    current: Option<Option<KvPair>>,
    /// The last revision and value returned. Both are compared, because after a restore the same revision can have a
    /// different value. The inner `None` means that the key is absent.
    last: Option<Option<(Revision, Bytes)>>,
    decodes: PhantomData<fn() -> T>,
}

impl Handle {
    /// Watches a key and decodes its values from JSON.
    ///
    /// Use this to reload configuration while your service is running. If you only need the latest value,
    /// [`Handle::live_value`] runs the following loop for you.
    ///
    /// ```no_run
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// #[derive(serde::Deserialize)]
    /// struct Config { workers: usize }
    ///
    /// let mut configs = kv.watch_value::<Config>("config/app");
    /// loop {
    ///     match configs.next().await {
    ///         Ok(Some(config)) => println!("{} workers", config.workers),
    ///         Ok(None) => println!("no configuration: using the defaults"),
    ///         Err(error) if error == ErrorKind::Serialization => eprintln!("keeping the old one: {error}"),
    ///         Err(error) => return Err(error),
    ///     }
    /// }
    /// # }
    /// ```
    pub fn watch_value<T: DeserializeOwned>(&self, key: &str) -> ValueWatch<T> {
        ValueWatch {
            follow: Follow::new(self, Keys::Key(key.to_owned())),
            current: None,
            last: None,
            decodes: PhantomData,
        }
    }

    /// Returns a receiver that holds a key's latest value, decoded from JSON and updated in the background.
    ///
    /// Use this for configuration that any task can read. If the key does not exist, the value is `T::default()`. If a
    /// new value cannot be decoded, kvdb logs the error and keeps the last good value. It also keeps that value during
    /// an outage. Updates stop when all receivers have been dropped or the handle is closed.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// #[derive(Default, serde::Deserialize)]
    /// #[serde(default)]
    /// struct Config { workers: usize }
    ///
    /// let mut config = kv.live_value::<Config>("config/app").await?; // clone it for other tasks
    /// assert_eq!(config.borrow().workers, 0);
    /// kv.put("config/app", r#"{"workers": 4}"#).await?;
    /// config.changed().await.expect("the store is open"); // only to react to changes
    /// assert_eq!(config.borrow().workers, 4);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns `Serialization`, with a message that names the field, if the current value cannot be decoded. To start
    /// anyway, use [`Handle::live_value_with_default`]. See also the [common errors](crate::Kvdb#errors).
    pub async fn live_value<T>(&self, key: &str) -> Result<watch::Receiver<T>>
    where
        T: DeserializeOwned + Default + Send + Sync + 'static,
    {
        let mut values = self.values_now(key).await?;
        let first = values.next().await?.unwrap_or_default();
        Ok(self.keep_up_to_date(key, values, first, None, T::default))
    }

    /// Like [`Handle::live_value`], but uses `default` whenever the key does not exist.
    ///
    /// If the initial value cannot be decoded, kvdb logs the error and starts with `default`, so a typo in the
    /// configuration does not prevent your service from starting.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let workers = kv.live_value_with_default("config/workers", 2).await?;
    /// assert_eq!(*workers.borrow(), 2);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns one of the [common errors](crate::Kvdb#errors) if the initial read fails or the watch cannot be started.
    pub async fn live_value_with_default<T>(&self, key: &str, default: T) -> Result<watch::Receiver<T>>
    where
        T: DeserializeOwned + Clone + Send + Sync + 'static,
    {
        let mut values = self.values_now(key).await?;
        let mut unusable = None;
        let first = match values.next().await {
            Ok(value) => value.unwrap_or_else(|| default.clone()),
            Err(error) if error == ErrorKind::Serialization => {
                tracing::warn!(event = "config_error", %error, key, "the value is not used");
                unusable = self.engine().monitor().report("", Report::UnusableValue);
                default.clone()
            }
            Err(error) => return Err(error),
        };
        Ok(self.keep_up_to_date(key, values, first, unusable, move || default.clone()))
    }

    /// Reads the key, then watches it. The read fails if the store is unreachable, whereas the watch alone would wait.
    async fn values_now<T: DeserializeOwned>(&self, key: &str) -> Result<ValueWatch<T>> {
        self.get(key).await?;
        Ok(self.watch_value(key))
    }

    fn keep_up_to_date<T>(
        &self,
        key: &str,
        mut values: ValueWatch<T>,
        first: T,
        mut unusable: Option<Attachment>,
        absent: impl Fn() -> T + Send + 'static,
    ) -> watch::Receiver<T>
    where
        T: DeserializeOwned + Send + Sync + 'static,
    {
        let (latest, receiver) = watch::channel(first);
        let key = key.to_owned();
        let monitor = Arc::clone(self.engine().monitor());
        self.engine().runtime().spawn(async move {
            let mut reported = None;
            loop {
                let next = tokio::select! {
                    biased;
                    () = latest.closed() => return,
                    next = values.next() => next,
                };
                match next {
                    Ok(value) => {
                        reported = None;
                        unusable = None;
                        if value.is_none() {
                            tracing::warn!(event = "config_vanished", key, "the key is gone; using the default value");
                        }
                        latest.send_replace(value.unwrap_or_else(&absent));
                    }
                    Err(error) if error == ErrorKind::Closed => return,
                    // A failed watch restarts after a backoff. A repeated error is logged only once.
                    Err(error) => {
                        unusable = unusable.or_else(|| monitor.report("", Report::UnusableValue));
                        if error != ErrorKind::Serialization {
                            // Forget the last value, so that recovery is noticed even if the value has not changed.
                            values.last = None;
                        }
                        let text = error.to_string();
                        if reported.as_ref() != Some(&text) {
                            tracing::warn!(event = "config_error", %error, key, "the last value stays");
                            reported = Some(text);
                        }
                    }
                }
            }
        });
        receiver
    }
}

impl<T: DeserializeOwned> ValueWatch<T> {
    /// Returns the current value on the first call, and waits for a new value on later calls.
    ///
    /// `None` means that the key does not exist, not that the watch has ended, so use `loop` rather than
    /// `while let Ok(Some(..))`. After an outage, the watch resumes with the key's latest value.
    ///
    /// # Errors
    /// Returns `Serialization`, with a message that names the field, if the value cannot be decoded as `T`. You can
    /// then call `next` again to wait for the next value. Otherwise, it fails only on errors that waiting cannot
    /// resolve, such as `PermissionDenied` and `Closed`.
    ///
    /// # Cancel safety
    /// You can drop the future without losing a value.
    pub async fn next(&mut self) -> Result<Option<T>> {
        loop {
            let found = match self.follow.next().await? {
                Step::Begin => {
                    self.current = Some(None);
                    continue;
                }
                Step::Event(Event::Put(pair)) => Some(pair),
                Step::Event(Event::Delete(_)) => None,
                Step::Event(Event::Synced(_)) => match self.current.take() {
                    Some(found) => found,
                    None => continue,
                },
                Step::Event(_) => continue,
            };
            if let Some(current) = &mut self.current {
                *current = found;
                continue;
            }
            let seen = found.as_ref().map(|pair| (pair.modified_index, pair.value.clone()));
            if self.last.replace(seen.clone()) != Some(seen) {
                return found
                    .map(|pair| pair.json())
                    .transpose()
                    .map_err(|error| error.with_operation(Operation::Watch));
            }
        }
    }
}

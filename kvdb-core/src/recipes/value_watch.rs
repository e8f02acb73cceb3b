//! The value of a key, decoded, now and after each change.
//!
//! Keys: none of its own. Timing: one watch that delivers the current state first, and again after every interruption.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use tokio::sync::watch;

use super::follow::{Follow, Keys, Step};
use crate::monitor::Report;
use crate::types::Attachment;
use crate::{Bytes, ErrorKind, Event, Handle, KvPair, KvdbExt, Operation, Result, Revision};

/// The decoded value of a key, now and after each change. Returned by [`Handle::watch_value`].
#[must_use = "the watch must be read with `next`"]
pub struct ValueWatch<T> {
    follow: Follow,
    /// The current state, while it is received.
    current: Option<Option<KvPair>>,
    /// The value that was returned last: after a restore, its revision can have another one. The inner `None` is an absent key.
    last: Option<Option<(Revision, Bytes)>>,
    decodes: PhantomData<fn() -> T>,
}

impl Handle {
    /// Watches the value of one key, decoded from JSON: for configuration that is reloaded while the service runs.
    /// [`Handle::live_value`] does the loop for you.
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
}

impl Handle {
    /// Keeps the value of one key, decoded from JSON, up to date in the background: configuration that any task can read.
    ///
    /// A key that does not exist is `T::default()`. A new value that cannot be decoded is logged, and the last good one stays;
    /// so does the last value during an outage. The updates end when all receivers are dropped or the handle is closed.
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
    /// The errors of a read. `Serialization` if the present value cannot be decoded; the message names the field. To start anyway, use
    /// [`Handle::live_value_with_default`].
    pub async fn live_value<T>(&self, key: &str) -> Result<watch::Receiver<T>>
    where
        T: DeserializeOwned + Default + Send + Sync + 'static,
    {
        let mut values = self.values_now(key).await?;
        let first = values.next().await?.unwrap_or_default();
        Ok(self.keep_up_to_date(key, values, first, None, T::default))
    }

    /// Like [`Handle::live_value`], but has the value `default` whenever the key is absent.
    ///
    /// It also starts with `default` if the present value cannot be decoded. So a typo in the
    /// configuration does not keep a service from starting. The error is logged.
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
    /// The errors of a read.
    pub async fn live_value_with_default<T>(&self, key: &str, default: T) -> Result<watch::Receiver<T>>
    where
        T: DeserializeOwned + Clone + Send + Sync + 'static,
    {
        self.live_with_fallback(key, default.clone(), move || default.clone()).await
    }

    /// Like [`Handle::live_value`], but starts with `fallback` if the present value cannot be decoded.
    ///
    /// # Errors
    /// The errors of a read.
    #[deprecated(note = "an absent key gives `T::default()`, not the fallback; use `live_value_with_default`")]
    pub async fn live_value_or<T>(&self, key: &str, fallback: T) -> Result<watch::Receiver<T>>
    where
        T: DeserializeOwned + Default + Send + Sync + 'static,
    {
        self.live_with_fallback(key, fallback, T::default).await
    }

    async fn live_with_fallback<T>(
        &self,
        key: &str,
        fallback: T,
        absent: impl Fn() -> T + Send + 'static,
    ) -> Result<watch::Receiver<T>>
    where
        T: DeserializeOwned + Send + Sync + 'static,
    {
        let mut values = self.values_now(key).await?;
        let mut unusable = None;
        let first = match values.next().await {
            Ok(value) => value.unwrap_or_else(&absent),
            Err(error) if error == ErrorKind::Serialization => {
                tracing::warn!(event = "config_error", %error, key, "the value is not used");
                unusable = self.engine().monitor().report("", Report::UnusableValue);
                fallback
            }
            Err(error) => return Err(error),
        };
        Ok(self.keep_up_to_date(key, values, first, unusable, absent))
    }

    /// Watches a key. Fails if the store is out of reach, where the watch alone would wait.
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
                    // The watch goes on after a pause. The same reason is logged once.
                    Err(error) => {
                        unusable = unusable.or_else(|| monitor.report("", Report::UnusableValue));
                        if error != ErrorKind::Serialization {
                            // So the end of a refusal shows, also if the value has not changed.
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
    /// Returns the current value at the first call, and then each new one. `None`: the key does not exist.
    /// The watch goes on after `None`, so use `loop`, and not `while let Ok(Some(..))`.
    ///
    /// It continues after an outage, with the value that the key has then.
    ///
    /// # Errors
    /// `Serialization` if the value is not JSON of this type; the message names the field. The next call waits for the next
    /// value. Otherwise only errors that waiting does not solve, such as `PermissionDenied` and `Closed`.
    ///
    /// # Cancel safety
    /// If the future is dropped, no value is lost.
    pub async fn next(&mut self) -> Result<Option<T>> {
        loop {
            let found = match self.follow.next().await? {
                Step::Begin => {
                    self.current = Some(None);
                    continue;
                }
                Step::Event(Event::Put(pair)) => Some(pair),
                Step::Event(Event::Delete(_) | Event::Expire(_)) => None,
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

impl<T> fmt::Debug for ValueWatch<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ValueWatch").finish_non_exhaustive()
    }
}

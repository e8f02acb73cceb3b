//! Methods that now have another name.

use std::time::Duration;

use client::builders::Put;
use client::recipes::LockLoss;
use client::{IntoValue, Kvdb, KvdbExt, Result, Tx};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The deprecated methods of [`KvdbExt`].
pub trait LegacyKvdbExt: Kvdb {
    /// Reads a key as JSON.
    #[deprecated = "use `get_value`"]
    fn get_val<T: DeserializeOwned>(&self, key: &str) -> impl Future<Output = Result<Option<T>>> + Send {
        self.get_value(key)
    }

    /// Writes a key as JSON.
    #[deprecated = "use `put_value`"]
    fn put_val<'a, T: Serialize + ?Sized>(&'a self, key: &'a str, value: &T) -> Put<'a, Self> {
        self.put_value(key, value)
    }

    /// Runs a transaction, and repeats it after conflicts until `time` is over.
    #[deprecated = "use `run_transaction(closure).timeout(time)`"]
    fn transact_within<'a, T, F, R>(&'a self, time: Duration, closure: F) -> impl Future<Output = Result<T>> + Send + 'a
    where
        T: Send + 'a,
        F: Fn(Tx<'a, Self>) -> R + Send + Sync + 'a,
        R: Future<Output = Result<T>> + Send + 'a,
    {
        self.transact(closure).timeout(time).into_future()
    }
}

impl<K: Kvdb + ?Sized> LegacyKvdbExt for K {}

/// The deprecated methods of [`Tx`].
pub trait LegacyTx {
    /// Reads a key as JSON.
    #[deprecated = "use `get_value`"]
    fn get_val<T: DeserializeOwned>(&self, key: &str) -> impl Future<Output = Result<Option<T>>> + Send;

    /// Writes a key as JSON when the transaction commits.
    #[deprecated = "use `put_value`"]
    fn put_val<T: Serialize + ?Sized>(&self, key: &str, value: &T) -> Result<()>;

    /// Writes a key with a TTL when the transaction commits.
    #[deprecated = "use `put(key, value)?.ttl(ttl)`"]
    fn put_ttl(&self, key: &str, value: impl IntoValue, ttl: Duration) -> Result<()>;
}

impl<K: Kvdb + ?Sized> LegacyTx for Tx<'_, K> {
    fn get_val<T: DeserializeOwned>(&self, key: &str) -> impl Future<Output = Result<Option<T>>> + Send {
        self.get_value(key)
    }

    fn put_val<T: Serialize + ?Sized>(&self, key: &str, value: &T) -> Result<()> {
        self.put_value(key, value).map(drop)
    }

    fn put_ttl(&self, key: &str, value: impl IntoValue, ttl: Duration) -> Result<()> {
        self.put(key, value).map(|put| put.ttl(ttl))
    }
}

/// The deprecated methods of [`LockLoss`].
pub trait LegacyLockLoss {
    /// Waits until the lock is no longer held.
    #[deprecated = "use `lost`"]
    fn told(&self) -> impl Future<Output = ()> + Send;

    /// Returns whether the lock is no longer held.
    #[deprecated = "use `is_lost`"]
    fn is_told(&self) -> bool;
}

impl LegacyLockLoss for LockLoss {
    fn told(&self) -> impl Future<Output = ()> + Send {
        self.lost()
    }

    fn is_told(&self) -> bool {
        self.is_lost()
    }
}

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use kvdb_core::backend::decorator::Decorator;
use kvdb_core::{
    AtOnce, Backend, Batch, Error, Feed, Fetched, Key, NativeReply, NativeTxn, Outcome, Read, Result, WatchSpec,
};

use super::Call;

/// The last call that a test made on a store, and its error if it failed. A failed test shows it.
#[derive(Clone, Default)]
pub(crate) struct LastCall(Arc<Mutex<Option<Ended>>>);

/// A call, and its error if it failed.
type Ended = (Call, Option<String>);

impl LastCall {
    fn note<T>(&self, call: Call, result: Result<T>) -> Result<T> {
        let error = result.as_ref().err().map(Error::to_string);
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((call, error));
        result
    }
}

impl fmt::Display for LastCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const LONGEST: usize = 400;
        match &*self.0.lock().unwrap_or_else(PoisonError::into_inner) {
            None => f.write_str("none"),
            Some((call, error)) => {
                let call: String = format!("{call:?}").chars().take(LONGEST).collect();
                write!(f, "{call}, which returned {}", error.as_deref().unwrap_or("Ok"))
            }
        }
    }
}

/// A store that remembers its last call. Calls that the engine makes in the background do not count.
pub(crate) struct Noted {
    inner: Arc<dyn Backend>,
    last: LastCall,
}

impl Noted {
    pub(crate) fn new(inner: Arc<dyn Backend>, last: LastCall) -> Self {
        Self { inner, last }
    }
}

/// Shows only the store itself, because the calls can contain secrets.
impl fmt::Debug for Noted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

impl AtOnce for Noted {
    fn get(&self, key: &Key, read: &Read) -> Option<Result<Fetched>> {
        let result = self.inner.at_once()?.get(key, read)?;
        Some(self.last.note(Call::Get(key.clone()), result))
    }

    fn commit(&self, batch: &Batch) -> Option<Result<Outcome>> {
        let result = self.inner.at_once()?.commit(batch)?;
        Some(self.last.note(Call::Commit(batch.clone()), result))
    }
}

impl Decorator for Noted {
    fn inner(&self) -> &dyn Backend {
        &*self.inner
    }

    async fn get(&self, key: &Key, read: &Read) -> Result<Fetched> {
        self.last.note(Call::Get(key.clone()), self.inner.get(key, read).await)
    }

    async fn commit(&self, batch: &Batch) -> Result<Outcome> {
        self.last.note(Call::Commit(batch.clone()), self.inner.commit(batch).await)
    }

    async fn native_txn(&self, txn: &NativeTxn) -> Result<NativeReply> {
        self.last.note(Call::NativeTxn(txn.clone()), self.inner.native_txn(txn).await)
    }

    async fn watch(&self, spec: &WatchSpec) -> Result<Feed> {
        self.last.note(Call::Watch(spec.clone()), self.inner.watch(spec).await)
    }

    fn extras(&self) -> kvdb_core::backend::Extras<'_> {
        self.inner.extras()
    }

    fn at_once(&self) -> Option<&dyn AtOnce> {
        self.inner.at_once().map(|_| self as &dyn AtOnce)
    }
}

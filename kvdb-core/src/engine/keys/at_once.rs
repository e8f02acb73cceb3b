//! A fast path for get and put on in-process stores that reply synchronously. It avoids the general path's boxed
//! future, clock and timer.
//!
//! On the general path, a get took 4,400 instructions (callgrind, memory store, 20,000 keys).

use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::task::coop::consume_budget;

use super::condition::Plan;
use super::read::{action_of, pair};
use crate::engine::core::Core;
use crate::engine::deadline::is_safe_to_repeat;
use crate::{
    Batch, Capabilities, Fence, GetOptions, KvAction, KvPair, Op, OpResult, Operation, Outcome, PutOptions, Result,
};

/// The fallback call through the general path.
type Slow<'a, T> = Pin<Box<dyn Future<Output = Result<T>> + Send + 'a>>;

/// Lets other tasks run from time to time, because calls that never wait would block them.
fn budget(context: &mut Context<'_>) -> Poll<()> {
    pin!(consume_budget()).poll(context)
}

/// A read of one key.
pub(crate) struct GetCall<'a> {
    core: &'a Arc<Core>,
    name: &'a str,
    options: GetOptions,
    slow: Option<Slow<'a, Option<KvPair>>>,
}

impl<'a> GetCall<'a> {
    pub(crate) fn new(core: &'a Arc<Core>, name: &'a str, options: GetOptions) -> Self {
        Self { core, name, options, slow: None }
    }

    /// Returns the result if the store can reply synchronously.
    fn at_once(&mut self) -> Option<Result<Option<KvPair>>> {
        let core = self.core;
        let store = core.backend.at_once()?;
        let (key, read) = match core.prepare_get(self.name, &self.options) {
            Ok(prepared) => prepared,
            Err(error) => return Some(Err(error)),
        };
        match store.get(&key, &read)? {
            Ok(fetched) => {
                let name = core.domain.slashes.name(self.name);
                Some(Ok(fetched.entry.map(|entry| pair(entry, name.into_owned(), KvAction::Get, fetched.revision))))
            }
            Err(error) if is_safe_to_repeat(&error) => None,
            Err(error) => Some(Err(error)),
        }
    }
}

impl Future for GetCall<'_> {
    type Output = Result<Option<KvPair>>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = &mut *self;
        let Self { core, name, .. } = *this;
        let explain = |error| core.explain(Operation::Get, name, error);
        let slow = match &mut this.slow {
            Some(slow) => slow,
            None => {
                ready!(budget(context));
                if let Some(result) = this.at_once() {
                    return Poll::Ready(result.map_err(explain));
                }
                let options = std::mem::take(&mut this.options);
                this.slow.insert(Box::pin(core.within_for(Operation::Get, options.timeout, core.get(name, options))))
            }
        };
        slow.as_mut().poll(context).map_err(explain)
    }
}

/// A write of one key without a TTL.
pub(crate) struct PutCall<'a> {
    core: &'a Arc<Core>,
    name: &'a str,
    value: Bytes,
    options: PutOptions,
    operation: Operation,
    slow: Option<Slow<'a, KvPair>>,
}

impl<'a> PutCall<'a> {
    pub(crate) fn new(core: &'a Arc<Core>, name: &'a str, value: Bytes, options: PutOptions) -> Self {
        let operation = options.operation();
        Self { core, name, value, options, operation, slow: None }
    }

    /// Returns the pair if the store wrote it synchronously. On `None`, nothing was written. If the store rejected the
    /// write, the general path repeats it and reports the reason.
    fn at_once(&mut self) -> Option<KvPair> {
        let core = self.core;
        let store = core.backend.at_once()?;
        let options = &mut self.options;
        if options.previous || core.is_closed() || (options.lease.is_some() && !core.has(Capabilities::LEASES)) {
            return None;
        }
        let key = core.domain.key(self.name).ok()?;
        core.check_put(&key, &self.value).ok()?;
        let plan = Plan::of(&mut options.when.clone()).ok()?;
        if matches!(plan, Plan::Examine) {
            return None;
        }
        let guards = plan.guard(&key).into_iter().chain(Fence::guards(options.fence.as_ref())).collect();
        let value = std::mem::take(&mut self.value);
        let op = Op::Put { key, value, lease: options.lease.clone(), previous: false };
        let mut batch = Batch { guards, ops: vec![op] };
        let outcome = store.commit(&batch);
        if let Some(Ok(Outcome::Committed { revision, results })) = outcome
            && let Some(OpResult::Put { entry, .. }) = results.into_iter().next()
        {
            let action = action_of(&entry);
            return Some(pair(entry, core.domain.slashes.name(self.name).into_owned(), action, revision));
        }
        if let Some(Op::Put { value, .. }) = batch.ops.pop() {
            self.value = value;
        }
        None
    }
}

impl Future for PutCall<'_> {
    type Output = Result<KvPair>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = &mut *self;
        let Self { core, name, operation, .. } = *this;
        let slow = match &mut this.slow {
            Some(slow) => slow,
            None => {
                ready!(budget(context));
                if let Some(pair) = this.at_once() {
                    return Poll::Ready(Ok(pair));
                }
                let value = std::mem::take(&mut this.value);
                let options = std::mem::take(&mut this.options);
                this.slow.insert(Box::pin(core.within_for(operation, options.timeout, core.put(name, value, options))))
            }
        };
        slow.as_mut().poll(context).map_err(|error| core.explain(operation, name, error))
    }
}

//! Runs a lock call to completion even if the caller drops it, so that its waiter key gets deleted.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::runtime;
use tokio::sync::oneshot;

/// Resolves when the caller has dropped its [`ToTheEnd`].
pub(crate) type Dropped = oneshot::Receiver<!>;

/// A call that always runs to completion. The caller polls it, which avoids spawning a task and waking another thread.
/// If the caller drops it, it moves to a background task and `Dropped` resolves.
#[derive(derive_more::Debug)]
#[debug("ToTheEnd(..)")]
pub struct ToTheEnd<F: Future<Output: Send> + Send + 'static> {
    runtime: runtime::Handle,
    /// `None` once the call has completed.
    call: Option<Pin<Box<F>>>,
    caller: Option<oneshot::Sender<!>>,
}

impl<F: Future<Output: Send> + Send + 'static> ToTheEnd<F> {
    /// Prepares a call, which continues on `runtime` if its caller drops it.
    pub fn new(runtime: &runtime::Handle, call: impl FnOnce(Dropped) -> F) -> Self {
        let (caller, dropped) = oneshot::channel();
        Self { runtime: runtime.clone(), call: Some(Box::pin(call(dropped))), caller: Some(caller) }
    }
}

impl<F: Future<Output: Send> + Send + 'static> Future for ToTheEnd<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = &mut *self;
        let Some(call) = &mut this.call else { return Poll::Pending };
        // Register timers with the handle's runtime, because the caller's runtime may shut down first.
        let _entered = this.runtime.enter();
        let output = ready!(call.as_mut().poll(context));
        this.call = None;
        Poll::Ready(output)
    }
}

impl<F: Future<Output: Send> + Send + 'static> Drop for ToTheEnd<F> {
    fn drop(&mut self) {
        drop(self.caller.take());
        if let Some(call) = self.call.take() {
            self.runtime.spawn(call);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_dropped_call_ends_in_the_handles_runtime_also_after_the_callers_has_ended() {
        let handles = runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let callers = runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let (ended, end) = std::sync::mpsc::channel();
        let mut call = ToTheEnd::new(handles.handle(), |dropped| async move {
            let mut timer = std::pin::pin!(tokio::time::sleep(Duration::from_millis(1)));
            let dropped = tokio::time::timeout(Duration::from_hours(1), dropped).await;
            timer.as_mut().await;
            let _ = ended.send(dropped.is_ok());
        });
        callers.block_on(async {
            assert!(futures_util::poll!(&mut call).is_pending());
        });
        drop(callers);
        assert!(end.try_recv().is_err(), "nobody polls it and it is not dropped");
        drop(call);
        assert_eq!(end.recv_timeout(Duration::from_secs(20)), Ok(true));
    }

    #[test]
    fn a_call_that_has_ended_leaves_no_task() {
        let runtime = runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let call = ToTheEnd::new(runtime.handle(), |_| async { 7 });
        assert_eq!(runtime.block_on(call), 7);
        assert_eq!(runtime.metrics().num_alive_tasks(), 0);
    }
}

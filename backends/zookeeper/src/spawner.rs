//! Makes `zookeeper-client` spawn its session's task on tokio.
//!
//! By itself, the client finds the runtime through a linker section. MinGW's linker discards that section, and the client then
//! panics.

use std::future::poll_fn;
use std::pin::pin;

use spawns_core::{Spawn, Task};

struct Tokio;

impl Spawn for Tokio {
    fn spawn(&self, task: Task) {
        tokio::spawn(Box::into_pin(task.future));
    }
}

/// Runs a future whose tasks are spawned on tokio. The choice is thread-local, so each poll makes it again.
pub(crate) async fn on_tokio<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    poll_fn(|context| {
        let _scope = spawns_core::enter(&Tokio);
        future.as_mut().poll(context)
    })
    .await
}

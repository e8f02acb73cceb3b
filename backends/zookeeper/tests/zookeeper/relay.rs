//! Provides a proxy that knows where ZooKeeper's requests begin and end.

use std::sync::{Arc, Mutex};

use futures_util::future::BoxFuture;
use kvdb_servers::{Hook, Proxy, Verdict, ZooKeeper};
use tokio::runtime::Handle;

/// Returns whether these bytes belong to a four-letter command or its reply. All other messages are frames, which begin
/// with their length. A length below 128 MiB begins with a lower byte than any text.
pub(super) fn is_text(message: &[u8]) -> bool {
    message[0] >= 8
}

/// Returns the length of the first request or reply, for a [`Hook`].
pub(super) fn message_length(received: &[u8]) -> Option<usize> {
    Some(if is_text(received) { received.len() } else { 4 + u32::from_be_bytes(*received.first_chunk()?) as usize })
}

/// Forwards connections to a server. It counts requests, and can hold one back or reply to `srvr` itself.
pub(super) struct Relay {
    proxy: Proxy,
    route: Arc<Route>,
}

/// What a relay's connections share.
#[derive(Default)]
struct Route {
    /// The type of each forwarded request, as numbered in `ZooDefs.java`. A handshake has no type, so its entry is arbitrary.
    requests: Mutex<Vec<i32>>,
    status: Mutex<Option<String>>,
    interlude: Mutex<Option<Interlude>>,
}

/// Work that is done before the first request that contains `marker` is forwarded.
struct Interlude {
    marker: &'static str,
    work: BoxFuture<'static, ()>,
    runtime: Handle,
}

impl Relay {
    pub(super) fn to(server: &ZooKeeper) -> Self {
        let route = Arc::new(Route::default());
        let shared = Arc::clone(&route);
        let proxy = Proxy::with_hook(server.member(0).unwrap().port(), move || Routed(Arc::clone(&shared))).unwrap();
        Self { proxy, route }
    }

    pub(super) fn endpoint(&self) -> String {
        self.proxy.endpoint()
    }

    /// Returns how many requests were forwarded, including pings and handshakes.
    pub(super) fn requests(&self) -> usize {
        self.route.requests.lock().unwrap().len()
    }

    /// Returns the types of the requests that were forwarded after the first `skipped` ones.
    pub(super) fn types_after(&self, skipped: usize) -> Vec<i32> {
        self.route.requests.lock().unwrap()[skipped..].to_vec()
    }

    /// Replies to `srvr` with this text, in place of the server.
    pub(super) fn report(&self, status: String) {
        *self.route.status.lock().unwrap() = Some(status);
    }

    /// Holds back the first request that contains `marker` until `work` is done.
    pub(super) fn before(&self, marker: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        *self.route.interlude.lock().unwrap() =
            Some(Interlude { marker, work: Box::pin(work), runtime: Handle::current() });
    }
}

struct Routed(Arc<Route>);

impl Hook for Routed {
    fn request_length(&self, received: &[u8]) -> Option<usize> {
        message_length(received)
    }

    fn request(&self, request: Vec<u8>) -> Verdict {
        let route = &self.0;
        if is_text(&request) {
            let status = route.status.lock().unwrap().clone().filter(|_| request.starts_with(b"srvr"));
            return status.map_or(Verdict::Forward(request), |status| Verdict::Close(status.into()));
        }
        let is_due = |interlude: &mut Interlude| String::from_utf8_lossy(&request).contains(interlude.marker);
        let interlude = route.interlude.lock().unwrap().take_if(is_due);
        // The work is a task, so that the end of the test cancels it and frees this thread.
        if let Some(Interlude { work, runtime, .. }) = interlude
            && runtime.block_on(runtime.spawn(work)).is_err()
        {
            return Verdict::Close(Vec::new());
        }
        // The type follows the frame's length and the request's number.
        route.requests.lock().unwrap().push(i32::from_be_bytes(request[8..12].try_into().unwrap()));
        Verdict::Forward(request)
    }
}

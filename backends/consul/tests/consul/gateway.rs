//! Provides a mock gateway in front of the shared server. It records requests, and can answer them with a test's own
//! replies.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use kvdb_servers::{Hook, Verdict};

use super::*;

/// Returns the gateway's own status and body for a path with its query, or `None` to forward the request.
type Rule = Arc<dyn Fn(&str) -> Option<(u16, &'static str)> + Send + Sync>;

/// What the gateway requires of a request, and what it removes.
#[derive(Clone, Copy, Default)]
pub(super) struct Front {
    pub(super) prefix: &'static str,
    pub(super) authorization: Option<&'static str>,
    /// Parameters that the agent would refuse.
    pub(super) dropped: &'static str,
    /// A field of the body that the agent would refuse.
    pub(super) blanked: &'static str,
}

pub(super) struct Gateway {
    proxy: Proxy,
    routes: Arc<Routes>,
}

/// The settings and records that a gateway's connections share.
struct Routes {
    rule: Mutex<Rule>,
    replies: AtomicUsize,
    front: Mutex<Front>,
    requests: Mutex<Vec<(String, Vec<u8>)>>,
}

impl Gateway {
    pub(super) fn start() -> Self {
        Self::in_front_of(server())
    }

    pub(super) fn in_front_of(consul: &Consul) -> Self {
        let routes = Arc::new(Routes {
            rule: Mutex::new(Arc::new(|_| None)),
            replies: AtomicUsize::new(0),
            front: Mutex::default(),
            requests: Mutex::default(),
        });
        let shared = Arc::clone(&routes);
        let proxy = Proxy::with_hook(consul.member(0).unwrap().port(), move || Exchange(Arc::clone(&shared))).unwrap();
        Self { proxy, routes }
    }

    pub(super) async fn open(&self, config: &ConsulConfig) -> ConsulBackend {
        open_at(&self.endpoints(), config).await
    }

    pub(super) fn endpoints(&self) -> Vec<String> {
        vec![self.proxy.endpoint()]
    }

    pub(super) fn set_front(&self, front: Front) {
        *self.routes.front.lock().unwrap() = front;
    }

    /// The path and the body of each request that it has forwarded.
    pub(super) fn requests(&self) -> Vec<(String, Vec<u8>)> {
        self.routes.requests.lock().unwrap().clone()
    }

    pub(super) fn reply(&self, rule: impl Fn(&str) -> Option<(u16, &'static str)> + Send + Sync + 'static) {
        *self.routes.rule.lock().unwrap() = Arc::new(rule);
    }

    /// How many replies it has sent itself.
    pub(super) fn replies(&self) -> usize {
        self.routes.replies.load(SeqCst)
    }
}

/// One connection, which ends after its first reply.
struct Exchange(Arc<Routes>);

impl Hook for Exchange {
    fn request_length(&self, received: &[u8]) -> Option<usize> {
        let head = head_of(received)?;
        let body = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        Some(head.len() + END_OF_HEAD.len() + body.unwrap_or(0))
    }

    fn request(&self, request: Vec<u8>) -> Verdict {
        let routes = &self.0;
        let head = head_of(&request).unwrap();
        let body = &request[head.len() + END_OF_HEAD.len()..];
        let path = head.split(' ').nth(1).unwrap();
        let rule = Arc::clone(&routes.rule.lock().unwrap());
        let front = *routes.front.lock().unwrap();
        if front.authorization.is_some_and(|login| !head.lines().any(|line| line == format!("authorization: {login}")))
        {
            routes.replies.fetch_add(1, SeqCst);
            return Verdict::Close(
                "HTTP/1.1 401 X\r\nWWW-Authenticate: Basic realm=x\r\nConnection: close\r\n\r\n".into(),
            );
        }
        if let Some((status, text)) = path.strip_prefix(front.prefix).map_or(Some((404, "no route")), &*rule) {
            routes.replies.fetch_add(1, SeqCst);
            return Verdict::Close(format!("HTTP/1.1 {status} X\r\nConnection: close\r\n\r\n{text}").into());
        }
        routes.requests.lock().unwrap().push((path.to_owned(), body.to_vec()));
        let head = head.replacen(front.prefix, "", 1).replacen(front.dropped, "", 1);
        let body = String::from_utf8_lossy(body).replace(front.blanked, &" ".repeat(front.blanked.len()));
        Verdict::Forward(format!("{head}\r\nConnection: close\r\n\r\n{body}").into())
    }
}

const END_OF_HEAD: &[u8] = b"\r\n\r\n";

/// Returns the request line and the headers, once they are complete.
fn head_of(request: &[u8]) -> Option<&str> {
    let end = request.windows(END_OF_HEAD.len()).position(|bytes| bytes == END_OF_HEAD)?;
    str::from_utf8(&request[..end]).ok()
}

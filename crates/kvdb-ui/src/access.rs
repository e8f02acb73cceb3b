//! Access control: a request must come from this machine and have the token. Requests from other sites are refused.

use axum::extract::{Request, State};
use axum::http::header::{self, HeaderName, HeaderValue};
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use subtle::ConstantTimeEq as _;

use crate::page::AppState;

/// Headers for every response. The page may load only its own files, and the browser rejects script-generated markup.
const HEADERS: [(HeaderName, &str); 4] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    // Don't leak the URL to other sites, because its path contains the token.
    (header::REFERRER_POLICY, "same-origin"),
    (header::CACHE_CONTROL, "no-store"),
];

#[derive(Debug)]
pub(crate) struct Access {
    port: u16,
    /// The token goes in the path rather than a cookie, because browsers send cookies to every port of a host.
    token: kvdb::Secret,
    pub(crate) allows_writes: bool,
}

impl Access {
    pub(crate) fn new(port: u16) -> Self {
        Self { port, token: kvdb::Secret::new(format!("{:032x}", rand::random::<u128>())), allows_writes: false }
    }

    /// The path of the page.
    pub(crate) fn root(&self) -> String {
        format!("/{}/", self.token.reveal())
    }

    pub(crate) fn url(&self) -> String {
        format!("http://127.0.0.1:{}{}", self.port, self.root())
    }

    /// Returns why a request is refused.
    fn refusal(&self, request: &Request) -> Option<&'static str> {
        let text = |name| request.headers().get(name).map(|value| value.to_str().unwrap_or_default());
        let token = request.uri().path().split('/').nth(1).unwrap_or_default();
        // Allow any port, so that `ssh -L` works. Any other host name is a foreign site that resolves to this machine.
        let host = text(header::HOST).unwrap_or_default();
        let name = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok()).map_or(host, |(name, _)| name);
        if !["127.0.0.1", "localhost"].contains(&name) {
            Some("open the web UI as 127.0.0.1 or localhost")
        } else if text(header::ORIGIN).is_some_and(|origin| origin.strip_prefix("http://") != Some(host)) {
            Some("another site cannot use this page")
        } else if !bool::from(token.as_bytes().ct_eq(self.token.reveal().as_bytes())) {
            Some("the token is missing or old: open the address that `kvdb ui` has printed")
        } else if !self.allows_writes && request.method() != Method::GET {
            Some("the web UI is read-only: start it with `kvdb ui --write`")
        } else {
            None
        }
    }
}

pub(crate) async fn guard(State(app): AppState, request: Request, next: Next) -> Response {
    let mut response = match app.access.refusal(&request) {
        Some(why) => (StatusCode::FORBIDDEN, why).into_response(),
        None => next.run(request).await,
    };
    response.headers_mut().extend(HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

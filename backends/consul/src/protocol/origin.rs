//! Tells the replies of Consul from those that a gateway sends itself. Consul 1.8 has no header on all of its replies,
//! so their form decides.

/// The leader's view of the servers. Its status is 429 while one of them is unhealthy (measured on 1.8.7).
pub(crate) const HEALTH: &str = "/v1/operator/autopilot/health";

/// Whether a reply is a result of Consul for this path. `indexed`: it has the header `X-Consul-Index`.
pub(crate) fn is_result(path: &str, status: u16, indexed: bool, body: &[u8]) -> bool {
    let body = body.trim_ascii();
    let has = |field: &[u8]| body.starts_with(b"{") && body.windows(field.len()).any(|part| part == field);
    let is = |start: &str| path.starts_with(start);
    match status {
        200 | 409 if is("/v1/txn") => has(b"\"Results\"") || has(b"\"Errors\""),
        200 | 429 if is(HEALTH) => has(b"\"Servers\""),
        200 | 404 if indexed => true,
        404 => is("/v1/session/renew/") && body.starts_with(b"Session id "),
        200 if is("/v1/kv/") || is("/v1/session/destroy/") => matches!(body, b"true" | b"false"),
        200 if is("/v1/session/create") => has(b"\"ID\""),
        200 if is("/v1/operator/") => has(b"\"Servers\""),
        200 if is("/v1/agent/self") => has(b"\"Config\""),
        200 if is("/v1/session/") || is("/v1/agent/members") => body.starts_with(b"["),
        200 => serde_json::from_slice::<serde::de::IgnoredAny>(body).is_ok(),
        _ => false,
    }
}

/// Whether Consul sends this text with this status.
pub(crate) fn is_refusal(status: u16, text: &str) -> bool {
    let starts: &[&str] = match status {
        400 => &["Failed to parse body", "Request decode failed", "Bad request: ", "Client sent an HTTP request"],
        401 | 403 => &["ACL support disabled", "Endpoint is blocked", "Access is restricted"],
        413 => &["Request body", "Transaction contains too many", "Value for key", "Cumulative size"],
        429 => &["Your IP is issuing", "RPC rate limit exceeded"],
        // An unknown failure of the servers is an outage, too.
        500 => &[""],
        _ => &[],
    };
    starts.iter().any(|start| text.starts_with(start))
}

//! Sends requests with the token and the gateway's password, and reloads them from their files if they are rejected.

use std::sync::atomic::Ordering::Relaxed;

use kvdb_core::{Error, ErrorKind, Result, Secret};
use kvdb_net::Call;

use crate::connection::api::TxnReply;
use crate::connection::{ApiRequest, Client, Reply};
use crate::error::{NO_PATH, datacenter_lost, has_text, is_challenged, is_rerouted, operation_refused};

impl Client {
    pub(crate) fn token(&self) -> Secret {
        self.token.current()
    }

    /// Sends a request. If the token or password is rejected and its file now has a different one, retries once with that.
    pub(crate) async fn send(&self, request: &ApiRequest) -> Result<Reply> {
        let (mut reloaded, mut renewed) = (false, false);
        loop {
            let token = self.token.current();
            let login = self.user.as_ref().map(|user| (user, user.password.current()));
            match self.send_with(request, &token, login.as_ref()).await {
                Err(error) if is_rerouted(&error) => {}
                Err(error) if is_challenged(&error) => {
                    if renewed || !login.is_some_and(|(user, password)| user.password.reload(&password)) {
                        return Err(error);
                    }
                    renewed = true;
                }
                Err(error) if self.reached.load(Relaxed) && has_text(&error, NO_PATH) => {
                    return Err(datacenter_lost(request.call));
                }
                result if !reloaded && lacks_rights(&result) && self.token.reload(&token) => reloaded = true,
                result => {
                    self.reached.fetch_or(result.is_ok() && !request.path.starts_with("/v1/agent/"), Relaxed);
                    return result;
                }
            }
        }
    }

    /// Runs `read`, and repeats it if the token changed in the meantime. A denial reloads the token. Consul silently hides
    /// unreadable keys, so a permission check with the new token proves nothing about a list that was read with the old one.
    pub(crate) async fn with_one_token<T, F: Future<Output = Result<T>>>(&self, read: impl Fn() -> F) -> Result<T> {
        loop {
            let token = self.token.current();
            let result = read().await;
            if result.as_ref().is_err_and(|error| *error.kind() == ErrorKind::PermissionDenied) {
                self.token.reload(&token);
            }
            if self.token.current() == token {
                return result;
            }
        }
    }
}

/// Returns whether the token was rejected, or ACLs filtered a read's result. In both cases nothing was written.
fn lacks_rights(result: &Result<Reply>) -> bool {
    let denies = |error: &Error| matches!(error.kind(), ErrorKind::Unauthenticated | ErrorKind::PermissionDenied);
    match result {
        Ok(reply) if reply.status == 409 => {
            let refusals = reply.json::<TxnReply>().unwrap_or_default().errors;
            refusals.iter().filter_map(|refusal| operation_refused(&refusal.what)).any(|error| denies(&error))
        }
        Ok(reply) => reply.filtered && reply.call == Call::Read,
        Err(error) => denies(error),
    }
}

//! Explains connection failures that are caused by the DNS. `zookeeper-client` resolves names itself, counts its lookups against
//! `dial_timeout`, and does not report which step was slow. If connecting takes long, we therefore resolve the names too.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kvdb_core::{Error, ErrorKind, Result, Retry};
use kvdb_net::{Attempts, Endpoint, Lookups};
use tokio::time::{sleep, timeout};

/// How long connecting may take before the names are checked.
const CHECK_DELAY: Duration = Duration::from_millis(250);
/// The pause after each check.
const CHECK_PAUSE: Duration = Duration::from_secs(1);

/// What a call is waiting for.
#[derive(Clone, Copy)]
pub(crate) enum Step {
    NewSession,
    Reconnection,
    /// A direct connection.
    Probe,
}

pub(crate) struct DnsCheck {
    dial_timeout: Duration,
    lookups: Arc<Lookups>,
    checks: Attempts,
}

impl DnsCheck {
    pub(crate) fn new(dial_timeout: Duration) -> Self {
        Self { dial_timeout, lookups: Arc::new(Lookups::new(dial_timeout)), checks: Attempts::default() }
    }

    /// Runs `connecting`, and names the unanswered hosts if it fails. If the call runs out of time while no host is
    /// resolved, this fails with `late_kind`.
    pub(crate) async fn explain<T>(
        &self,
        endpoints: Vec<Endpoint>,
        late_kind: ErrorKind,
        connecting: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let checking = async {
            loop {
                sleep(CHECK_DELAY).await;
                self.check(endpoints.clone());
            }
        };
        let result = tokio::select! {
            biased;
            result = connecting => result,
            cause = self.lookups.until_late(endpoints.len()) => {
                return Err(Error::new(late_kind, cause.to_string()).with_retry(Retry::Safe));
            }
            never = checking => never,
        };
        result.map_err(|error| match self.lookups.unanswered(1, self.dial_timeout / 2) {
            Some(cause) if error.is_transient() => {
                Error::new(error.kind().clone(), format!("{cause}; {}", error.message())).with_retry(error.retry())
            }
            _ => error,
        })
    }

    fn check(&self, endpoints: Vec<Endpoint>) {
        let lookups = Arc::clone(&self.lookups);
        let limit = self.dial_timeout;
        self.checks.begin(Duration::ZERO, async move {
            join_all(endpoints.iter().map(|endpoint| timeout(limit, lookups.resolve(endpoint)))).await;
            sleep(CHECK_PAUSE).await;
            Ok(())
        });
    }
}

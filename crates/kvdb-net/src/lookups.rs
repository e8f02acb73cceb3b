//! Resolves host names for connection attempts, and tracks the names that the DNS has not answered.
//!
//! Answers are neither cached nor shared, because an address can be reassigned to another store at any time. A handle's
//! attempts share only the knowledge that a name is slow, which they use to try other hosts and to explain a timeout.
//!
//! Each dial calls [`Lookups::resolve`], which records a lookup that takes more than 100 ms. Backends then ask four questions.
//! A method that starts with `until_` waits until the answer is yes, so that it can race a dial.
//!
//! | question | methods | what a backend does if the answer is yes |
//! |---|---|---|
//! | Has the call's time run out during a lookup? | `late`, `until_late`, and around a future, `unless_late` and `within_timeout` | It fails the call with an error that names the host. Nothing was sent, so the call is safe to retry. |
//! | Is a name unanswered, and for how long? | `unanswered`, `until_unanswered` | It tries another host or keeps using an open connection. If the call fails anyway, it blames the DNS instead of the store. |
//! | Is this attempt only waiting for names that may never be answered? | `until_stuck` for all remaining hosts, `until_silent` for one | It ends the attempt, so that it can report another host's error or dial that host again. |
//! | Has any lookup been slow during this attempt? | `were_slow_since` | PostgreSQL redials the hosts that have failed, because one may have been promoted in the meantime. |
//!
//! The first question needs the call's deadline, which is task-local. Work in another task gets it through
//! [`Gate::with_queue_deadline`].

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kvdb_core::backend::Gate;
use kvdb_core::{Options, Result};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::options::DEFAULT_TIMEOUT;
use crate::{ConnectError, Endpoint, resolve};

/// How often a pending lookup records itself. A faster lookup leaves no record.
const RECORD_INTERVAL: Duration = Duration::from_millis(100);
/// How long a name still counts as unanswered after its last lookup has failed or been abandoned.
const RECORD_TTL: Duration = Duration::from_secs(3);
/// How often a waiting caller reads the records.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long an attempt waits for a resolver that doesn't give up by itself.
const LOOKUP_TIMEOUT: Duration = Duration::from_mins(1);
/// How far apart a slow DNS may answer the lookups of one attempt.
const ANSWER_SPREAD: Duration = Duration::from_secs(1);

/// The lookups of one handle, or of one of its servers.
#[derive(Debug)]
pub struct Lookups {
    dial_timeout: Duration,
    /// Indexed by host and port.
    records: Mutex<BTreeMap<String, Record>>,
}

#[derive(Debug)]
struct Record {
    host: String,
    /// `None` if the DNS has just answered.
    unanswered_since: Option<Instant>,
    /// After a slow answer, the time until which the next answer may still be on its way.
    next_answer_by: Option<Instant>,
    /// How long a lookup can be expected to take, given the last answer. Zero if there was no recent answer.
    patience: Duration,
    updated: Instant,
}

impl Lookups {
    /// Creates an empty record of lookups.
    #[must_use]
    pub fn new(dial_timeout: Duration) -> Self {
        Self { dial_timeout, records: Mutex::default() }
    }

    /// Resolves a host for one connection attempt.
    ///
    /// # Errors
    /// Fails if the resolver fails. If that takes longer than `dial_timeout`, the error counts as a timeout.
    pub async fn resolve(&self, endpoint: &Endpoint) -> Result<Vec<SocketAddr>, ConnectError> {
        let host = &endpoint.host;
        let began = Instant::now();
        let mut lookup = pin!(timeout(LOOKUP_TIMEOUT.max(self.dial_timeout), self.hedged_lookup(endpoint)));
        let result = loop {
            match timeout(RECORD_INTERVAL, &mut lookup).await {
                Ok(result) => break result.map_err(|_| no_answer_for(std::slice::from_ref(host)))?,
                Err(_) => self.note_pending(endpoint, began),
            }
        };
        let took = began.elapsed();
        if let Err(error) = &result
            && took >= self.dial_timeout
        {
            let message = format!("the DNS lookup of `{host}` failed after {took:.0?}: {error}");
            return Err(ConnectError::DnsTimeout(message));
        }
        if let Some(record) = self.records.lock().get_mut(&endpoint.authority()) {
            record.unanswered_since = None;
            record.patience = took + ANSWER_SPREAD;
            record.next_answer_by = Some(Instant::now() + record.patience);
        }
        result.map_err(|error| io::Error::other(format!("the DNS lookup of `{host}` failed: {error}")).into())
    }

    /// Starts another lookup after each `dial_timeout`, because a query may have been lost. Returns the first result.
    async fn hedged_lookup(&self, endpoint: &Endpoint) -> io::Result<Vec<SocketAddr>> {
        let mut lookups = FuturesUnordered::new();
        loop {
            lookups.push(resolve(&endpoint.host, endpoint.port));
            if let Ok(Some(result)) = timeout(self.dial_timeout.max(RECORD_INTERVAL), lookups.next()).await {
                return result;
            }
        }
    }

    fn note_pending(&self, endpoint: &Endpoint, began: Instant) {
        let updated = Instant::now();
        let mut records = self.records.lock();
        records.retain(|_, record| {
            // An answer is followed by a dial, so the retry's lookup starts that much later.
            let dial = if record.unanswered_since.is_none() { self.dial_timeout } else { Duration::ZERO };
            record.updated.elapsed().saturating_sub(dial) < RECORD_TTL
        });
        let new = || Record {
            host: endpoint.host.clone(),
            unanswered_since: None,
            next_answer_by: None,
            patience: Duration::ZERO,
            updated,
        };
        let record = records.entry(endpoint.authority()).or_insert_with(new);
        let overdue_at = record.unanswered_since.get_or_insert(began).checked_add(self.dial_timeout);
        let has_become_overdue = overdue_at.is_some_and(|at| record.updated < at && at <= updated);
        record.updated = updated;
        drop(records);
        // A watch or a campaign retries without returning an error, so only the log can show the cause.
        if has_become_overdue {
            tracing::warn!(target: "kvdb::notice", "the DNS has not answered for `{}` within {:?}", endpoint.host, self.dial_timeout);
        }
    }

    /// Returns an error that names the unanswered hosts that satisfy `counts`, if there are at least `hosts` of them.
    fn find(&self, hosts: usize, counts: impl Fn(&Record, Instant) -> bool) -> Option<ConnectError> {
        let records = self.records.lock();
        let recent = records.values().filter(|record| record.updated.elapsed() < RECORD_TTL);
        let found = recent.filter(|record| record.unanswered_since.is_some_and(|since| counts(record, since)));
        let names: Vec<String> = found.map(|record| record.host.clone()).collect();
        (names.len() >= hosts.max(1)).then(|| no_answer_for(&names))
    }

    /// Returns whether a slow lookup has been pending at any time since `start`.
    pub fn were_slow_since(&self, start: Instant) -> bool {
        self.records.lock().values().any(|record| record.updated >= start)
    }

    /// Returns an error if at least `hosts` names have been unanswered for `time`.
    pub fn unanswered(&self, hosts: usize, time: Duration) -> Option<ConnectError> {
        self.find(hosts, |_, since| since.elapsed() >= time)
    }

    /// Waits until [`Lookups::unanswered`] returns an error.
    pub async fn until_unanswered(&self, hosts: usize, time: Duration) -> ConnectError {
        poll(|| self.unanswered(hosts, time)).await
    }

    /// Waits until the remaining `hosts` of an attempt are all stuck in their lookups, after another host has failed.
    pub async fn until_stuck(&self, hosts: usize) {
        sleep(ANSWER_SPREAD.min(self.dial_timeout)).await;
        self.until_unanswered(hosts, self.dial_timeout).await;
    }

    /// Waits until a name is unanswered and hasn't just had an answer, so that the caller should retry its other hosts.
    pub async fn until_silent(&self) -> ConnectError {
        poll(|| self.find(1, |record, _| record.next_answer_by < Some(Instant::now()))).await
    }

    /// Returns an error if the current call's deadline has passed, and at least `hosts` names are unanswered.
    ///
    /// A name doesn't count while its lookup is no slower than a recent answer. The call is then retrying because of another
    /// error, such as a refused connection, which is the one to report.
    pub fn late(&self, hosts: usize) -> Option<ConnectError> {
        Gate::queue_deadline().filter(|deadline| *deadline <= Instant::now())?;
        self.find(hosts, |record, since| since.elapsed() >= record.patience)
    }

    /// Waits until [`Lookups::late`] returns an error. If a call waited for its whole timeout instead, its error would blame
    /// the store, and an unsent write would be ambiguous.
    pub async fn until_late(&self, hosts: usize) -> ConnectError {
        let Some(deadline) = Gate::queue_deadline() else { return std::future::pending().await };
        if Instant::now() < deadline {
            sleep_until(deadline).await;
        }
        poll(|| self.late(hosts)).await
    }

    /// Runs `connecting`, which must not send a write.
    ///
    /// # Errors
    /// Fails if `connecting` fails, or if a lookup is [late](Lookups::late).
    pub async fn unless_late<T, E: From<ConnectError>>(
        &self,
        connecting: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        tokio::select! {
            biased;
            result = connecting => result,
            error = self.until_late(1) => Err(error.into()),
        }
    }

    /// Like [`Lookups::unless_late`], for a call outside the engine. Its deadline is given by the `timeout` option.
    ///
    /// # Errors
    /// Also fails if that option is invalid.
    pub async fn within_timeout<T>(&self, options: &Options, call: impl Future<Output = Result<T>>) -> Result<T> {
        let deadline = Instant::now().checked_add(crate::timeout(options, DEFAULT_TIMEOUT)?);
        Gate::with_queue_deadline(deadline, self.unless_late(call)).await
    }
}

async fn poll<T>(check: impl Fn() -> Option<T>) -> T {
    loop {
        match check() {
            Some(found) => return found,
            None => sleep(POLL_INTERVAL).await,
        }
    }
}

fn no_answer_for(hosts: &[String]) -> ConnectError {
    ConnectError::DnsTimeout(format!("the DNS has not answered for `{}`: check the name servers", hosts.join("`, `")))
}

#[cfg(test)]
mod tests {
    use kvdb_core::{Error, ErrorKind, Retry};

    use super::*;
    use crate::resolver::tests::silence_localhost;

    const SECOND: Duration = Duration::from_secs(1);

    /// Resolves `localhost` for a call with this much time left, while the DNS answers after `delay`.
    async fn call(lookups: &Lookups, left: Duration, delay: Duration) -> Result<Vec<SocketAddr>> {
        let endpoint = Endpoint { host: "localhost".to_owned(), port: 1, tls: false };
        let silence = silence_localhost();
        tokio::spawn(async move {
            sleep(delay).await;
            drop(silence);
        });
        let resolving = lookups.unless_late(lookups.resolve(&endpoint));
        Gate::with_queue_deadline(Some(Instant::now() + left), resolving).await.map_err(Error::from)
    }

    #[tokio::test(start_paused = true)]
    async fn a_lookup_outlasts_the_dial_timeout_and_holds_a_paused_clock() {
        let lookups = Lookups::new(2 * SECOND);
        let began = Instant::now();
        call(&lookups, 9 * SECOND, 5 * SECOND).await.unwrap();
        assert_eq!(began.elapsed(), 5 * SECOND);
        assert!(lookups.unanswered(1, Duration::ZERO).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_name_is_reported_at_the_deadline_and_later_forgotten() {
        let lookups = Lookups::new(2 * SECOND);
        let began = Instant::now();
        for left in [9 * SECOND, Duration::ZERO] {
            let error = call(&lookups, left, 99 * SECOND).await.unwrap_err();
            assert_eq!((error.kind(), error.retry()), (&ErrorKind::Timeout, Retry::Safe));
            assert!(error.message().contains("the DNS has not answered for `localhost`"), "{error}");
            assert_eq!(began.elapsed(), 9 * SECOND);
        }
        sleep(RECORD_TTL).await;
        assert!(lookups.unanswered(1, Duration::ZERO).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_that_keeps_getting_answers_is_not_blamed() {
        let lookups = Lookups::new(2 * SECOND);
        call(&lookups, 9 * SECOND, SECOND).await.unwrap();
        call(&lookups, SECOND / 2, SECOND).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_is_remembered_for_the_length_of_a_failed_dial() {
        let dial_timeout = 5 * SECOND;
        let lookups = Lookups::new(dial_timeout);
        call(&lookups, 9 * SECOND, SECOND).await.unwrap();
        sleep(dial_timeout).await;
        call(&lookups, SECOND / 2, SECOND).await.unwrap();
        sleep(dial_timeout + RECORD_TTL).await;
        call(&lookups, SECOND / 2, SECOND).await.unwrap_err();
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_is_blamed_once_it_is_slower_than_its_last_answer() {
        let lookups = Lookups::new(2 * SECOND);
        call(&lookups, 9 * SECOND, SECOND).await.unwrap();
        let began = Instant::now();
        call(&lookups, SECOND / 2, 99 * SECOND).await.unwrap_err();
        assert_eq!(began.elapsed().as_secs(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_before_a_failed_dial_does_not_delay_failover() {
        let dial_timeout = 2 * SECOND;
        let lookups = Lookups::new(dial_timeout);
        call(&lookups, 9 * SECOND, SECOND).await.unwrap();
        sleep(dial_timeout).await;
        let (_, silent) = tokio::join!(call(&lookups, 9 * SECOND, SECOND), timeout(SECOND, lookups.until_silent()));
        assert!(silent.is_ok());
    }
}

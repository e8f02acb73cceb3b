//! Refuses calls while a handle's endpoints belong to different stores.
//!
//! A *survey* asks all endpoints at once which store they belong to. It runs before the first call, and whenever calls move to
//! another server. Only the answers of one survey are compared, because a restore or new servers change a store's identity
//! over time. An endpoint that doesn't answer disagrees with nobody. However, calls move just when their server doesn't answer,
//! so after a change of identity the survey is repeated until every endpoint has answered.

use std::fmt;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use kvdb_core::{Error, ErrorKind};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

/// How long calls wait for a survey's first answer.
const FIRST_ANSWER: Duration = Duration::from_secs(1);

/// How long calls wait for the other answers after the first one, unless that was slow too.
const OTHER_ANSWERS: Duration = Duration::from_millis(300);

/// Replaces [`OTHER_ANSWERS`] once a majority of the endpoints agrees with the chosen server, because no other store can
/// then have a majority.
const MINORITY_ANSWERS: Duration = Duration::from_millis(30);

/// How long a survey waits in the background. A late answer that disagrees stops the calls that follow it.
const LAST_ANSWER: Duration = Duration::from_secs(10);

/// The pause between surveys while the endpoints disagree.
const REPEAT: Duration = Duration::from_secs(1);

/// While an endpoint is silent, the pause between surveys doubles up to this limit.
const SLOWEST_REPEAT: Duration = Duration::from_secs(16);

/// Calls can return to a server for this long without a new survey, so that hedged calls don't start one each.
const RECENT: Duration = Duration::from_secs(5);

/// Identifies the store that a server belongs to.
pub trait Identity: fmt::Display + Clone + Send + Sync + 'static {
    /// Returns whether two servers that give these answers at the same time belong to different stores.
    fn contradicts(&self, other: &Self) -> bool;
}

/// A request for one endpoint's identity.
#[derive(derive_more::Debug)]
pub struct Question<I> {
    /// The endpoint, as messages name it.
    pub endpoint: String,
    /// Whether this is the server that calls are moving to.
    #[debug(skip)]
    pub is_chosen: bool,
    /// Resolves to `None` if the endpoint is down, cannot serve calls, or doesn't tell.
    #[debug(skip)]
    pub answer: BoxFuture<'static, Option<I>>,
}

/// Two live endpoints belong to different stores. The call was not sent.
#[derive(Clone, Debug, derive_more::Display)]
#[display("the endpoints belong to different stores: {_0}; list only the servers of one store")]
pub struct Disagreement(String);

impl std::error::Error for Disagreement {}

impl From<Disagreement> for Error {
    fn from(disagreement: Disagreement) -> Self {
        Self::new(ErrorKind::InvalidConfig, disagreement.to_string())
    }
}

/// Checks that a handle's endpoints belong to one store.
#[derive(Debug)]
pub struct OneStore<I> {
    surveys: Mutex<Surveys>,
    finding: watch::Sender<Finding<I>>,
}

#[derive(Debug, Default)]
struct Surveys {
    /// The server of the latest call.
    current: Option<u64>,
    recent: Vec<Surveyed>,
    running: JoinSet<()>,
}

/// A server for which a survey was started.
#[derive(Debug)]
struct Surveyed {
    server: u64,
    at: Instant,
}

#[derive(Debug)]
struct Finding<I> {
    verdict: Verdict,
    /// An answer from the last survey in which all answers agreed.
    known: Option<I>,
    /// Whether different identities were seen since the last survey that every endpoint answered alike.
    is_in_doubt: bool,
}

impl<I> Default for Finding<I> {
    fn default() -> Self {
        Self { verdict: Verdict::Agreed, known: None, is_in_doubt: false }
    }
}

#[derive(Debug)]
enum Verdict {
    /// A survey has begun, and calls wait for it.
    Pending,
    /// No answers have disagreed. The survey may still be waiting for some.
    Agreed,
    /// Calls fail until a whole survey finds no disagreement.
    Refused(Disagreement),
}

impl<I> Default for OneStore<I> {
    fn default() -> Self {
        Self { surveys: Mutex::default(), finding: watch::Sender::default() }
    }
}

impl<I: Identity> OneStore<I> {
    /// Checks a call that is about to go to `server`, which is any number that differs between a handle's servers or
    /// connections. This sends nothing unless the call moves to another server. `ask` returns a question for each endpoint.
    ///
    /// # Errors
    /// Fails while two live endpoints disagree.
    pub async fn check(
        &self,
        server: u64,
        ask: impl Fn() -> Vec<Question<I>> + Send + 'static,
    ) -> Result<(), Disagreement> {
        self.move_to(server, ask);
        loop {
            match &self.finding.borrow().verdict {
                Verdict::Agreed => return Ok(()),
                Verdict::Refused(disagreement) => return Err(disagreement.clone()),
                Verdict::Pending => {}
            }
            let _ = self.finding.subscribe().wait_for(|finding| !matches!(finding.verdict, Verdict::Pending)).await;
        }
    }

    /// Makes the next call start a survey. Call this when the endpoints have changed.
    pub fn reset(&self) {
        let mut surveys = self.surveys.lock();
        *surveys = Surveys::default();
        self.finding.send_replace(Finding::default());
    }

    fn move_to(&self, server: u64, ask: impl Fn() -> Vec<Question<I>> + Send + 'static) {
        let mut surveys = self.surveys.lock();
        if surveys.current.replace(server) == Some(server) {
            return;
        }
        surveys.recent.retain(|recent| recent.at.elapsed() < RECENT);
        if surveys.recent.iter().any(|recent| recent.server == server) {
            return;
        }
        surveys.recent.push(Surveyed { server, at: Instant::now() });
        surveys.running = JoinSet::new();
        self.finding.send_modify(|finding| {
            if matches!(finding.verdict, Verdict::Agreed) {
                finding.verdict = Verdict::Pending;
            }
        });
        surveys.running.spawn(survey_while_in_doubt(ask, self.finding.clone()));
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Round {
    /// If this survey leaves a doubt, calls also wait for the next one.
    First,
    Repetition {
        after: Duration,
    },
}

async fn survey_while_in_doubt<I: Identity>(ask: impl Fn() -> Vec<Question<I>>, finding: watch::Sender<Finding<I>>) {
    let mut round = Round::First;
    loop {
        let questions = ask();
        let asked = questions.len();
        let mut pause = match round {
            Round::First => OTHER_ANSWERS,
            Round::Repetition { after } => SLOWEST_REPEAT.min(2 * after),
        };
        match survey(questions, &finding).await {
            Ok(mut answers) => finding.send_modify(|finding| {
                finding.is_in_doubt &= answers.len() < asked;
                if !finding.is_in_doubt || round != Round::First {
                    finding.verdict = Verdict::Agreed;
                }
                finding.known = answers.pop().map(|answer| answer.identity).or(finding.known.take());
            }),
            Err(disagreement) => {
                finding.send_replace(Finding {
                    verdict: Verdict::Refused(disagreement),
                    known: None,
                    is_in_doubt: true,
                });
                pause = REPEAT;
            }
        }
        if !finding.borrow().is_in_doubt {
            return;
        }
        sleep(pause).await;
        round = Round::Repetition { after: pause };
    }
}

struct Answer<I> {
    endpoint: String,
    identity: I,
}

/// Compares the answers. Lets waiting calls proceed before the end if the remaining endpoints are slow, or if the chosen server
/// belongs to the store that calls went to before.
async fn survey<I: Identity>(
    questions: Vec<Question<I>>,
    finding: &watch::Sender<Finding<I>>,
) -> Result<Vec<Answer<I>>, Disagreement> {
    let began = Instant::now();
    let known = finding.borrow().known.clone();
    let majority = questions.len() / 2 + 1;
    let mut has_chosen_answered = false;
    let mut open: FuturesUnordered<_> =
        questions.into_iter().map(async |mut question| ((&mut question.answer).await, question)).collect();
    let mut answers: Vec<Answer<I>> = Vec::new();
    let mut release = Some(began + FIRST_ANSWER);
    loop {
        let (identity, question) = tokio::select! {
            biased;
            reply = open.next() => match reply {
                Some(reply) => reply,
                None => break,
            },
            () = sleep_until(release.unwrap_or(began + LAST_ANSWER)) => {
                if release.take().is_none() {
                    break;
                }
                finding.send_modify(|finding| {
                    if matches!(finding.verdict, Verdict::Pending) {
                        finding.verdict = Verdict::Agreed;
                        finding.known = answers.first().map(|answer| answer.identity.clone()).or(finding.known.take());
                    }
                });
                continue;
            }
        };
        let Some(identity) = identity else { continue };
        if let Some(other) = answers.iter().find(|other| other.identity.contradicts(&identity)) {
            let Answer { endpoint, identity: theirs } = other;
            return Err(Disagreement(format!("{endpoint} has {theirs}, and {} has {identity}", question.endpoint)));
        }
        let has_changed = known.as_ref().map(|known| known.contradicts(&identity));
        if has_changed == Some(true) {
            finding.send_modify(|finding| finding.is_in_doubt = true);
        }
        has_chosen_answered |= question.is_chosen;
        if question.is_chosen && has_changed == Some(false) {
            release = release.and(Some(Instant::now()));
        } else if has_chosen_answered && answers.len() + 1 >= majority {
            release = release.map(|release| release.min(Instant::now() + MINORITY_ANSWERS));
        } else if answers.is_empty() {
            release = release.and(Some(Instant::now() + OTHER_ANSWERS.max(began.elapsed())));
        }
        answers.push(Answer { endpoint: question.endpoint, identity });
    }
    Ok(answers)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use futures_util::FutureExt as _;

    use super::*;

    impl Identity for char {
        fn contradicts(&self, other: &Self) -> bool {
            self != other
        }
    }

    /// Each character is an endpoint and names its store. `-` is down, `.` is frozen, and a capital answers after 3 s.
    #[derive(Clone, Default)]
    struct Endpoints {
        stores: Arc<Mutex<&'static str>>,
        surveys: Arc<AtomicUsize>,
    }

    impl Endpoints {
        fn set(&self, stores: &'static str) {
            *self.stores.lock() = stores;
        }

        /// Returns how long a call to the server had to wait, or `None` if it was refused.
        async fn call(&self, store: &OneStore<char>, server: u64) -> Option<Duration> {
            let endpoints = self.clone();
            let ask = move || {
                endpoints.surveys.fetch_add(1, Relaxed);
                let question = |(number, store): (u64, char)| {
                    let delay = if store == '.' { 3600 } else { 3 * u64::from(store.is_uppercase()) };
                    let identity = store.is_alphabetic().then(|| store.to_ascii_lowercase());
                    let answer = sleep(Duration::from_secs(delay)).map(move |()| identity).boxed();
                    Question { endpoint: number.to_string(), is_chosen: number == server, answer }
                };
                (0..).zip(endpoints.stores.lock().chars()).map(question).collect()
            };
            let began = Instant::now();
            store.check(server, ask).await.ok().map(|()| began.elapsed())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_live_endpoints_disagree_and_a_frozen_one_delays_the_first_call_briefly() {
        for (stores, wait) in [
            ("aaa", Some(Duration::ZERO)),
            ("a-a", Some(Duration::ZERO)),
            ("a.a", Some(MINORITY_ANSWERS)),
            ("a.", Some(OTHER_ANSWERS)),
            (".aa", Some(OTHER_ANSWERS)),
            ("..", Some(FIRST_ANSWER)),
            ("ab", None),
            ("-a.b", None),
        ] {
            let endpoints = Endpoints::default();
            endpoints.set(stores);
            let store = OneStore::default();
            assert_eq!(endpoints.call(&store, 0).await, wait, "{stores}");
            assert_eq!(endpoints.call(&store, 0).await, wait.and(Some(Duration::ZERO)), "{stores}");
            assert_eq!(endpoints.surveys.load(Relaxed), 1);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_answer_stops_the_calls_until_the_endpoints_agree() {
        let endpoints = Endpoints::default();
        let store = OneStore::default();
        endpoints.set("aB");
        assert!(endpoints.call(&store, 0).await.is_some());
        sleep(Duration::from_secs(3)).await;
        for server in 0..100 {
            assert_eq!(endpoints.call(&store, server / 50).await, None);
            sleep(Duration::from_millis(100)).await;
        }
        endpoints.set("bB");
        sleep(LAST_ANSWER).await;
        assert!(endpoints.call(&store, 1).await.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn calls_that_have_moved_to_another_store_stop_when_the_first_one_returns() {
        for (after_move, wait, is_refused) in [("-b", OTHER_ANSWERS, true), ("-a", Duration::ZERO, false)] {
            let endpoints = Endpoints::default();
            let store = OneStore::default();
            endpoints.set("a-");
            assert!(endpoints.call(&store, 0).await.is_some());
            endpoints.set(after_move);
            assert_eq!(endpoints.call(&store, 1).await, Some(wait));
            sleep(10 * SLOWEST_REPEAT).await;
            endpoints.set("ab");
            sleep(2 * SLOWEST_REPEAT).await;
            assert_eq!(endpoints.call(&store, 1).await.is_none(), is_refused);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_move_compares_the_present_answers() {
        for (stores, wait) in
            [(".a", Some(Duration::ZERO)), ("bb", Some(Duration::ZERO)), (".b", Some(OTHER_ANSWERS)), ("ab", None)]
        {
            let endpoints = Endpoints::default();
            let store = OneStore::default();
            endpoints.set("a-");
            assert!(endpoints.call(&store, 0).await.is_some());
            endpoints.set(stores);
            assert_eq!(endpoints.call(&store, 1).await, wait, "{stores}");
            for server in [0, 1, 0, 1] {
                assert_eq!(endpoints.call(&store, server).await.is_some(), wait.is_some());
            }
            assert_eq!(endpoints.surveys.load(Relaxed), 2);
        }
    }
}

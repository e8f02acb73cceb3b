//! Tests in paused time when each host is dialled, and when an attempt to connect ends.

use std::ops::Range;
use std::time::Duration;

use kvdb_core::{Error, ErrorKind, Result};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::config::PostgresConfig;
use crate::connection::client::Client;
use crate::connection::connect::SlowLookups;

const DIAL_TIMEOUT: u64 = 5_000;

/// One dial of a host: a lookup, and then the wait for its result. All times are in milliseconds.
#[derive(Clone)]
struct Dial {
    lookup: u64,
    login: u64,
    error: Option<ErrorKind>,
}

const ACCEPTS: Dial = Dial { lookup: 0, login: 0, error: None };
const REFUSES: Dial = Dial { lookup: 0, login: 0, error: Some(ErrorKind::Unavailable) };
const FROZEN: Dial = Dial { lookup: 0, login: DIAL_TIMEOUT, error: Some(ErrorKind::Unavailable) };
const SILENT_NAME: Dial = Dial { lookup: 60_000, login: 0, error: Some(ErrorKind::Unavailable) };
const WRONG_PASSWORD: Dial = Dial { lookup: 0, login: 0, error: Some(ErrorKind::Unauthenticated) };

fn slow(dial: Dial) -> Dial {
    Dial { lookup: 1_000, ..dial }
}

/// When each slow lookup starts and ends.
#[derive(Default)]
struct Dns(Mutex<Vec<Range<Instant>>>);

impl SlowLookups for Dns {
    fn were_slow_since(&self, start: Instant) -> bool {
        self.0.lock().iter().any(|lookup| lookup.end >= start)
    }

    async fn until_stuck(&self, hosts: usize) {
        let is_stuck = |lookup: &&Range<Instant>| {
            lookup.contains(&Instant::now()) && lookup.start.elapsed() >= Duration::from_millis(DIAL_TIMEOUT)
        };
        sleep(Duration::from_secs(1)).await;
        while self.0.lock().iter().filter(is_stuck).count() < hosts.max(1) {
            sleep(Duration::from_millis(10)).await;
        }
    }
}

/// Connects to the hosts `a` and `b`, which repeat their last dial. Returns when each dial began, followed by the result.
async fn timeline(a: &[Dial], b: &[Dial]) -> String {
    let client = Client::new(&["a:1".into(), "b:1".into()], &PostgresConfig::default(), |_| ()).unwrap();
    let dns = Dns::default();
    let dialled = Mutex::new(Vec::new());
    let began = Instant::now();
    let now = || began.elapsed().as_millis();
    let dial = async |address: String| -> Result<&str> {
        let (name, script) = if address.contains("a:") { ("a", a) } else { ("b", b) };
        let earlier = dialled.lock().iter().filter(|dial: &&String| dial.starts_with(name)).count();
        dialled.lock().push(format!("{name} {}", now()));
        let Dial { lookup, login, error } = script.get(earlier).or(script.last()).unwrap().clone();
        if lookup > 0 {
            dns.0.lock().push(Instant::now()..Instant::now() + Duration::from_millis(lookup));
        }
        sleep(Duration::from_millis(lookup + login)).await;
        error.map_or(Ok(name), |kind| Err(Error::new(kind, "")))
    };
    let result = match client.connect_with(&dns, |host| dial(host.address.to_string())).await {
        Ok(name) => format!("connected to {name}"),
        Err(error) => format!("{:?}", error.kind()),
    };
    format!("{}: {result} at {}", dialled.lock().join(", "), now())
}

#[tokio::test(start_paused = true)]
async fn each_host_is_dialled_once_while_lookups_are_fast() {
    assert_eq!(timeline(&[ACCEPTS], &[ACCEPTS]).await, "a 0: connected to a at 0");
    assert_eq!(timeline(&[REFUSES], &[ACCEPTS]).await, "a 0, b 0: connected to b at 0");
    assert_eq!(timeline(&[FROZEN], &[ACCEPTS]).await, "a 0, b 500: connected to b at 500");
    assert_eq!(timeline(&[FROZEN], &[REFUSES, ACCEPTS]).await, "a 0, b 500: Unavailable at 5000");
}

#[tokio::test(start_paused = true)]
async fn a_lookup_does_not_add_to_the_wait_for_a_frozen_host() {
    let timeline = timeline(&[slow(FROZEN)], &[REFUSES, ACCEPTS].map(slow)).await;
    assert_eq!(timeline, "a 0, b 500, b 2500: connected to b at 3500");
}

#[tokio::test(start_paused = true)]
async fn a_frozen_redial_does_not_hide_a_recovered_host() {
    let timeline = timeline(&[FROZEN, ACCEPTS].map(slow), &[REFUSES, REFUSES, FROZEN].map(slow)).await;
    assert_eq!(timeline, "a 0, b 500, b 2500, b 4500, a 6000: connected to a at 7000");
}

#[tokio::test(start_paused = true)]
async fn a_redial_outlasts_the_dial_of_a_frozen_host() {
    let slower = |dial| Dial { lookup: 5_000, ..dial };
    let timeline = timeline(&[slower(FROZEN)], &[REFUSES, ACCEPTS].map(slower)).await;
    assert_eq!(timeline, "a 0, b 500, b 6500, a 10000: connected to b at 11500");
}

#[tokio::test(start_paused = true)]
async fn a_redial_of_a_silent_name_does_not_hide_a_recovered_host() {
    let timeline = timeline(&[slow(REFUSES), SILENT_NAME], &[FROZEN, REFUSES, ACCEPTS]).await;
    assert_eq!(timeline, "a 0, b 500, a 2000, b 5500, b 6500: connected to b at 6500");
}

/// Returns the result of an attempt whose second round ends at 12 s, while `redial` has been pending since 9.5 s.
async fn with_last_redial(redial: Dial) -> String {
    let timeline = timeline(&[slow(FROZEN)], &[slow(REFUSES), slow(FROZEN), redial]).await;
    timeline.strip_prefix("a 0, b 500, b 2500, a 6000, b 9500: ").unwrap_or(&timeline).to_owned()
}

#[tokio::test(start_paused = true)]
async fn a_last_redial_that_hangs_does_not_hold_up_the_next_attempt() {
    assert_eq!(with_last_redial(slow(FROZEN)).await, "Unavailable at 12500");
    assert_eq!(with_last_redial(SILENT_NAME).await, "Unavailable at 14500");
}

#[tokio::test(start_paused = true)]
async fn an_attempt_waits_for_the_lookup_of_its_last_redial() {
    assert_eq!(with_last_redial(Dial { lookup: 3_900, ..ACCEPTS }).await, "connected to b at 13400");
}

#[tokio::test(start_paused = true)]
async fn the_last_redial_has_time_for_a_prompt_login() {
    assert_eq!(with_last_redial(Dial { lookup: 3_900, login: 490, ..ACCEPTS }).await, "connected to b at 13890");
    assert_eq!(with_last_redial(Dial { lookup: 3_900, login: 1_000, ..ACCEPTS }).await, "Unavailable at 14000");
}

#[tokio::test(start_paused = true)]
async fn neither_a_silent_name_nor_a_dead_host_hides_a_wrong_password() {
    assert_eq!(timeline(&[SILENT_NAME], &[WRONG_PASSWORD]).await, "a 0, b 500: Unauthenticated at 5000");
    assert_eq!(timeline(&[WRONG_PASSWORD], &[slow(FROZEN)]).await, "a 0, b 0: Unauthenticated at 6000");
}

//! Random faults.

use std::time::Duration;

use kvdb_core::random;
use tokio::time::{Instant, sleep};

use crate::Sim;

/// A kind of fault for [`Sim::random_faults`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Fault {
    /// [`Sim::cut`], for up to a minute.
    Cut,
    /// [`Sim::delay`] by up to 16 s, for up to a minute.
    Delay,
    /// [`Sim::lose_next_reply`].
    LostReply,
    /// [`Sim::outage`], for up to a minute.
    Outage,
    /// [`Sim::compact`].
    Compaction,
    /// [`Sim::crash`]. The test starts the client again, if it wants to.
    Crash,
    /// [`Sim::end_leases`]. Except on Consul, two holders of a lock can then overlap.
    EndedLeases,
    /// [`Sim::lose_writes`], of up to 16 writes. Two holders of a lock can then overlap.
    LostWrites,
}

impl Fault {
    /// The faults that lose no data and no process.
    pub const USUAL: &[Self] = &[Self::Cut, Self::Delay, Self::LostReply, Self::Outage, Self::Compaction];
}

impl Sim {
    /// Causes faults of these kinds for `duration`, one every two seconds on average; they can overlap. The seed chooses each
    /// kind, client and time. At the end the store is up and every link is healed.
    pub async fn random_faults(&self, kinds: &[Fault], duration: Duration) {
        let end = Instant::now() + duration;
        // When each lasting fault ends, and its client; `None` is the store.
        let mut repairs: Vec<(Instant, Option<String>)> = Vec::new();
        let mut next = Instant::now() + up_to(PAUSE);
        loop {
            let wake = repairs.iter().map(|(due, _)| *due).fold(next.min(end), Instant::min);
            sleep(wake.saturating_duration_since(Instant::now())).await;
            let now = Instant::now();
            if now >= end {
                self.living().iter().for_each(|client| self.heal(client));
                return self.recover();
            }
            for (_, client) in repairs.extract_if(.., |(due, _)| *due <= now) {
                client.map_or_else(|| self.recover(), |client| self.heal(&client));
            }
            if now >= next {
                next = now + up_to(PAUSE);
                repairs.extend(self.cause_one(kinds).map(|client| (now + up_to(LONGEST), client)));
            }
        }
    }

    /// Returns what has to be repaired, if the fault lasts: a client's link, or the store.
    fn cause_one(&self, kinds: &[Fault]) -> Option<Option<String>> {
        let (kind, client) = (one_of(kinds)?, one_of(&self.living())?);
        match kind {
            Fault::Cut => self.cut(&client),
            Fault::Delay => self.delay(&client, up_to(Duration::from_secs(16))),
            Fault::LostReply => self.lose_next_reply(&client),
            Fault::Outage => self.outage(),
            Fault::Compaction => self.compact(),
            Fault::Crash => self.crash(&client),
            Fault::EndedLeases => self.end_leases(&client),
            Fault::LostWrites => drop(self.lose_writes(random::within(1..=16))),
        }
        matches!(kind, Fault::Cut | Fault::Delay | Fault::Outage).then(|| (kind != Fault::Outage).then_some(client))
    }
}

/// The longest time between two faults.
const PAUSE: Duration = Duration::from_secs(8);

/// The longest cut, delay or outage: longer than the default TTL of a lock with its slack.
const LONGEST: Duration = Duration::from_secs(60);

/// Returns a random time. Short times are more likely, so that the store works between the faults.
fn up_to(most: Duration) -> Duration {
    Duration::from_millis(1) + most.mul_f64(random::within(0.0..1.0_f64).powi(3))
}

fn one_of<T: Clone>(choices: &[T]) -> Option<T> {
    choices.get(random::within(0..choices.len().max(1))).cloned()
}

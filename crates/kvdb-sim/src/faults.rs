//! Random faults.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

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
    /// [`Sim::lose_writes`], of up to 16 writes. Except on PostgreSQL and Redis, two holders of a lock can then overlap.
    LostWrites,
    /// [`Sim::hold_writes`], for up to a minute. A write of the client can then arrive after its lock has passed on.
    LateWrite,
}

impl Fault {
    /// The faults that lose no data, crash no process and end no lease early. They rarely delay a write until after a
    /// lock has changed hands.
    pub const USUAL: &[Self] = &[Self::Cut, Self::Delay, Self::LostReply, Self::Outage, Self::Compaction];
}

/// The longest time between two faults that can overlap.
const MAX_OVERLAPPING_GAP: Duration = Duration::from_secs(8);

/// The longest gap between consecutive faults when they don't overlap.
const MAX_QUIET_PERIOD: Duration = Duration::from_secs(20);

/// The longest fault: longer than the failover of a lock with the default TTL, on every store.
const LONGEST_FAULT: Duration = Duration::from_mins(1);

/// An ongoing fault and the client that it affects.
struct Lasting {
    kind: Fault,
    client: String,
}

impl Sim {
    /// Injects the faults that matter to an app, one at a time with quiet periods in between, for `duration`.
    ///
    /// The faults come from [`Profile::faults`](crate::Profile::faults). They include a write that arrives after its
    /// lock has changed hands, a lost reply, and a lease that ends early. No client crashes, and no acknowledged write
    /// is lost. Expect about 12 faults in five minutes. On return, the store is up, every link is healed, and held
    /// writes have arrived.
    ///
    /// The faults depend only on the seed and on the names of the clients, not on what the clients do.
    pub async fn failover_faults(&self, duration: Duration) {
        let faults = async {
            loop {
                sleep(MAX_QUIET_PERIOD.mul_f64(self.dice.within(0.05..1.0))).await;
                if let Some(fault) = self.cause_one(self.profile.faults()) {
                    sleep(if fault.kind == Fault::LateWrite { LONGEST_FAULT } else { self.up_to(LONGEST_FAULT) }).await;
                    self.repair(&fault);
                }
            }
        };
        let _: Result<(), _> = timeout(duration, faults).await;
        self.repair_all();
        sleep(Duration::from_millis(5)).await;
    }

    /// Causes faults of these kinds for `duration`, one every two seconds on average; they can overlap. At the end the store is
    /// up and every link is healed.
    ///
    /// The faults depend only on the seed and on the names of the clients, not on what the clients do.
    pub async fn random_faults(&self, kinds: &[Fault], duration: Duration) {
        let end = Instant::now() + duration;
        // Each lasting fault, and when it ends.
        let mut repairs: Vec<(Instant, Lasting)> = Vec::new();
        let mut next = Instant::now() + self.up_to(MAX_OVERLAPPING_GAP);
        loop {
            let wake = repairs.iter().map(|(due, _)| *due).fold(next.min(end), Instant::min);
            sleep(wake.saturating_duration_since(Instant::now())).await;
            let now = Instant::now();
            if now >= end {
                return self.repair_all();
            }
            for (_, fault) in repairs.extract_if(.., |(due, _)| *due <= now) {
                self.repair(&fault);
            }
            if now >= next {
                next = now + self.up_to(MAX_OVERLAPPING_GAP);
                repairs.extend(self.cause_one(kinds).map(|fault| (now + self.up_to(LONGEST_FAULT), fault)));
            }
        }
    }

    /// Injects a random fault, and returns it if it needs to be repaired later. Crashed clients can be chosen too, so
    /// the time at which a client restarts doesn't affect later faults.
    fn cause_one(&self, kinds: &[Fault]) -> Option<Lasting> {
        let kind = self.one_of(kinds)?;
        let client = self.one_of(&self.exposed())?;
        match kind {
            Fault::Cut => self.cut(&client),
            Fault::Delay => self.delay(&client, self.up_to(Duration::from_secs(16))),
            Fault::LostReply => self.lose_next_reply(&client),
            Fault::Outage => self.outage(),
            Fault::Compaction => self.compact(),
            Fault::Crash => self.crash(&client),
            Fault::EndedLeases => self.end_leases(&client),
            Fault::LostWrites => drop(self.lose_writes(self.dice.within(1..=16))),
            Fault::LateWrite => self.hold_writes(&client),
        }
        matches!(kind, Fault::Cut | Fault::Delay | Fault::Outage | Fault::LateWrite).then_some(Lasting { kind, client })
    }

    fn repair(&self, fault: &Lasting) {
        if fault.kind == Fault::Outage { self.recover() } else { self.heal(&fault.client) }
    }

    fn repair_all(&self) {
        self.exposed().iter().for_each(|client| self.heal(client));
        self.recover();
    }

    /// Returns a random time in whole milliseconds. Short times are more likely, so that the store works between the faults.
    fn up_to(&self, most: Duration) -> Duration {
        let time = most.mul_f64(self.dice.within(0.0..1.0_f64).powi(3));
        Duration::new(time.as_secs(), 0) + Duration::from_millis(u64::from(time.subsec_millis()) + 1)
    }

    fn one_of<T: Clone>(&self, choices: &[T]) -> Option<T> {
        choices.get(self.dice.within(0..choices.len().max(1))).cloned()
    }
}

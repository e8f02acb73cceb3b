//! Generates the calls that both scripts receive: random calls on a few keys and leases, and fixed calls at the size
//! limits.

use std::ops::{Bound, Range};

use kvdb_core::{Comparison, KeyRange, LeaseChange, NativeCompare, NativeOp, NativeSubject, Revision, Scan};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt as _, SeedableRng as _};

use super::released::{decimal, lease_id, list_words};
use super::*;

const KEYS: [&[u8]; 10] = [b"a", b"a/1", b"a/2", b"a/3", b"b", b"b\0", b"c", b"d", b"\xc3\xa9", b"\xff"];
const VALUES: [&[u8]; 6] = [b"", b"0", b"1", b"10", b"\0\xff\r\n", &[b'v'; 300]];
const SECOND: u64 = 1_000_000;

#[derive(Debug)]
pub(super) enum Call {
    /// Sets the server's clock, in microseconds.
    Clock(u64),
    /// Begins an epoch and its recovery delay, as after a restart.
    NewEpoch,
    Txn(NativeTxn),
    /// A command with its arguments, which are the same for both scripts.
    Command(Vec<Vec<u8>>),
}

fn lease(number: i64) -> LeaseId {
    LeaseId::Number(2 * number)
}

fn grant(lease: &LeaseId, milliseconds: u64) -> Call {
    Call::Command(vec!["grant".into(), lease_id(Some(lease)), decimal(milliseconds)])
}

fn on_lease(command: &str, lease: &LeaseId) -> Call {
    Call::Command(vec![command.into(), lease_id(Some(lease))])
}

fn unconditional(then: Vec<NativeOp>) -> NativeTxn {
    NativeTxn { then, ..NativeTxn::default() }
}

pub(super) struct Generator {
    random: Xoshiro256PlusPlus,
    clock: u64,
    /// The revisions that the store has had, for conditions that can hold.
    revisions: Vec<u64>,
}

impl Generator {
    pub(super) fn new(seed: u64) -> Self {
        Self { random: Xoshiro256PlusPlus::seed_from_u64(seed), clock: START * SECOND, revisions: vec![0] }
    }

    /// Returns the next call for a store that has this revision.
    pub(super) fn call(&mut self, revision: u64) -> Call {
        self.revisions.push(revision);
        self.revisions.dedup();
        match self.random.random_range(0..100) {
            0..10 => self.move_clock(0..SECOND),
            10 => self.move_clock(SECOND..20 * SECOND),
            11 => {
                self.clock -= self.random.random_range(0..10 * SECOND);
                Call::Clock(self.clock)
            }
            12 => Call::NewEpoch,
            13..25 => grant(&self.lease(), self.pick(&[1, 500, 3000, 60_000])),
            25..32 => on_lease(self.pick(&["keep_alive", "keep_alive", "lease_info", "revoke"]), &self.lease()),
            32 => Call::Command(vec!["tick".into()]),
            33 => Call::Command(vec!["log".into(), decimal(self.revision().get()), decimal(5)]),
            34..37 => Call::Command(list_words("page", &self.range(), &self.scan(), self.pick(&[1, 10, 1000]))),
            37..42 => Call::Txn(unconditional(vec![NativeOp::Get { key: self.key() }])),
            42..57 => Call::Txn(unconditional(vec![self.put()])),
            _ => Call::Txn(self.txn(2)),
        }
    }

    fn move_clock(&mut self, step: Range<u64>) -> Call {
        self.clock += self.random.random_range(step);
        Call::Clock(self.clock)
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.random_range(0..choices.len())]
    }

    fn maybe<T>(&mut self, make: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.random.random_bool(0.5).then(|| make(self))
    }

    fn up_to<T>(&mut self, most: usize, mut make: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.random.random_range(0..=most)).map(|_| make(self)).collect()
    }

    fn key(&mut self) -> Key {
        Key::new(self.pick(&KEYS))
    }

    fn value(&mut self) -> Bytes {
        self.pick(&VALUES).into()
    }

    fn lease(&mut self) -> LeaseId {
        lease(self.random.random_range(1..=3))
    }

    /// Returns zero or a recent revision.
    fn revision(&mut self) -> Revision {
        let back = self.maybe(|this| this.random.random_range(0..6));
        Revision::new(back.and_then(|back| self.revisions.iter().rev().nth(back).copied()).unwrap_or(0))
    }

    fn range(&mut self) -> KeyRange {
        let mut bound = || match self.random.random_range(0..5) {
            0 => Bound::Unbounded,
            1 | 2 => Bound::Included(self.key()),
            _ => Bound::Excluded(self.key()),
        };
        KeyRange { start: bound(), end: bound() }
    }

    fn scan(&mut self) -> Scan {
        let mut scan = Scan::default();
        scan.keys_only = self.random.random_bool(0.3);
        scan.count_only = self.random.random_bool(0.1);
        scan.total = self.random.random_bool(0.3);
        scan.reverse = self.random.random_bool(0.3);
        scan.limit = self.maybe(|this| this.random.random_range(0..4));
        scan.newest = self.maybe(|this| (this.random.random_range(1..3), this.revision()));
        scan
    }

    fn compare(&mut self) -> NativeCompare {
        let range = if self.random.random_bool(0.8) { KeyRange::single(self.key()) } else { self.range() };
        let comparison = self.pick(&[Comparison::Equal, Comparison::NotEqual, Comparison::Less, Comparison::Greater]);
        let subject = match self.random.random_range(0..5) {
            0 => NativeSubject::Created(self.revision()),
            1 => NativeSubject::Modified(self.revision()),
            2 => NativeSubject::Version(self.random.random_range(0..3)),
            3 => NativeSubject::Lease(self.maybe(Self::lease)),
            _ => NativeSubject::Value(self.value()),
        };
        NativeCompare { range, comparison, subject }
    }

    fn put(&mut self) -> NativeOp {
        let previous = self.random.random();
        NativeOp::Write(Op::Put { key: self.key(), value: self.value(), lease: self.maybe(Self::lease), previous })
    }

    /// Returns a transaction with up to `depth` levels of nested ones.
    fn txn(&mut self, depth: u32) -> NativeTxn {
        let compares = self.up_to(2, Self::compare);
        let then = self.up_to(4, |this| this.op(depth));
        let otherwise = if compares.is_empty() { Vec::new() } else { self.up_to(3, |this| this.op(depth)) };
        NativeTxn { compares, then, otherwise }
    }

    fn op(&mut self, depth: u32) -> NativeOp {
        match self.random.random_range(0..20) {
            0..4 if depth > 0 => NativeOp::Txn(self.txn(depth - 1)),
            0..10 => self.put(),
            10 | 11 => NativeOp::PutKeeping {
                key: self.key(),
                value: self.maybe(Self::value),
                lease: self.maybe(|this| this.maybe(Self::lease)).map_or(LeaseChange::Keep, LeaseChange::Set),
                previous: self.random.random(),
            },
            12 | 13 => NativeOp::Write(Op::Delete { key: self.key(), previous: self.random.random() }),
            14 => NativeOp::Write(Op::DeleteRange { range: self.range() }),
            15 | 16 => NativeOp::Get { key: self.key() },
            _ => NativeOp::List { range: self.range(), scan: self.scan() },
        }
    }
}

/// Returns calls that reach each size limit of the script, and calls that exceed it by one key or one byte.
pub(super) fn at_the_limits() -> Vec<Call> {
    const LARGEST_VALUE: usize = 512 << 10;
    let key = |directory: &str, number: usize| Key::from(format!("{directory}/{number:04}"));
    let put = |key, length, lease| {
        NativeOp::Write(Op::Put { key, value: vec![b'v'; length].into(), lease: Some(lease), previous: false })
    };
    let txn = |ops| Call::Txn(unconditional(ops));
    let small = |numbers: Range<usize>| txn(numbers.map(|number| put(key("small", number), 1, lease(1))).collect());
    let large = |number, length| txn(vec![put(key("large", number), length, lease(2))]);
    let list = |prefix: &[u8]| NativeOp::List { range: KeyRange::prefix(prefix), scan: Scan::default() };
    let clear = |prefix: &[u8]| NativeOp::Write(Op::DeleteRange { range: KeyRange::prefix(prefix) });
    let mut calls = vec![grant(&lease(1), 60_000), grant(&lease(2), 60_000), grant(&lease(3), 1000)];

    // A lease has up to 2,000 keys, and the ranges of a call have as many.
    calls.extend([small(0..500), small(500..1000), small(1000..1500), small(1500..2000), small(2000..2001)]);
    calls.push(txn(vec![list(b"small/")]));
    calls.push(txn(vec![put(key("small", 2000), 1, lease(3)), list(b"small/")]));
    calls.push(txn(vec![clear(b"small/0"), clear(b"small/1000")]));
    calls.push(txn(vec![clear(b"small/0")]));
    calls.push(on_lease("revoke", &lease(1)));

    // A lease has up to 2 MiB of keys and values, and a call reads as many.
    let quarter = LARGEST_VALUE - key("large", 0).len();
    calls.extend([large(0, quarter), large(1, quarter), large(2, quarter), large(3, quarter + 1), large(3, quarter)]);
    calls.push(txn(vec![list(b"large/")]));
    calls.push(txn(vec![put(key("other", 0), 1, lease(3))]));
    calls.push(txn(vec![clear(b"large/"), list(b"other/")]));
    calls.push(txn(vec![clear(b"large/")]));

    // One call ends up to 100 leases.
    calls.extend((4..110).map(|number| grant(&lease(number), 1000)));
    calls.extend([Call::Clock((START + 10) * SECOND), txn(vec![list(b"")])]);
    calls
}

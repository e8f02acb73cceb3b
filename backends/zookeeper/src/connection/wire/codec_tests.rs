//! Seeded property tests of the codec, and a fuzzer for everything that reads a server's bytes.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt as _;
use kvdb_core::Secret;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::codec::{Frame, Incoming, Reader, Writer};
use super::digest_md5::Response;
use super::link::Greeting;
use super::requests::{self, Found, Multi, op};
use super::watches::Event;
use crate::error::Cause;
use crate::znode::{Acl, Stat};

fn bytes(random: &mut StdRng) -> Vec<u8> {
    (0..random.random_range(0..40)).map(|_| random.random()).collect()
}

fn text(random: &mut StdRng) -> String {
    (0..random.random_range(0..8)).map(|_| random.random::<char>()).collect()
}

fn write_stat(out: &mut Writer<'_>, random: &mut StdRng) -> Stat {
    let stat = Stat {
        czxid: random.random(),
        mzxid: random.random(),
        pzxid: random.random(),
        version: random.random(),
        cversion: random.random(),
        aversion: random.random(),
        ephemeral_owner: random.random(),
        data_length: random.random(),
        num_children: random.random(),
    };
    out.long(stat.czxid).long(stat.mzxid).long(random.random()).long(random.random());
    out.int(stat.version).int(stat.cversion).int(stat.aversion).long(stat.ephemeral_owner);
    out.int(stat.data_length).int(stat.num_children).long(stat.pzxid);
    stat
}

/// Returns a reply with the zxid 7, including its length, and what `write` has returned.
fn reply<T>(write: impl FnOnce(&mut Writer<'_>) -> T) -> (Vec<u8>, T) {
    let mut frame = Vec::new();
    let mut expected = None;
    Writer::frame(&mut frame, |out| expected = Some(write(out.int(1).long(7).int(0))));
    (frame, expected.unwrap())
}

fn multi_read_reply(random: &mut StdRng) -> (Vec<u8>, Vec<Found>) {
    reply(|out| {
        let mut found = Vec::new();
        for _ in 0..random.random_range(0..6) {
            let op = [op::GET_DATA, op::GET_CHILDREN, op::ERROR][random.random_range(0..3)];
            out.int(op).flag(false).int(0);
            found.push(match op {
                op::GET_DATA => {
                    let value = bytes(random);
                    Found::Data(value.clone().into(), write_stat(out.buffer(&value), random))
                }
                op::GET_CHILDREN => {
                    let names = vec![text(random), text(random)];
                    out.int(2).string(&names[0]).string(&names[1]);
                    Found::Children(names)
                }
                _ => {
                    out.int(-101);
                    Found::Failed(Cause::NoNode)
                }
            });
        }
        out.int(-1).flag(true).int(-1);
        found
    })
}

fn multi_reply(random: &mut StdRng) -> (Vec<u8>, Multi) {
    reply(|out| {
        let steps: usize = random.random_range(1..6);
        let failed = random.random_bool(0.3).then(|| random.random_range(0..steps));
        let mut stats = Vec::new();
        for step in 0..steps {
            if let Some(failed) = failed {
                let code = [0, -103, -2][usize::from(step >= failed) + usize::from(step > failed)];
                out.int(op::ERROR).flag(false).int(code).int(code);
                continue;
            }
            let op = [op::CREATE, op::CREATE_2, op::SET_DATA, op::DELETE, op::CHECK][random.random_range(0..5)];
            out.int(op).flag(false).int(0);
            if op == op::CREATE || op == op::CREATE_2 {
                out.string(&text(random));
            }
            let stat = (op == op::CREATE_2 || op == op::SET_DATA).then(|| write_stat(out, random));
            stats.push(stat.filter(|_| op == op::SET_DATA));
        }
        out.int(-1).flag(true).int(-1);
        failed.map_or(Multi::Applied { zxid: 7, stats }, |index| Multi::Refused { index, cause: Cause::BadVersion })
    })
}

fn parse(frame: &[u8]) -> Result<Frame, Cause> {
    Frame::parse(&Bytes::copy_from_slice(&frame[4..]))
}

#[test]
fn what_is_written_is_read_back() {
    for seed in 0..500 {
        let random = &mut StdRng::seed_from_u64(seed);
        let number = random.random();
        let value = bytes(random);
        let acl: Vec<Acl> = (0..seed % 4)
            .map(|_| Acl { permissions: random.random(), scheme: text(random), id: text(random) })
            .collect();
        let (frame, ()) = reply(|out| _ = out.long(number).buffer(&value).acl(&acl).flag(true));
        let frame = parse(&frame).unwrap();
        let mut body = frame.body().unwrap();
        assert_eq!(
            (body.long(), body.buffer(), body.acl(), body.flag()),
            (Ok(number), Ok(&value[..]), Ok(acl), Ok(true))
        );
        assert_eq!(body.flag(), Err(Cause::Malformed), "seed {seed}");
    }
}

#[test]
fn the_results_of_a_multi_are_read_whole_or_not_at_all() {
    for seed in 0..300 {
        let random = &mut StdRng::seed_from_u64(seed);
        let (frame, expected) = multi_read_reply(random);
        assert_eq!(requests::multi_read(&parse(&frame).unwrap()), Ok(expected), "seed {seed}");
        for end in 4..frame.len() {
            assert_eq!(
                parse(&frame[..end]).and_then(|cut| requests::multi_read(&cut)),
                Err(Cause::Malformed),
                "seed {seed}"
            );
        }
        let (frame, expected) = multi_reply(random);
        assert_eq!(requests::multi(&parse(&frame).unwrap()), Ok(expected), "seed {seed}");
        for end in 4..frame.len() {
            let cut = parse(&frame[..end]).and_then(|cut| requests::multi(&cut));
            assert!(!matches!(cut, Ok(Multi::Applied { .. })), "seed {seed}");
        }
    }
}

#[test]
fn frames_are_found_however_the_bytes_arrive() {
    for seed in 0..200 {
        let random = &mut StdRng::seed_from_u64(seed);
        let sent: Vec<Vec<u8>> = (0..5).map(|_| multi_read_reply(random).0).collect();
        let mut incoming = Incoming::default();
        let mut received = Vec::new();
        for mut chunk in sent.concat().chunks(random.random_range(1..200)) {
            incoming.fill(&mut chunk).now_or_never().unwrap().unwrap();
            received.extend(std::iter::from_fn(|| incoming.pop().unwrap()));
        }
        assert_eq!(received, Vec::from_iter(sent.iter().map(|frame| &frame[4..])), "seed {seed}");
    }
}

#[test]
fn a_false_length_is_an_error_and_null_is_empty() {
    for length in [i32::MAX, i32::MIN, -2, 5] {
        let bytes = [length.to_be_bytes(), [0; 4]].concat();
        assert_eq!(Reader(&bytes).buffer(), Err(Cause::Malformed));
        assert_eq!(Reader(&bytes).list(Reader::string), Err(Cause::Malformed));
    }
    assert_eq!(Reader(&[0xff; 4]).buffer(), Ok(&[][..]));
    let mut incoming = Incoming::default();
    incoming.fill(&mut &b"HTTP/1.1 502"[..]).now_or_never().unwrap().unwrap();
    assert_eq!(incoming.pop(), Err(Cause::Malformed));
}

/// Damages a valid reply, and gives it to every parser. None may panic, or return more than it was given.
fn fuzz(seed: u64) {
    let random = &mut StdRng::seed_from_u64(seed);
    let mut input = if random.random() { multi_read_reply(random).0 } else { multi_reply(random).0 };
    for _ in 0..random.random_range(1..5) {
        let start = random.random_range(0..=input.len());
        let end = input.len().min(start + random.random_range(0..6));
        let number = [0, 1, 2, 3, 4, 8, -1, i32::MAX, i32::MIN][random.random_range(0..9)];
        input.splice(start..end, if random.random() { number.to_be_bytes().to_vec() } else { bytes(random) });
    }
    let _ = Greeting::parse(&input);
    let _ = Response::to(&input, "name", &Secret::new("password"));
    let mut incoming = Incoming::default();
    let _ = incoming.fill(&mut &input[..]).now_or_never();
    while let Ok(Some(frame)) = incoming.pop() {
        assert!(frame.len() < input.len(), "seed {seed}");
    }
    let Ok(frame) = Frame::parse(&Bytes::copy_from_slice(input.get(4..).unwrap_or_default())) else { return };
    let _ = Event::parse(&frame);
    let _ = requests::multi(&frame);
    let items = [
        requests::multi_read(&frame).map(|found| found.len()),
        requests::names(&frame).map(|names| names.len()),
        frame.body().and_then(|mut body| body.acl()).map(|acl| acl.len()),
        frame.body().and_then(|mut body| requests::data(&mut body)).map(|(value, _)| value.len()),
    ];
    assert!(items.into_iter().flatten().all(|count| count < input.len()), "seed {seed}");
}

#[test]
fn damaged_replies_do_no_harm() {
    (0..20_000).for_each(fuzz);
}

#[test]
#[ignore = "run: manual"]
fn damaged_replies_do_no_harm_for_ten_minutes() {
    let began = Instant::now();
    let seeds = u64::from(rand::random::<u32>()) << 32..;
    seeds.take_while(|_| began.elapsed() < Duration::from_mins(10)).for_each(fuzz);
}

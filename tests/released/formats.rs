//! Tests that the current code writes the same data as the release with the same format number.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;

use kvdb_core::{Backend as _, Batch, Op};
use kvdb_redb::{RedbBackend, RedbConfig, SystemClock};
use libtest_mimic::Trial;
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, TableHandle};

use crate::fixture::{self, Store, bytes};
use crate::test;

/// The directory of fixtures for each number of a format. A new number gets a new directory.
const FILES: &[(u128, &str)] = &[(1, "0.1.0-439cbd7")];
const DUMPS: &[(u128, &str)] = &[(1, "0.1.0-439cbd7"), (2, "dump-2"), (3, "dump-3")];

const CHANGED: &str = "the format has changed: raise its number, add fixtures for it, and keep reading the old one";

/// The length of the journal in format 1.
pub(crate) const JOURNAL: usize = 1 << 20;

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("the format of dumps changes only with its number [redb]", dump),
        test("the format of tables changes only with its number [redb]", tables),
        test("the format of the journal changes only with its number [redb]", journal),
    ]
}

fn release(releases: &[(u128, &'static str)], format: u128) -> &'static str {
    releases.iter().find(|(number, _)| *number == format).unwrap_or_else(|| panic!("add fixtures of format {format}")).1
}

fn dump() {
    // A time of expiry varies by the milliseconds that the store takes to answer.
    let text = |dump: Vec<u8>| {
        let dump = String::from_utf8(dump).unwrap();
        let parts = dump.trim_end().split(r#""expires_at":"#).map(|part| part.trim_start_matches(char::is_numeric));
        Vec::from_iter(parts).join(r#""expires_at":0"#)
    };
    let written = text(Store::in_file(&bytes("0.1.0-439cbd7/closed.redb")).run(&["snapshot"]));
    let format = serde_json::from_str::<serde_json::Value>(&written).unwrap()["version"].as_u64().unwrap();
    assert_eq!(written, text(bytes(&format!("{}/dump.json", release(DUMPS, format.into())))), "{CHANGED}");
}

/// The content of a file, without what is random or depends on the time.
#[derive(Debug, PartialEq)]
struct Tables {
    names: Vec<String>,
    meta: BTreeMap<String, u128>,
    log: Vec<((u64, u32), Vec<u8>)>,
    ttls: Vec<u64>,
}

impl Tables {
    fn of(store: &Store) -> Self {
        let database = Database::open(store.file()).unwrap();
        let read = database.begin_read().unwrap();
        let names = read.list_tables().unwrap().map(|table| table.name().to_owned()).collect();
        let mut tables = Self { names, meta: BTreeMap::new(), log: Vec::new(), ttls: Vec::new() };
        let meta = read.open_table(TableDefinition::<&str, u128>::new("meta")).expect(CHANGED);
        for (name, number) in meta.iter().unwrap().map(Result::unwrap) {
            let varies = ["store", "epoch"].contains(&name.value());
            tables.meta.insert(name.value().to_owned(), if varies { 0 } else { number.value() });
        }
        let log = read.open_table(TableDefinition::<(u64, u32), &[u8]>::new("log")).expect(CHANGED);
        tables.log.extend(log.iter().unwrap().map(Result::unwrap).map(|(at, row)| (at.value(), row.value().to_vec())));
        let leases = read.open_table(TableDefinition::<i64, (u64, u64)>::new("leases")).expect(CHANGED);
        tables.ttls.extend(leases.iter().unwrap().map(|lease| lease.unwrap().1.value().0));
        for (_, row) in &mut tables.log {
            let lease = row.get_mut(17..25).expect(CHANGED);
            let id = i64::from_le_bytes(*lease.first_chunk().unwrap());
            if id != 0 {
                lease.copy_from_slice(if leases.get(id).unwrap().is_some() { b"granted " } else { b"expired " });
            }
        }
        tables
    }
}

fn tables() {
    let store = Store::in_file(&[]);
    for line in fs::read_to_string(fixture::path("format.commands")).unwrap().lines() {
        store.run(&line.split(' ').collect::<Vec<_>>());
    }
    let written = Tables::of(&store);
    let released = bytes(&format!("{}/format.redb", release(FILES, written.meta["format"])));
    assert_eq!(written, Tables::of(&Store::in_file(&released)), "{CHANGED}");
}

fn journal() {
    let store = Store::in_file(&[]);
    let image = kvdb_tests::runtime().block_on(async {
        let file = fs::File::options().read(true).write(true).open(store.file()).unwrap();
        // A storage gets a journal on every file system.
        let storage = redb::backends::FileBackend::new(file);
        let kv =
            RedbBackend::open_with(storage, RedbConfig::default(), Arc::new(SystemClock::default())).await.unwrap();
        for round in 0..60 {
            let put = Op::Put { key: "a".into(), value: round.to_string().into(), lease: None, previous: false };
            kv.commit(&Batch { guards: Vec::new(), ops: vec![put] }).await.unwrap();
        }
        let image = fs::read(store.file()).unwrap();
        kv.close().await.unwrap();
        image
    });
    assert_journal(&bytes(&format!("{}/killed.redb", release(FILES, Tables::of(&store).meta["format"]))));
    assert_journal(&image);
}

/// Reads a journal of format 1 without the store's code. Its records must lead to the pages that the file has.
fn assert_journal(file: &[u8]) {
    let number = |at: usize| usize::try_from(u64::from_le_bytes(*file[at..].first_chunk().unwrap())).unwrap();
    let (header, begin, epoch) = (&file[2048..3072], number(2056), &file[2064..2072]);
    let checksum = |data: &[u8]| crc32fast::hash(&[epoch, data].concat()) as usize;
    assert!(header.starts_with(b"kvdb-log") && header[32..] == [0; 992] && *header == file[3072..4096], "{CHANGED}");
    assert_eq!((begin + JOURNAL, number(2072)), (file.len(), checksum(&header[8..16])), "{CHANGED}");
    let (mut replayed, mut at) = (file.to_vec(), begin);
    while file[at..].starts_with(epoch) {
        let end = at + 24 + number(at + 8);
        assert_eq!(number(at + 16), checksum(&file[at + 24..end]), "{CHANGED}");
        at += 24;
        while at < end {
            let (page, used) = (&mut replayed[number(at)..][..number(at + 8)], number(at + 16));
            page.fill(0);
            page[..used].copy_from_slice(&file[at + 24..][..used]);
            at += 24 + used;
        }
        at = end.next_multiple_of(4096);
    }
    assert!(at > begin && replayed == file, "{CHANGED}");
}

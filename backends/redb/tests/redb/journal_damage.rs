//! Tests a damaged journal. No acknowledged write may disappear silently, and a record that a power cut tore must not keep
//! the file from opening.

use std::ops::Range;

use kvdb_core::{Backend as _, ErrorKind, KeyRange, Scan};
use kvdb_redb::RedbBackend;
use kvdb_test_helpers::checks::{names, put, write};

use crate::config;
use crate::disk_faults::Disk;

const JOURNAL: usize = 1 << 20;
const BLOCK: usize = 4096;
const SECTOR: usize = 512;
/// A record starts with its epoch, length and checksum.
const HEAD: usize = 24;

/// The file of an owner that was killed after `keys` acknowledged writes.
struct Killed {
    keys: usize,
    file: Vec<u8>,
    /// The file before the last write.
    before: Vec<u8>,
    /// Where each record is in the file, without its padding.
    records: Vec<Range<usize>>,
}

impl Killed {
    /// Writes until the journal has this many records.
    async fn with_records(count: usize) -> Self {
        let disk = Disk::default();
        let store = disk.open().await.unwrap();
        for keys in 1..100 {
            let before = disk.image();
            write(&store, vec![put(&format!("k{keys:02}"), "v")]).await;
            let file = disk.image();
            let records = records(&file);
            if records.len() == count {
                store.close().await.unwrap();
                return Self { keys, file, before, records };
            }
        }
        panic!("the file has no journal");
    }

    fn last(&self) -> Range<usize> {
        self.records.last().unwrap().clone()
    }

    /// The file after a power cut in which the last write reached only the journal.
    fn after_power_cut(&self) -> Vec<u8> {
        let begin = self.file.len() - JOURNAL;
        [&self.before[..begin], &self.file[begin..]].concat()
    }
}

fn records(file: &[u8]) -> Vec<Range<usize>> {
    let number = |at: usize| usize::try_from(u64::from_le_bytes(*file[at..].first_chunk().unwrap())).unwrap();
    let mut records = Vec::new();
    let mut at = number(2056);
    while file[2048..].starts_with(b"kvdb-log") && number(at) == number(2064) {
        let end = at + HEAD + number(at + 8);
        records.push(at..end);
        at = end.next_multiple_of(BLOCK);
    }
    records
}

/// Returns the positions of one bit in each byte of a record's head and its first write's head, and of some in its data.
fn bits(record: &Range<usize>) -> impl Iterator<Item = usize> {
    let data = record.clone().step_by(record.len() / 16).chain([record.end - 1]);
    (record.start..record.start + 2 * HEAD).chain(data).enumerate().map(|(index, byte)| 8 * byte + index % 7)
}

fn flipped(file: &[u8], bit: usize) -> Vec<u8> {
    let mut file = file.to_vec();
    file[bit / 8] ^= 1 << (bit % 8);
    file
}

/// Counts the keys, and checks that the file has as many when it is opened again.
async fn keys_in(file: Vec<u8>) -> usize {
    let disk = Disk::with(file);
    let mut counts = [0; 2];
    for count in &mut counts {
        let store = disk.open().await.unwrap();
        *count = names(&store, &KeyRange::all(), &Scan::default()).await.len();
        store.close().await.unwrap();
    }
    assert_eq!(counts[0], counts[1]);
    counts[0]
}

#[tokio::test]
async fn a_flipped_bit_in_the_last_record_loses_nothing_after_a_kill() {
    let killed = Killed::with_records(15).await;
    for bit in bits(&killed.last()) {
        assert_eq!(keys_in(flipped(&killed.file, bit)).await, killed.keys, "bit {bit} in {:?}", killed.last());
    }
}

#[tokio::test]
async fn a_flipped_bit_in_the_last_record_loses_nothing_after_a_power_cut() {
    for count in [1, 15] {
        let killed = Killed::with_records(count).await;
        let file = killed.after_power_cut();
        for bit in bits(&killed.last()) {
            assert_eq!(keys_in(flipped(&file, bit)).await, killed.keys, "bit {bit} in {:?}", killed.last());
        }
    }
}

#[tokio::test]
async fn overwritten_last_records_lose_nothing_after_a_kill() {
    let killed = Killed::with_records(15).await;
    let last = killed.last();
    let sectors = last.clone().step_by(SECTOR).map(|at| at..at + SECTOR);
    let whole_records = killed.records.iter().map(|first| first.start..last.end);
    for range in sectors.chain(whole_records) {
        for filler in [0, 0xa5] {
            let mut file = killed.file.clone();
            file[range.clone()].fill(filler);
            assert_eq!(keys_in(file).await, killed.keys, "{filler} in {range:?} of {last:?}");
        }
    }
}

#[tokio::test]
async fn a_flipped_bit_in_an_earlier_record_is_refused_and_changes_nothing() {
    let killed = Killed::with_records(3).await;
    for file in [killed.after_power_cut(), killed.file.clone()] {
        for bit in killed.records[..2].iter().flat_map(bits) {
            let disk = Disk::with(flipped(&file, bit));
            assert_eq!(disk.open().await.unwrap_err(), ErrorKind::Corrupt, "bit {bit} in {:?}", killed.records);
            assert!(disk.image() == flipped(&file, bit), "bit {bit} in {:?}", killed.records);
        }
    }
}

#[tokio::test]
async fn a_record_that_a_power_cut_tore_is_dropped() {
    let killed = Killed::with_records(15).await;
    for at in killed.last().step_by(SECTOR) {
        let sector = at..at + SECTOR;
        // Without a sector that has no more than one set bit, the record is intact or can be repaired.
        if killed.file[sector.clone()].iter().map(|byte| byte.count_ones()).sum::<u32>() <= 1 {
            continue;
        }
        let mut file = killed.after_power_cut();
        file[sector].fill(0);
        assert_eq!(keys_in(file.clone()).await, killed.keys - 1, "without the sector at {at}");
        // redb's header can reach the disk before the pages that it refers to.
        file[..SECTOR].copy_from_slice(&killed.file[..SECTOR]);
        assert_eq!(keys_in(file).await, killed.keys - 1, "with the new header, without the sector at {at}");
    }
}

/// redb falls back to the previous commit if the last one is damaged.
#[tokio::test]
async fn a_flipped_bit_in_a_write_without_a_record_is_refused_or_loses_nothing() {
    let disk = Disk::default();
    let store = disk.open().await.unwrap();
    write(&store, vec![put("a", "1")]).await;
    let before = disk.image();
    write(&store, vec![put("b", "2")]).await;
    let killed = disk.image();
    assert!(records(&killed).is_empty());
    let changed = (0..killed.len()).filter(|at| before.get(*at).copied().unwrap_or_default() != killed[*at]);
    let mut refused = 0;
    for byte in changed.step_by(5) {
        let file = flipped(&killed, 8 * byte + byte % 8);
        let disk = Disk::with(file.clone());
        match disk.open().await {
            Ok(_) => assert_eq!(keys_in(file).await, 2, "byte {byte}"),
            Err(error) => {
                assert_eq!(error, ErrorKind::Corrupt, "byte {byte}");
                assert!(disk.image() == file, "byte {byte}");
                refused += 1;
            }
        }
    }
    assert!(refused > 0);
}

const LAST_VALUE: &str = "the last value";

/// Returns the file of an owner that was killed after `keys` writes, with damage in each copy of the last value.
async fn with_a_damaged_last_value(keys: usize) -> Vec<u8> {
    let disk = Disk::default();
    let store = disk.open().await.unwrap();
    for key in 1..keys {
        write(&store, vec![put(&format!("k{key:02}"), "v")]).await;
    }
    write(&store, vec![put("last", LAST_VALUE)]).await;
    let mut file = disk.image();
    store.close().await.unwrap();
    // One flipped bit in a record would be repaired.
    let damage = if records(&file).is_empty() { 0b01 } else { 0b11 };
    for at in 0..file.len() {
        if file[at..].starts_with(LAST_VALUE.as_bytes()) {
            file[at] ^= damage;
        }
    }
    file
}

#[tokio::test]
async fn a_file_that_lacks_its_last_write_is_refused_and_left_as_it_is() {
    for keys in [3, 30] {
        let file = with_a_damaged_last_value(keys).await;
        assert_eq!(records(&file).is_empty(), keys == 3);
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.redb");
        std::fs::write(&path, &file).unwrap();
        for _ in 0..2 {
            let error = RedbBackend::open(&path, config()).await.unwrap_err();
            assert_eq!(error, ErrorKind::Corrupt, "{keys} keys");
            assert!(std::fs::read(&path).unwrap() == file, "{keys} keys: {error}");
        }
    }
}

/// A release without watermarks drops the damaged commit, and leaves the watermark ahead of the file.
#[tokio::test]
async fn a_file_that_an_older_release_has_recovered_and_closed_opens_even_after_another_kill() {
    let disk = Disk::with(with_a_damaged_last_value(3).await);
    drop(redb::Builder::new().create_with_backend(disk.clone()).unwrap());
    let store = disk.open().await.unwrap();
    assert_eq!(keys_in(disk.image()).await, 2);
    store.close().await.unwrap();
}

//! Checks that the current SQL functions behave like those of schema level 3, because they serve clients of every
//! release.
//!
//! The tests send the same random calls to a store at each level, and compare the replies and the stored rows.

use std::collections::HashSet;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio_postgres::SimpleQueryMessage;

use super::shared_server::{create_statements, neighbour};
use super::*;

const PRESENT_STEP: &str = include_str!("../../sql/004.sql");

const CALLS: usize = 1_200;
const LEASES: i64 = 4;
const LONGEST_KEY: usize = 2_560;
const MOST_OPERATIONS: usize = 4_096;

/// The kinds of operations of `write`.
const PUT: i32 = 0;
const DELETE: i32 = 1;
const DELETE_RANGE: i32 = 2;
const LIST: i32 = 3;
const LIST_REVERSE: i32 = 4;

/// The stored rows, without the deadlines themselves.
const STATE: &str = "SELECT
    (SELECT md5(string_agg((revision, sub, state, created, version, lease, ttl, key, md5(value))::text, ' ' ORDER BY revision, sub))
        FROM @.log),
    (SELECT md5(string_agg(head::text, ' ' ORDER BY key)) FROM @.head), (SELECT array_agg(revision ORDER BY revision) FROM @.flushed),
    (SELECT array_agg(leases ORDER BY id) FROM @.leases), (SELECT array_agg(lease ORDER BY lease) FROM @.deadlines),
    (SELECT last_value FROM @.compacted), (SELECT last_value FROM @.pruned)";

fn bytes(bytes: &[u8]) -> String {
    format!("'\\x{}'", bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat())
}

/// Formats rows of literals as one array for each column.
fn columns<const N: usize>(rows: &[[String; N]], types: [&str; N]) -> String {
    let column = |(index, name): (usize, &&str)| {
        format!("ARRAY[{}]::{name}[]", rows.iter().map(|row| row[index].as_str()).collect::<Vec<_>>().join(","))
    };
    types.iter().enumerate().map(column).collect::<Vec<_>>().join(", ")
}

/// A statement in which `@` is the schema.
struct Call {
    sql: String,
    /// Whether storing one of its rows can fail. The present level does that later, so it can meet another fault first.
    may_fail_late: bool,
}

struct Range {
    first: Vec<u8>,
    until: Vec<u8>,
}

struct Generator {
    random: StdRng,
    /// The newest revision of the stores.
    revision: i64,
}

impl Generator {
    fn chance(&mut self, probability: f64) -> bool {
        self.random.random_bool(probability)
    }

    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.random).unwrap()
    }

    fn key(&mut self) -> Vec<u8> {
        if self.chance(0.02) {
            // These bytes don't compress, so the longer key doesn't fit into an index.
            let mut noise = StdRng::seed_from_u64(0);
            let length = self.one_of(&[LONGEST_KEY, 2 * LONGEST_KEY]);
            return std::iter::once(b'b').chain(std::iter::repeat_with(|| noise.random())).take(length).collect();
        }
        [self.one_of(&["a", "b"]), self.one_of(&["", "\0", "/1", "/2", "/3", "/4"])].concat().into_bytes()
    }

    fn range(&mut self) -> Range {
        let first = self.key();
        let until = match self.random.random_range(0..6) {
            0 => self.key(),
            1 | 2 => vec![first[0] + 1],
            _ => [&first[..], b"\0"].concat(),
        };
        Range { first, until }
    }

    fn value(&mut self) -> String {
        if self.chance(0.005) {
            // 512 KiB, which are stored outside the row.
            return "(SELECT string_agg(sha512(n::text::bytea), '') FROM generate_series(1, 8192) AS n)".to_owned();
        }
        if self.chance(0.05) {
            // The largest value that `write` reads in advance, or one byte more.
            return format!("repeat('v', {})::bytea", self.one_of(&[8_192, 8_193]));
        }
        self.one_of(&["''", "'1'", "'2'", "'3'"]).to_owned()
    }

    fn lease(&mut self) -> i64 {
        self.random.random_range(1..=LEASES)
    }

    fn optional_lease(&mut self) -> String {
        if self.chance(0.25) { self.lease().to_string() } else { "NULL".to_owned() }
    }

    fn recent_revision(&mut self) -> i64 {
        (self.revision + 1 - self.random.random_range(0..12)).max(0)
    }

    fn condition(&mut self, transactions: usize) -> [String; 7] {
        let range = self.range();
        let subject = self.random.random_range(0..5);
        let number = if self.chance(0.4) { self.recent_revision() } else { self.random.random_range(0..3) };
        [
            self.random.random_range(1..=transactions).to_string(),
            bytes(&range.first),
            bytes(&range.until),
            self.one_of(&[1, 2, 4, 5, 5]).to_string(),
            subject.to_string(),
            number.to_string(),
            if subject == 0 { self.value() } else { "NULL".to_owned() },
        ]
    }

    fn write(&mut self) -> Call {
        let count = self.one_of(&[1, 1, 2, 4]);
        let parent = |number: usize, generator: &mut Self| {
            let parent = if number == 0 { 0 } else { generator.random.random_range(1..=number) };
            [parent.to_string(), generator.chance(0.85).to_string()]
        };
        let transactions: Vec<_> = (0..count).map(|number| parent(number, self)).collect();
        let conditions: Vec<_> = (0..self.one_of(&[0, 0, 0, 1, 2, 4])).map(|_| self.condition(count)).collect();
        let mut operations = Vec::new();
        let mut written = HashSet::new();
        let mut may_fail_late = false;
        for _ in 0..self.one_of(&[0, 1, 2, 4, 8, 12]) {
            let kind = self.one_of(&[PUT, PUT, PUT, PUT, DELETE, DELETE, DELETE_RANGE, LIST, LIST, LIST, LIST_REVERSE]);
            let range = self.range();
            let null = || "NULL".to_owned();
            let [until, value, number, flags] = match kind {
                PUT => {
                    let value = if self.chance(0.05) { null() } else { self.value() };
                    let flags = self.one_of(&[0, 0, 0, 0, 0, 0, 1, 1, 1, 1, 2, 3]);
                    [null(), value, self.optional_lease(), flags.to_string()]
                }
                DELETE => [null(), null(), null(), self.one_of(&[0, 1]).to_string()],
                DELETE_RANGE => [bytes(&range.until), null(), null(), "0".to_owned()],
                _ => {
                    let limit = self.one_of(&["NULL", "NULL", "NULL", "0", "1", "3"]).to_owned();
                    [bytes(&range.until), null(), limit, self.one_of(&[0, 0, 0, 4, 8, 12]).to_string()]
                }
            };
            let is_repeated = kind <= DELETE && !written.insert(range.first.clone());
            may_fail_late |= is_repeated || kind == DELETE_RANGE || range.first.len() > LONGEST_KEY;
            let transaction = self.random.random_range(1..=count).to_string();
            let side = self.chance(0.85).to_string();
            operations.push([transaction, side, kind.to_string(), bytes(&range.first), until, value, number, flags]);
        }
        Call { sql: self.write_statement(&transactions, &conditions, &operations), may_fail_late }
    }

    /// A transaction of the largest size that writes or deletes many keys, and reads some of them in between.
    fn long_write(&mut self, kind: i32) -> String {
        let operation = |number: usize| {
            let is_get = number % 50 == 49;
            let key = format!("long/{}", if is_get { number - 20 } else { number });
            let until = bytes(format!("{key}\0").as_bytes());
            let kind = if is_get { LIST } else { kind };
            let value = if kind == PUT { "'1'" } else { "NULL" };
            ["1", "true", &kind.to_string(), &bytes(key.as_bytes()), &until, value, "NULL", "0"].map(str::to_owned)
        };
        let operations: Vec<_> = (0..MOST_OPERATIONS).map(operation).collect();
        self.write_statement(&[["0", "true"].map(str::to_owned)], &[], &operations)
    }

    fn write_statement(
        &mut self,
        transactions: &[[String; 2]],
        conditions: &[[String; 7]],
        operations: &[[String; 8]],
    ) -> String {
        format!(
            "SELECT * FROM @.write({}, {}, {}, {})",
            self.chance(0.7),
            columns(transactions, ["int", "bool"]),
            columns(conditions, ["int", "bytea", "bytea", "int", "int", "bigint", "bytea"]),
            columns(operations, ["int", "bool", "int", "bytea", "bytea", "bytea", "bigint", "int"])
        )
    }

    fn call(&mut self, number: usize) -> Call {
        let lease = self.lease();
        let revision = self.recent_revision();
        let at = if self.chance(0.5) { revision.to_string() } else { "NULL".to_owned() };
        let key = bytes(&self.key());
        let sql = match self.random.random_range(0..40) {
            _ if number == CALLS - 10 => self.long_write(PUT),
            _ if number == CALLS - 5 => self.long_write(DELETE),
            0..=3 => format!("SELECT @.grant_lease({lease}, {})", 3_600_000 + lease),
            4 => format!("SELECT @.revoke_lease({lease})"),
            // One lease expires at a time, because `expire_leases` ends several in any order.
            5 => format!(
                "SELECT @.expire_leases(9); UPDATE @.deadlines SET deadline = '2000-01-01' WHERE lease = {lease}"
            ),
            6 => "SELECT @.expire_leases(9)".to_owned(),
            7 => {
                format!("SELECT @.keep_lease({lease}); SELECT op, key, ttl FROM @.lease_info({lease}) ORDER BY op, key")
            }
            8 => format!("SELECT @.compact({revision}), @.prune({revision}, 1000)"),
            9 => "SELECT @.publish()".to_owned(),
            10 | 11 => format!("SELECT * FROM @.get(ARRAY[{key}, {}]::bytea[], {at})", bytes(&self.key())),
            12 => format!("SELECT * FROM @.list({key}, 'z', {at}, false, 5, 1000, false, 8)"),
            13 => format!("SELECT * FROM @.changes({revision}, 0, {key}, 'z', 20, 1000, true)"),
            14..=17 => {
                let wanted = self.one_of(&["NULL", "NULL", "0", "-1", &at]).to_owned();
                format!("SELECT * FROM @.put(true, {key}, {}, {}, {wanted}, 1)", self.value(), self.optional_lease())
            }
            _ => return self.write(),
        };
        Call { sql, may_fail_late: false }
    }
}

struct Store {
    client: tokio_postgres::Client,
    schema: String,
}

/// The rows of a reply, or its SQLSTATE.
type Reply = Result<Vec<Vec<Option<String>>>, String>;

impl Store {
    async fn create(last_step: &str) -> Self {
        let store = Self { client: neighbour(&server().endpoints()[0]).await, schema: owner().schema };
        // Level 3 misses a put that a range deletion overlaps if no smaller key exists. The client rejects such a transaction.
        let start = "UPDATE deadlines SET ttl = 7; SELECT put(true, '0', '', NULL, NULL, 0)";
        store.run(&format!("{}; {last_step}; {start}", create_statements(3))).await.unwrap();
        store
    }

    async fn run(&self, sql: &str) -> Reply {
        let messages = self.client.simple_query(&sql.replace('@', &self.schema)).await;
        let messages = messages.map_err(|error| error.code().unwrap().code().to_owned())?;
        let row = |message| match message {
            SimpleQueryMessage::Row(row) => {
                Some((0..row.len()).map(|column| row.get(column).map(str::to_owned)).collect())
            }
            _ => None,
        };
        Ok(messages.into_iter().filter_map(row).collect())
    }
}

/// Returns the errors that both levels have reported, or else the first difference between them.
async fn compare(present_step: &str, seed: u64) -> Result<HashSet<String>, String> {
    let released = Store::create("").await;
    let present = Store::create(present_step).await;
    let mut generator = Generator { random: StdRng::seed_from_u64(seed), revision: 2 };
    let mut errors = HashSet::new();
    for number in 0..CALLS {
        let call = generator.call(number);
        let expected = released.run(&call.sql).await;
        let found = present.run(&call.sql).await;
        let difference = |what: &str| format!("seed {seed}, call {number}: {what:.2000} after {:.2000}", call.sql);
        if found != expected && !(call.may_fail_late && found.is_err() && expected.is_err()) {
            return Err(difference(&format!("{found:?} instead of {expected:?}")));
        }
        let found_rows = present.run(STATE).await.unwrap();
        let expected_rows = released.run(STATE).await.unwrap();
        if found_rows != expected_rows {
            return Err(difference(&format!("the stored rows are {found_rows:?} instead of {expected_rows:?}")));
        }
        errors.extend(found.err());
        let newest = released.run("SELECT max(revision) FROM @.log").await.unwrap();
        generator.revision = newest[0][0].as_ref().unwrap().parse().unwrap();
    }
    Ok(errors)
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn the_present_level_acts_like_level_3() {
    let errors = compare(PRESENT_STEP, 1).await.unwrap();
    // A missing key, a missing lease, a key that is written twice, and one that is too long.
    assert_eq!(errors, ["KV001", "KV002", "23505", "54000"].map(str::to_owned).into());
}

#[tokio::test]
#[ignore = "needs: postgres; run: soak-load"]
async fn the_present_level_acts_like_level_3_with_fresh_seeds() {
    let first = std::env::var("KVDB_SEED").map_or(2, |seed| seed.parse().unwrap());
    for seed in first..first + 10 {
        compare(PRESENT_STEP, seed).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn the_comparison_finds_planted_bugs() {
    for [sound, faulty] in [
        ["touched[hash] := true", "touched[hash] := false"],
        ["OR removed > 0", "OR false"],
        ["AND was.value IS NULL THEN", "AND false THEN"],
        ["WHEN value IS NOT NULL THEN GREATER", "WHEN true THEN GREATER"],
        ["(name, new_row.lease)::head", "(name, NULL)::head"],
    ] {
        assert!(PRESENT_STEP.contains(sound), "{sound}");
        assert!(compare(&PRESENT_STEP.replace(sound, faulty), 1).await.is_err(), "{faulty}");
    }
}

use std::ops::Range;
use std::time::Duration;

use clap::Args;
use comfy_table::{Table, presets};
use kvdb::backend::BackendFactory;
use kvdb::{Capabilities, Limits};
use serde_json::{Value, json};

use crate::failure::Failure;
use crate::layout;
use crate::output::milliseconds;
use crate::store::Context;

/// Print the capabilities and limits of each store
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb backends
  kvdb backends --markdown    a table for documents
  kvdb backends --json")]
pub(crate) struct Backends {
    /// Print a markdown table
    #[arg(long)]
    markdown: bool,
}

impl Backends {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let backends = kvdb::backends();
        context.out.list(backends.iter().copied().map(backend_json), || table(&backends, self.markdown))
    }
}

/// The rows of capabilities, each with its meaning.
const MEANING: &[(Capabilities, &str)] = &[
    (Capabilities::DURABLE, "the data is still there after the process has ended"),
    (Capabilities::SHARED, "several processes use it at the same time"),
    (Capabilities::LINEARIZABLE_READS, "a plain read is never stale"),
    (Capabilities::ATOMIC_LIST, "a listing shows one revision"),
    (Capabilities::REVISION_READS, "past revisions can be read"),
    (Capabilities::ORDERED_UPDATES, "a watch delivers every write in order"),
    (Capabilities::WATCH_RESUME, "a watch can begin in the past"),
    (Capabilities::TTL, "a single key can expire"),
    (Capabilities::LEASES, "several keys can share a time to live"),
    (Capabilities::SHARED_LEASES, "another handle can use a lease"),
    (Capabilities::LEASE_INFO, "the remaining time and keys of a lease can be read"),
    (Capabilities::DELETE_RANGE, "a directory is deleted in one step"),
    (Capabilities::NATIVE_TXN, "the store evaluates if/then/else itself"),
    (Capabilities::COMPACT, "history can be dropped on demand"),
    (Capabilities::BACKUP, "its file can be copied while it is in use"),
    (Capabilities::KEY_VERSION, "keys count their writes"),
    (Capabilities::USERS, "users and permissions can be administered"),
    (Capabilities::ETCD_LOCKS, "locks are shared with etcdctl and Go's concurrency"),
    (Capabilities::PORTWORX_LOCKS, "locks are shared with Go's portworx/kvdb"),
    (Capabilities::MEMBERS, "cluster members can be listed; etcd's also changed"),
];

/// The footnote for the file store's SHARED cell.
const SHARED_FILE: &str =
    "(1) By the processes of one machine. The command shares a file by default; an app sets `shared=true`.";

/// A table row for one limit: its name, its meaning, and a function that formats a store's value.
type LimitRow = (&'static str, &'static str, fn(&Limits) -> String);

const LIMITS: &[LimitRow] = &[
    ("key", "longest key, the domain included", |limits| bytes(limits.key_bytes)),
    ("value", "longest value, unless set otherwise", |limits| bytes(limits.value_bytes)),
    ("batch", "most bytes of one atomic write", |limits| bytes(limits.batch_bytes)),
    ("shortest TTL", "of a key or lease", |limits| format!("{:?}", limits.ttl_min)),
    ("longest TTL", "of a key or lease", |limits| limits.ttl_max.map_or_else(|| "none".to_owned(), days)),
];

fn table(backends: &[&BackendFactory], markdown: bool) -> String {
    let head = Vec::from_iter(["", "means"].into_iter().chain(backends.iter().map(|backend| backend.name)));
    let mut rows: Vec<Vec<String>> = Vec::new();
    for (capability, meaning) in MEANING {
        let cells = backends.iter().map(|backend| cell(backend, *capability).to_owned());
        rows.push([capability.to_string(), (*meaning).to_owned()].into_iter().chain(cells).collect());
    }
    for (name, meaning, text) in LIMITS {
        let cells = backends.iter().map(|backend| text(&(backend.limits)()));
        rows.push([*name, *meaning].into_iter().map(str::to_owned).chain(cells).collect());
    }
    let table = if markdown {
        Table::new().load_style(presets::ASCII_MARKDOWN).set_header(head).add_rows(rows).trim_fmt()
    } else {
        let columns = layout::columns(&head, &rows).or_else(|| with_legend(&head, &rows));
        columns.unwrap_or_else(|| layout::table(head, rows.into_iter()))
    };
    let footnote = if markdown { SHARED_FILE.to_owned() } else { layout::wrap(SHARED_FILE, 4) };
    if backends.iter().any(|backend| is_file(backend)) { format!("{table}\n\n{footnote}") } else { table }
}

/// Moves the meanings in front of the table, so that the stores stay side by side on a narrow terminal. If they still don't
/// fit, they are spread over two tables.
fn with_legend(head: &[&str], rows: &[Vec<String>]) -> Option<String> {
    let table = |stores: Range<usize>| {
        let rows = rows.iter().map(|row| Some([row.get(..1)?, row.get(stores.clone())?].concat()));
        layout::columns(&[&[""], head.get(stores.clone())?].concat(), &rows.collect::<Option<Vec<_>>>()?)
    };
    let middle = head.len().midpoint(2);
    let tables = table(2..head.len()).or_else(|| Some(table(2..middle)? + "\n\n" + &table(middle..head.len())?))?;
    let mut legend = String::new();
    for row in rows {
        legend += &layout::wrap(&format!("{:<19} {}\n", row.first()?, row.get(1)?), 20);
    }
    Some(format!("{legend}\n{tables}"))
}

/// A factory lists only the capabilities that all its handles have. For the file store, SHARED depends on an option.
fn cell(backend: &BackendFactory, capability: Capabilities) -> &'static str {
    if backend.capabilities.contains(capability) {
        "yes"
    } else if capability == Capabilities::SHARED && is_file(backend) {
        "yes (1)"
    } else {
        "no"
    }
}

pub(super) fn is_file(backend: &BackendFactory) -> bool {
    backend.name == "redb"
}

fn backend_json(backend: &BackendFactory) -> Value {
    let limits = (backend.limits)();
    json!({
        "name": backend.name,
        "aliases": backend.aliases,
        "api": backend.api,
        "package": backend.package,
        "capabilities": backend.capabilities.iter_names().map(|(name, _)| name).collect::<Vec<_>>(),
        "limits": {
            "key_bytes": limits.key_bytes,
            "value_bytes": limits.value_bytes,
            "batch_ops": limits.batch_ops,
            "batch_bytes": limits.batch_bytes,
            "ttl_min_ms": milliseconds(limits.ttl_min),
            "ttl_max_ms": limits.ttl_max.map(milliseconds),
        },
    })
}

/// A long duration in days or years.
fn days(ttl: Duration) -> String {
    const DAY: u64 = 24 * 60 * 60;
    const YEAR: u64 = 365 * DAY;
    match ttl.as_secs() {
        seconds if seconds / YEAR == 1 => "1 year".to_owned(),
        seconds if seconds >= YEAR => format!("{} years", seconds / YEAR),
        seconds if seconds / DAY == 1 => "1 day".to_owned(),
        seconds if seconds >= DAY => format!("{} days", seconds / DAY),
        _ => format!("{ttl:?}"),
    }
}

/// A size in MiB, KiB or bytes, rounded down to a tenth.
fn bytes(count: usize) -> String {
    const MIB: usize = 1 << 20;
    const KIB: usize = 1 << 10;
    let (unit, name) = match count {
        usize::MAX => return "no limit".to_owned(),
        count if count >= MIB => (MIB, "MiB"),
        count if count >= KIB => (KIB, "KiB"),
        count => return format!("{count} B"),
    };
    match (count / unit, count % unit * 10 / unit) {
        (whole, 0) => format!("{whole} {name}"),
        (whole, tenth) => format!("{whole}.{tenth} {name}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_capability_has_a_row() {
        let all = MEANING.iter().fold(Capabilities::empty(), |all, (capability, _)| all | *capability);
        assert_eq!(all, Capabilities::all());
        assert_eq!(MEANING.len(), Capabilities::all().iter().count());
    }

    #[test]
    fn limits_are_printed_in_the_largest_unit_that_fits() {
        assert_eq!(bytes(16 << 20), "16 MiB");
        assert_eq!(bytes(1536), "1.5 KiB");
        assert_eq!(bytes(1000), "1000 B");
        assert_eq!(days(Duration::from_hours(24)), "1 day");
        assert_eq!(days(Duration::from_hours(48)), "2 days");
    }
}

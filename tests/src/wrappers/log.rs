//! Tests the log wrapper: its output, its file, and that it never logs values or secrets (contract 12.3).

use std::fmt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use kvdb::prelude::*;
use kvdb::txn::{put, value};
use kvdb::{AdminRequest, Error, ErrorKind, KvFlags, Secret};
use kvdb_testsuite::{Failure, Proof, ensure, ensure_eq};
use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event as Line, Metadata, Subscriber};

use super::On;

/// A text that is used for values and secrets, and must not be in any line.
const CANARY: &str = "canary-of-the-log";

/// Keeps every line of the log wrapper on this thread, and counts all other lines with the canary.
#[derive(Clone, Debug, Default)]
struct Kept {
    lines: Arc<Mutex<Vec<serde_json::Map<String, Value>>>>,
    canaries: Arc<Mutex<Vec<String>>>,
}

#[derive(Default)]
struct Fields(serde_json::Map<String, Value>);

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.0.insert(field.name().to_owned(), format!("{value:?}").into());
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.insert(field.name().to_owned(), value.into());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.0.insert(field.name().to_owned(), value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.0.insert(field.name().to_owned(), value.into());
    }
}

impl Subscriber for Kept {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, line: &Line<'_>) {
        let mut fields = Fields::default();
        line.record(&mut fields);
        let text = format!("{:?}", fields.0);
        if text.contains(CANARY) {
            self.canaries.lock().unwrap().push(text);
        }
        if line.metadata().target() == "kvdb::log" {
            fields.0.insert("level".to_owned(), line.metadata().level().to_string().into());
            self.lines.lock().unwrap().push(fields.0);
        }
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

fn read(path: &Path) -> Proof<Vec<serde_json::Map<String, Value>>> {
    let text = std::fs::read_to_string(path)?;
    ensure!(text.is_empty() || text.ends_with('\n'), "the last line has no end");
    text.lines()
        .map(|line| match serde_json::from_str(line) {
            Ok(Value::Object(fields)) => Ok(fields),
            other => Err(Failure::new(format_args!("{line:?} is no JSON object: {other:?}"))),
        })
        .collect()
}

/// Makes one call of each kind that the store supports. Returns the verb and the key that its line must have.
async fn work(on: &On, kv: &Handle) -> Proof<Vec<(&'static str, &'static str, Option<ErrorKind>)>> {
    let mut made = Vec::new();
    let mut note = |verb, key, error: Option<Error>| made.push((verb, key, error.map(|error| error.kind().clone())));
    note("put", "a/b", kv.put("a/b", CANARY).await.err());
    note("create", "a/b", kv.create("a/b", CANARY).await.err());
    note("create", "a/c", kv.create("a/c", CANARY).await.err());
    note("update", "absent", kv.update("absent", CANARY).await.err());
    note("get", "a/b", kv.get("a/b").await.err());
    note("get", "a/_kvdb/b", kv.get("a/_kvdb/b").await.err());
    note("get", "absent", kv.get_value::<u32>("absent").await.err());
    let pair = KvPair::new("a/b", CANARY);
    note("compare_and_set", "a/b", kv.compare_and_set(&pair, KvFlags::empty(), Some("other".into())).await.err());
    note("compare_and_set", "a/b", kv.put("a/b", "new").if_value(CANARY).await.err());
    note("compare_and_delete", "a/b", kv.compare_and_delete(&pair, KvFlags::empty()).await.err());
    note("delete", "a/c", kv.delete("a/c").await.err());
    note("list", "a", kv.list("a").await.err());
    note("list", "", kv.serialize().await.err());
    note("delete_tree", "nothing", kv.delete_tree("nothing").await.err());
    let txn = kv.txn().when(value("a/b").eq(CANARY)).then(put("x", CANARY)).otherwise(put("y", CANARY));
    note("txn", "", txn.await.err());
    note("snapshot", "a", kv.snapshot(&["a"]).await.err());
    note("watch", "a", kv.watch_tree("a").await.err());
    if on.has(Capabilities::LEASES) {
        let lock = kv.lock("job").id("me").await;
        note("lock", "job", None);
        note("lock_holder", "job", kv.lock_holder("job").await.err());
        note("unlock", "job", lock?.release().await.err());
    }
    let secret = AdminRequest::AddUser { name: "me".into(), password: Secret::new(CANARY) };
    let error = kv.admin(secret).await.err();
    note("admin", "", error);
    Ok(made)
}

/// Reads what this thread logs.
///
/// With a single subscriber, `tracing` only asks the first thread that logs a line whether the line is needed, and
/// caches the result. That can be the thread of another test. So there are two subscribers.
fn subscribe(kept: &Kept) -> (tracing::Dispatch, tracing::subscriber::DefaultGuard) {
    let second = tracing::Dispatch::new(Kept::default());
    (second, tracing::subscriber::set_default(kept.clone()))
}

pub(super) async fn lines(on: On) -> Proof {
    let kept = Kept::default();
    let _reading = subscribe(&kept);
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("calls.log");
    let kv = on.open().await?;
    kv.put("before", "1").await?;
    kv.add_wrapper("log", &Options::new().set("LogPathOption", path.display()))?;
    let made = work(&on, &kv).await?;
    kv.remove_wrapper("log")?;
    kv.put("after", "1").await?;
    let (delivered, written) = (kept.lines.lock().unwrap().clone(), read(&path)?);
    for (what, lines) in [("tracing", &delivered), ("the file", &written)] {
        let found: Vec<_> = lines.iter().map(|line| (line["verb"].as_str(), line["key"].as_str())).collect();
        let expected: Vec<_> = made.iter().map(|(verb, key, _)| (Some(*verb), Some(*key))).collect();
        ensure_eq!(found, expected, "the lines in {what}");
        for ((verb, _, error), line) in made.iter().zip(lines) {
            let outcome = if error.is_some() { "error" } else { "ok" };
            ensure_eq!(line["outcome"].as_str(), Some(outcome), "{verb} in {what}");
            let kind = line.get("kind").and_then(Value::as_str);
            ensure_eq!(kind, error.as_ref().map(ErrorKind::describe), "the error of {verb} in {what}");
            ensure!(line["elapsed_us"].is_u64(), "{verb} in {what}: {line:?}");
            ensure!(line["sent"].is_u64() && line["received"].is_u64(), "{verb} in {what}: {line:?}");
        }
    }
    // The line has the sizes and revisions of the call.
    ensure_eq!(written[0]["sent"].as_u64(), Some(CANARY.len() as u64), "bytes of the put");
    ensure_eq!(written[4]["received"].as_u64(), Some(CANARY.len() as u64), "bytes of the get");
    let put_at = written[0]["revision"].as_u64();
    ensure!(put_at > Some(1) && written[2]["revision"].as_u64() > put_at, "revisions: {written:?}");
    ensure!(written[3]["revision"].is_null(), "a failed call has no revision: {:?}", written[3]);
    ensure!(written.iter().all(|line| line["time"].as_f64() > Some(1.0e9)), "a line without its time");
    ensure!(delivered.iter().all(|line| line["level"] == "INFO"), "a line of another level: {delivered:?}");
    Ok(())
}

pub(super) async fn transactions(on: On) -> Proof {
    let kept = Kept::default();
    let _reading = subscribe(&kept);
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("calls.log");
    let kv = on.open().await?;
    kv.add_wrapper("log", &Options::new().set("log_path", path.display()))?;
    let rejected = kv.tx();
    rejected.get("a").await?;
    rejected.put("a", "rejected")?;
    let accepted = kv.tx();
    accepted.put("a", "accepted")?;
    accepted.commit().await?;
    ensure!(rejected.commit().await.is_err(), "a conflicting transaction was committed");
    ensure!(kv.txn().then(put("_kvdb/reserved", "1")).await.is_err(), "a reserved key was written");

    let delivered = kept.lines.lock().unwrap().clone();
    for lines in [delivered, read(&path)?] {
        let (transactions, others): (Vec<_>, Vec<_>) = lines.iter().partition(|line| line["verb"] == "txn");
        let outcomes: Vec<_> = transactions.iter().map(|line| line["outcome"].as_str()).collect();
        let succeeded: Vec<_> = transactions.iter().map(|line| line.get("succeeded").cloned()).collect();
        ensure_eq!(outcomes, [Some("ok"), Some("ok"), Some("error")], "{lines:?}");
        ensure_eq!(succeeded, [Some(Value::Bool(true)), Some(Value::Bool(false)), None], "{lines:?}");
        ensure!(!others.is_empty() && others.iter().all(|line| !line.contains_key("succeeded")), "{lines:?}");
    }
    Ok(())
}

pub(super) async fn canary(on: On) -> Proof {
    let kept = Kept::default();
    let _reading = subscribe(&kept);
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("calls.log");
    let kv = on.open_with(Options::new().on_fatal(|_| {})).await?;
    kv.add_wrapper("log", &Options::new().set("log_path", path.display()))?;
    work(&on, &kv).await?;
    kv.put_value("json", &vec![CANARY; 3]).await?;
    kv.get_value::<u32>("json").await.err();
    kv.import(&[KvPair::new("imported", CANARY)]).await?;
    kv.run_transaction(|tx| async move {
        tx.get("json").await?;
        tx.put("json", CANARY)
    })
    .await?;
    kv.list("").await?;
    kv.close().await?;
    let shown = kept.canaries.lock().unwrap().clone();
    ensure!(shown.is_empty(), "a value or secret shows: {shown:?}");
    let text = std::fs::read_to_string(&path)?;
    ensure!(!text.contains(CANARY), "a value or secret shows in the file");
    ensure!(text.contains("imported") || text.contains("txn"), "the file has no lines: {text}");
    ensure!(!format!("{kv:?}").contains(CANARY), "a value or secret shows in {kv:?}");
    Ok(())
}

pub(super) async fn file(on: On) -> Proof {
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("calls.log");
    let kv = on.open().await?;
    for round in 1..=3 {
        kv.add_wrapper("Wrapper_Log", &Options::new().set("LogPathOption", path.display()))?;
        kv.put("k", "1").await?;
        kv.remove_wrapper("log")?;
        ensure_eq!(read(&path)?.len(), round, "lines after adding it {round} times");
    }
    let mode = std::fs::metadata(&path)?.permissions().mode() & 0o777;
    ensure_eq!(mode, 0o600, "the rights of the file are {mode:o}");
    // An existing file keeps its content, but other users can no longer read it.
    let shared = directory.path().join("shared.log");
    std::fs::write(&shared, "of another\n")?;
    std::fs::set_permissions(&shared, std::fs::Permissions::from_mode(0o640))?;
    kv.add_wrapper("log", &Options::new().set("log_path", shared.display()))?;
    kv.put("k", "1").await?;
    let text = std::fs::read_to_string(&shared)?;
    ensure!(text.starts_with("of another\n{") && text.lines().count() == 2, "{text:?}");
    ensure_eq!(std::fs::metadata(&shared)?.permissions().mode() & 0o777, 0o600);
    // Without a path there is no file, only tracing.
    kv.remove_wrapper("log")?;
    kv.add_wrapper("log", &Options::new())?;
    kv.put("k", "1").await?;
    ensure_eq!(std::fs::read_dir(directory.path())?.count(), 2, "files");
    kv.remove_wrapper("log")?;
    rotation(&kv).await
}

/// The log follows its path after a rotation, and keeps its file as long as the path cannot be opened.
async fn rotation(kv: &Handle) -> Proof {
    let kept = Kept::default();
    let _reading = subscribe(&kept);
    let root = tempfile::tempdir()?;
    let directory = root.path().join("logs");
    let path = directory.join("calls.log");
    std::fs::create_dir(&directory)?;
    kv.add_wrapper("log", &Options::new().set("log_path", path.display()))?;
    let has_lines = || std::fs::metadata(&path).is_ok_and(|file| file.len() > 0);
    let mode = || std::fs::metadata(&path).map(|file| file.permissions().mode() & 0o777);

    // With `create`, logrotate renames the file and puts an empty one in its place.
    let rotated = directory.join("calls.log.1");
    std::fs::rename(&path, &rotated)?;
    std::fs::write(&path, "")?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644))?;
    let calls = call_until(kv, "the new file has a line", has_lines).await?;
    ensure_eq!(read(&rotated)?.len() + read(&path)?.len(), calls, "lines in both files");
    ensure_eq!(mode()?, 0o600, "the mode of the file that logrotate created");

    // The file cannot be created without its directory.
    let moved = root.path().join("moved");
    let before = read(&path)?.len();
    std::fs::rename(&directory, &moved)?;
    let has_warned = || kept.lines.lock().unwrap().iter().any(|line| line["level"] == "WARN");
    let calls = call_until(kv, "the log warns that it cannot reopen its path", has_warned).await?;
    ensure_eq!(read(&moved.join("calls.log"))?.len(), before + calls, "lines in the old file");

    std::fs::remove_dir_all(&moved)?;
    std::fs::create_dir(&directory)?;
    call_until(kv, "the removed file is created again", has_lines).await?;
    ensure_eq!(mode()?, 0o600, "the mode of the file that the log created");
    Ok(())
}

/// Makes logged calls until the condition holds, and returns their number.
async fn call_until(kv: &Handle, what: &str, condition: impl Fn() -> bool) -> Proof<usize> {
    let deadline = Instant::now() + Duration::from_secs(60);
    let mut calls = 0;
    while !condition() {
        ensure!(Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
        kv.get("k").await?;
        calls += 1;
    }
    Ok(calls)
}

#[cfg(target_os = "linux")]
pub(super) async fn full(on: On) -> Proof {
    let full = Path::new("/dev/full");
    ensure!(full.exists(), "this machine has no /dev/full");
    let kv = on.open().await?;
    kv.add_wrapper("log", &Options::new().set("log_path", full.display()))?;
    kv.put("k", "1").await?;
    ensure!(kv.get("k").await?.is_some());
    kvdb_testsuite::help::expect_kind(kv.create("k", "1").await, &ErrorKind::AlreadyExists)?;
    Ok(())
}

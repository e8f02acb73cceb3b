//! Tests a shared file whose owner is repeatedly killed, while eight processes increment a counter under a lock and
//! watch it.

use std::collections::HashMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};

use kvdb::prelude::*;
use kvdb_tests::runtime;
use libtest_mimic::Failed;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

const FILE: &str = "KVDB_CRASH_SHARED";
const PROCESSES: usize = 8;
/// A killed process keeps its place in the lock's queue for this long.
const TTL: Duration = Duration::from_millis(400);
const PATIENCE: Duration = Duration::from_secs(60);

async fn open(path: &Path) -> Result<Handle> {
    let options = Options::new().set("shared", true).set("history_revisions", 0).timeout(PATIENCE);
    kvdb::new("redb", "", &[path.to_str().unwrap()], options.on_fatal(|_| ())).await
}

fn say(line: &str) {
    // One write a line: a pipe takes it whole or not at all. Without a parent, the child ends.
    if std::io::stdout().lock().write_all(format!("{line}\n").as_bytes()).is_err() {
        std::process::exit(1);
    }
}

/// What the child does until it is killed; `None` in the parent.
pub(crate) fn child() -> Option<ExitCode> {
    let file = std::env::var_os(FILE)?;
    let ended = runtime().block_on(async {
        let kv = open(Path::new(&file)).await?;
        tokio::try_join!(raise(&kv), follow(&kv))
    });
    say(&format!("ended: {ended:?}"));
    Some(ExitCode::FAILURE)
}

/// Reads and writes without a condition, so that only the lock keeps two processes from writing one number.
async fn raise(kv: &Handle) -> Result<()> {
    loop {
        let round = async {
            let lock = kv.lock("counter").ttl(TTL).await?;
            let next = kv.get_value::<u64>("counter").await?.unwrap_or(0) + 1;
            let written = kv.put("counter", next.to_string()).fenced_by(&lock).await?;
            say(&format!("{next} {}", written.modified_index));
            lock.release().await
        };
        match round.await {
            Err(error)
                if error.retry() != Retry::Ambiguous && error != ErrorKind::LockLost && error != ErrorKind::Timeout =>
            {
                return Err(error);
            }
            _ => {}
        }
    }
}

async fn follow(kv: &Handle) -> Result<()> {
    let (mut changes, mut last) = (kv.watch_key("counter").await?, None);
    while let Some(event) = changes.next().await.transpose()? {
        let Event::Put(pair) = event else { continue };
        let number: u64 = pair.text().unwrap().parse().unwrap();
        if last.replace(number).is_some_and(|last: u64| number != last + 1) {
            return Err(Error::invalid(format!("the watch has a gap or a repetition at {number}")));
        }
    }
    Err(Error::invalid("the watch has ended"))
}

struct Children {
    running: HashMap<u32, Child>,
    lines: (Sender<String>, Receiver<String>),
    /// Numbers with their revisions.
    acknowledged: Vec<(u64, u64)>,
}

impl Children {
    fn start(&mut self, path: &Path) -> std::io::Result<()> {
        let mut child = Command::new(std::env::current_exe()?).env(FILE, path).stdout(Stdio::piped()).spawn()?;
        let (out, lines) = (BufReader::new(child.stdout.take().unwrap()), self.lines.0.clone());
        std::thread::spawn(move || out.lines().map_while(std::io::Result::ok).try_for_each(|line| lines.send(line)));
        self.running.insert(child.id(), child);
        Ok(())
    }

    /// Waits for this many acknowledgements after those that have arrived.
    fn wait_for(&mut self, writes: usize) -> std::result::Result<(), Failed> {
        let mut lines: Vec<String> = self.lines.1.try_iter().collect();
        for _ in 0..writes {
            lines.push(self.lines.1.recv_timeout(PATIENCE).map_err(|_| format!("no write after {lines:?}"))?);
        }
        for line in lines {
            let numbers =
                line.split_once(' ').and_then(|(number, revision)| number.parse().ok().zip(revision.parse().ok()));
            self.acknowledged.push(numbers.ok_or(line)?);
        }
        Ok(())
    }

    /// Kills the process that listens on the file's socket.
    fn kill_owner(&mut self, path: &Path) -> std::result::Result<(), Failed> {
        let socket = path.with_file_name(format!(".kvdb-{}.sock", path.metadata()?.ino()));
        let end = Instant::now() + PATIENCE;
        while Instant::now() < end {
            let owner = runtime()
                .block_on(async { tokio::net::UnixStream::connect(&socket).await.ok()?.peer_cred().ok()?.pid() });
            if let Some(mut child) = owner.and_then(|pid| self.running.remove(&pid.cast_unsigned())) {
                child.kill()?;
                return Ok(child.wait().map(drop)?);
            }
            self.wait_for(1)?;
        }
        Err("no process owns the file".into())
    }
}

impl Drop for Children {
    fn drop(&mut self) {
        for child in self.running.values_mut() {
            let _ = child.kill().and_then(|()| child.wait());
        }
    }
}

pub(crate) fn rounds(seed: u64) -> std::result::Result<(), Failed> {
    let kills: u64 = crate::kills(20);
    let (directory, mut random) = (tempfile::tempdir()?, StdRng::seed_from_u64(seed));
    let path = directory.path().join("shared.redb");
    let mut children = Children { running: HashMap::new(), lines: mpsc::channel(), acknowledged: Vec::new() };
    for _ in 0..kills {
        while children.running.len() < PROCESSES {
            children.start(&path)?;
        }
        children.wait_for(random.random_range(1..20))?;
        children.kill_owner(&path)?;
    }
    children.wait_for(10)?;
    let acknowledged = std::mem::take(&mut children.acknowledged);
    drop(children);

    let history = runtime().block_on(async {
        let kv = open(&path).await?;
        let last = kv.get("counter").await?.unwrap().modified_index;
        let (mut changes, mut history) = (kv.watch_key("counter").after(Revision::new(1)).await?, Vec::new());
        while history.last().is_none_or(|(_, revision)| last > *revision) {
            if let Event::Put(pair) = changes.next().await.unwrap()? {
                history.push((pair.text().unwrap().parse::<u64>().unwrap(), pair.modified_index.get()));
            }
        }
        kv.close().await.map(|()| history)
    })?;
    if let Some(wrong) = history.iter().zip(1..).find(|((number, _), expected)| number != expected) {
        return Err(format!("two processes held the lock, or a write is missing: {wrong:?}").into());
    }
    if let Some(lost) = acknowledged.iter().find(|write| history.binary_search(write).is_err()) {
        return Err(format!("an acknowledged write is lost: {lost:?}").into());
    }
    println!(
        "crash owners: {kills} kills among {PROCESSES} processes, {} acknowledged writes, none lost",
        acknowledged.len()
    );
    Ok(())
}

//! Tests that a shared file store recovers automatically from a full disk, other users' sockets, missing permissions
//! and exhausted file descriptors, provided that the file is intact and some process can write to it.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

use kvdb::prelude::*;
use kvdb::{ErrorKind, Handle};
use rustix::process::{Pid, Resource, Rlimit, Signal, geteuid, getrlimit, kill_process, prlimit};
use tokio::runtime::Runtime;

use crate::command::{DEADLINE, Kvdb, binary, until};

const AUTO: &str = "redb:kvdb.redb";
const SHARED: &str = "redb:kvdb.redb?shared=true";
const WATCH: [&str; 4] = ["watch", "--tree", "k", "--current"];

/// A running command whose lines are awaited with a deadline. It is killed if the test ends first.
struct Process {
    child: Child,
    lines: Receiver<String>,
}

impl Process {
    fn start(mut command: Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let (out, (sender, lines)) = (BufReader::new(child.stdout.take().unwrap()), mpsc::channel());
        std::thread::spawn(move || out.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Self { child, lines }
    }

    /// Starts a watch, and waits until it has printed the keys that exist.
    fn watching(command: Command) -> Self {
        let mut watch = Self::start(command);
        while !watch.line().starts_with("synced") {}
        watch
    }

    fn line(&mut self) -> String {
        self.lines.recv_timeout(DEADLINE).unwrap_or_else(|why| {
            let (_, mut err) = (self.child.kill(), String::new());
            self.child.stderr.take().unwrap().read_to_string(&mut err).unwrap();
            panic!("no next line ({why}): {err}")
        })
    }

    /// Returns the next event of a watch: its kind, its key and its revision.
    fn event(&mut self) -> (String, String, u64) {
        loop {
            let line = self.line();
            let mut fields = line.split('\t').map(str::to_owned);
            let mut field = || fields.next().unwrap();
            let event = (field(), field(), field().parse().unwrap());
            if event.0 != "progress" {
                return event;
            }
        }
    }

    /// Asserts that the next event of a watch is a put of this key.
    fn sees(&mut self, key: &str) {
        let (kind, found, _) = self.event();
        assert_eq!((kind.as_str(), found.as_str()), ("put", key));
    }

    fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).unwrap();
    }

    fn end_by(mut self, signal: Signal) {
        self.signal(signal);
        until("the command ends", || self.child.try_wait().unwrap());
    }

    /// Whether this process has the lock of the file.
    fn owns(&self, file: &Path) -> bool {
        let lock = format!(":{} ", file.metadata().unwrap().ino());
        let descriptors = fs::read_dir(format!("/proc/{}/fdinfo", self.child.id())).unwrap();
        let mut infos = descriptors.filter_map(|descriptor| fs::read_to_string(descriptor.ok()?.path()).ok());
        infos.any(|info| info.lines().any(|line| line.starts_with("lock:") && line.contains(&lock)))
    }

    /// Waits until this process has the file.
    fn takes_over(&mut self, file: &Path) {
        until("the peer takes the file over", || {
            if self.child.try_wait().unwrap().is_some() {
                self.line();
            }
            self.owns(file).then_some(())
        });
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // This fails if it has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Runs the calling test again, with a disk of 32 MiB as its temporary directory. Returns true in that second run.
fn has_small_disk() -> bool {
    const MARK: &str = "KVDB_TEST_SMALL_DISK";
    if std::env::var_os(MARK).is_some() {
        return true;
    }
    let (disk, test) = (tempfile::tempdir().unwrap(), std::thread::current());
    let script = r#"mount -t tmpfs -o size=32m none "$TMPDIR" && exec "$0" --ignored --nocapture --exact "$1""#;
    let mut shell = Command::new("unshare");
    shell.args(["--map-root-user", "--mount", "sh", "-c", script]).arg(std::env::current_exe().unwrap());
    let output = shell.arg(test.name().unwrap()).env("TMPDIR", disk.path()).env(MARK, "1").output().unwrap();
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && out.contains(" 1 passed"), "{out}{err}");
    false
}

/// A log that takes every free byte of its disk, and tries again every millisecond.
struct Log {
    path: PathBuf,
    stop: Sender<()>,
    thread: JoinHandle<()>,
}

impl Log {
    fn fill(path: PathBuf) -> Self {
        let (mut file, (stop, stopped)) = (File::create(&path).unwrap(), mpsc::channel());
        let thread = std::thread::spawn(move || {
            while stopped.recv_timeout(Duration::from_millis(1)) == Err(RecvTimeoutError::Timeout) {
                while file.write_all(&[b'.'; 1 << 16]).is_ok() {}
            }
        });
        let log = Self { path, stop, thread };
        log.wait_until_full();
        log
    }

    fn wait_until_full(&self) {
        until("the disk is full", || (rustix::fs::statvfs(&self.path).unwrap().f_bavail == 0).then_some(()));
    }

    fn remove(self) {
        drop(self.stop);
        self.thread.join().unwrap();
        fs::remove_file(self.path).unwrap();
    }
}

/// One handle that stays open, and the puts that were acknowledged to it.
struct App {
    kv: Handle,
    runtime: Runtime,
    puts: usize,
    acknowledged: Vec<String>,
}

impl App {
    fn open(kvdb: &Kvdb) -> Self {
        let (runtime, file) = (Runtime::new().unwrap(), kvdb.path("kvdb.redb"));
        let uri = format!("redb:{}?shared=true&timeout=1s", file.display());
        let kv = until("the app opens the file", || runtime.block_on(kvdb::connect(&uri)).ok());
        Self { kv, runtime, puts: 0, acknowledged: Vec::new() }
    }

    fn put(&mut self) -> kvdb::Result<()> {
        self.puts += 1;
        let key = format!("k/{}", self.puts);
        self.runtime.block_on(async { self.kv.put(key.as_str(), "v".repeat(2_000)).await })?;
        self.acknowledged.push(key);
        Ok(())
    }

    /// Repeats a put until it succeeds, because a busy machine can need longer than the timeout.
    fn writes(&mut self) {
        until("the app can write", || self.put().ok());
    }

    /// Puts keys until the full disk is the error.
    fn is_refused(&mut self) {
        until("a put names the full disk", || self.put().err().filter(names_the_full_disk));
    }

    /// Asserts that each watch prints every revision once, and that it and the store have all acknowledged puts.
    fn has_lost_nothing(mut self, kvdb: &Kvdb, watches: &mut [Process]) {
        self.writes();
        for watch in watches {
            let mut revision = 1;
            for key in &self.acknowledged {
                loop {
                    let (kind, found, next) = watch.event();
                    revision += 1;
                    assert_eq!((kind.as_str(), next), ("put", revision), "{found}");
                    if found == *key {
                        break;
                    }
                }
            }
        }
        let keys = kvdb.ok(&["--store", AUTO, "--timeout", "60s", "ls", "--keys"]);
        assert!(self.acknowledged.iter().all(|key| keys.lines().any(|line| line == key)), "{keys}");
    }
}

/// Fails for an error that a full disk must not cause. A busy machine can cause errors that do not name the disk.
fn names_the_full_disk(error: &kvdb::Error) -> bool {
    assert!(matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::Unavailable | ErrorKind::Timeout), "{error:?}");
    error.to_string().contains("disk is full")
}

fn watch(kvdb: &Kvdb) -> Process {
    Process::watching(kvdb.command(&[&["--store", AUTO], &WATCH[..]].concat()))
}

/// The owner ends on a full disk. Unless the peers `race` with the log, the log has the reserve before they continue. After few
/// `puts` the file has no free pages, so that a take-over needs room.
fn owner_ends_on_a_full_disk(signal: Signal, puts: usize, race: bool) {
    let kvdb = Kvdb::new();
    let (owner, mut peers, mut app) = (watch(&kvdb), [watch(&kvdb), watch(&kvdb)], App::open(&kvdb));
    (0..puts).for_each(|_| app.writes());
    let log = Log::fill(kvdb.path("log"));
    app.is_refused();
    peers.iter().filter(|_| !race).for_each(|peer| peer.signal(Signal::STOP));
    owner.end_by(signal);
    log.wait_until_full();
    peers.iter().for_each(|peer| peer.signal(Signal::CONT));
    app.is_refused();
    if let Err(error) = app.runtime.block_on(async { app.kv.get("k/1").await }) {
        names_the_full_disk(&error);
    }
    log.remove();
    app.has_lost_nothing(&kvdb, &mut peers);
}

#[test]
#[ignore = "needs: unshare; run: gate"]
fn peers_outlive_an_owner_that_closes_on_a_full_disk() {
    if has_small_disk() {
        owner_ends_on_a_full_disk(Signal::TERM, 1, false);
        owner_ends_on_a_full_disk(Signal::TERM, 50, true);
    }
}

#[test]
#[ignore = "needs: unshare; run: gate"]
fn peers_outlive_an_owner_that_is_killed_on_a_full_disk() {
    if has_small_disk() {
        owner_ends_on_a_full_disk(Signal::KILL, 1, false);
        owner_ends_on_a_full_disk(Signal::KILL, 50, true);
    }
}

#[test]
#[ignore = "needs: unshare; run: gate"]
fn an_owner_outlives_keep_alives_on_a_full_disk() {
    if has_small_disk() {
        [0, 50].into_iter().for_each(keep_alives_on_a_full_disk);
    }
}

/// An owner without `puts` has no reserve yet, so its first keep-alive finds no room.
fn keep_alives_on_a_full_disk(puts: usize) {
    let kvdb = Kvdb::new();
    let id = kvdb.ok(&["--store", AUTO, "lease", "grant", "10m"]);
    let lease = id.trim().parse().unwrap();
    let (mut watches, mut app) = ([watch(&kvdb), watch(&kvdb)], App::open(&kvdb));
    (0..puts).for_each(|_| app.writes());
    let log = Log::fill(kvdb.path("log"));
    app.is_refused();
    // Each one frees a part of the reserve, which the log can take.
    let failed = (0..300).find_map(|_| app.runtime.block_on(app.kv.keep_alive(&lease)).err());
    failed.iter().for_each(|error| _ = names_the_full_disk(error));
    app.is_refused();
    log.remove();
    app.has_lost_nothing(&kvdb, &mut watches);
    kvdb.ok(&["--store", AUTO, "--timeout", "60s", "lease", "keepalive", id.trim()]);
}

const GROUP: u32 = 60_000;
const ALICE: u32 = 60_001;
const BOB: u32 = 60_002;
const CAROL: u32 = 60_003;

/// A file that the users of one group may write, in a directory of [`ALICE`] or of root.
struct Users {
    kvdb: Kvdb,
    store: &'static str,
}

impl Users {
    fn new(store: &'static str, directory_user: u32, directory_mode: u32) -> Self {
        assert!(geteuid().is_root(), "only root can be several users");
        let users = Self { kvdb: Kvdb::new(), store };
        // Another process copies it, because a file cannot be run while a thread of this one has it open for writing.
        assert!(Command::new("cp").arg(binary()).arg(users.kvdb.path("kvdb")).status().unwrap().success());
        users.set_mode("", 0o755);
        fs::create_dir(users.kvdb.path("data")).unwrap();
        users.ok(0, &["put", "first", "1"]);
        chown(users.file(), Some(0), Some(GROUP)).unwrap();
        users.set_mode("data/kvdb.redb", 0o660);
        chown(users.kvdb.path("data"), Some(directory_user), None).unwrap();
        users.set_mode("data", directory_mode);
        users
    }

    fn file(&self) -> PathBuf {
        self.kvdb.path("data/kvdb.redb")
    }

    fn socket(&self) -> PathBuf {
        self.kvdb.path(&format!("data/.kvdb-{}.sock", self.file().metadata().unwrap().ino()))
    }

    fn set_mode(&self, name: &str, mode: u32) {
        fs::set_permissions(self.kvdb.path(name), PermissionsExt::from_mode(mode)).unwrap();
    }

    fn command(&self, user: u32, arguments: &[&str]) -> Command {
        let mut command = Command::new(self.kvdb.path("kvdb"));
        command.args(["--store", self.store, "--timeout", "60s"]).args(arguments).env_remove("KVDB_URL");
        command.current_dir(self.kvdb.path("data")).stdin(Stdio::null()).uid(user).gid(GROUP);
        command
    }

    fn run(&self, user: u32, arguments: &[&str]) -> Output {
        self.command(user, arguments).output().unwrap()
    }

    fn ok(&self, user: u32, arguments: &[&str]) {
        let output = self.run(user, arguments);
        assert!(output.status.success(), "user {user}, {arguments:?}: {output:?}");
    }

    fn watch(&self, user: u32) -> Process {
        Process::watching(self.command(user, &WATCH))
    }

    /// Puts a key as this user, and asserts that it is the next event of each watch.
    fn put<const N: usize>(&self, user: u32, key: &str, watches: [&mut Process; N]) {
        self.ok(user, &["put", key, "v"]);
        watches.into_iter().for_each(|watch| watch.sees(key));
    }
}

#[test]
#[ignore = "needs: root; run: gate"]
fn users_share_beside_the_socket_of_a_killed_owner_in_a_sticky_directory() {
    let users = Users::new(AUTO, 0, 0o1777);
    users.watch(ALICE).end_by(Signal::KILL);
    assert_eq!(users.socket().metadata().unwrap().uid(), ALICE);
    let (mut bob, mut carol) = (users.watch(BOB), users.watch(CAROL));
    users.put(CAROL, "k/1", [&mut bob, &mut carol]);
    users.put(ALICE, "k/2", [&mut bob, &mut carol]);

    // Now two names are blocked.
    bob.end_by(Signal::KILL);
    carol.takes_over(&users.file());
    users.put(BOB, "k/3", [&mut carol]);

    fs::remove_file(users.socket()).unwrap();
    users.put(BOB, "k/4", [&mut carol]);

    let mut alice = users.watch(ALICE);
    carol.end_by(Signal::KILL);
    alice.takes_over(&users.file());
    users.put(CAROL, "k/5", [&mut alice]);
}

/// The app of [`ALICE`] restarts, while [`BOB`], who cannot write the directory, runs `peer`.
fn app_restarts(users: &Users, signal: Signal, peer: &[&str]) -> (Process, Process) {
    let app = users.watch(ALICE);
    let mut command = users.command(BOB, peer);
    command.stdin(Stdio::piped());
    let mut peer = Process::start(command);
    peer.line();
    app.end_by(signal);
    peer.takes_over(&users.file());
    (users.watch(ALICE), peer)
}

#[test]
#[ignore = "needs: root; run: gate"]
fn a_watch_that_cannot_write_the_directory_lets_the_restarted_app_in() {
    for (store, signal) in [(AUTO, Signal::TERM), (SHARED, Signal::TERM), (SHARED, Signal::KILL)] {
        let users = Users::new(store, ALICE, 0o755);
        let (mut app, mut peer) = app_restarts(&users, signal, &WATCH);
        users.put(CAROL, "k/1", [&mut app, &mut peer]);
        // A short command gets in, too, and the file comes back after it.
        app.end_by(signal);
        peer.takes_over(&users.file());
        users.put(ALICE, "k/2", [&mut peer]);
    }
}

#[test]
#[ignore = "needs: root; run: gate"]
fn a_lock_that_cannot_write_the_directory_is_held_through_a_restart_of_the_app() {
    let users = Users::new(SHARED, ALICE, 0o755);
    let job = r#"echo held; read -r _; "$0" put k/fenced v --fenced >/dev/null && echo written"#;
    let lock = ["lock", "job", "--", "sh", "-c", job, "../kvdb"];
    let (mut app, mut peer) = app_restarts(&users, Signal::KILL, &lock);
    assert_eq!(users.run(ALICE, &["lock", "job", "--wait", "0s", "--", "true"]).status.code(), Some(5));
    drop(peer.child.stdin.take());
    assert_eq!(peer.line(), "written");
    app.sees("k/fenced");
    assert!(until("the job ends", || peer.child.try_wait().unwrap()).success());
}

#[test]
#[ignore = "needs: root; run: gate"]
fn several_peers_that_cannot_write_the_directory_let_the_restarted_app_in() {
    let users = Users::new(AUTO, ALICE, 0o755);
    let (mut app, mut peers) = (users.watch(ALICE), [BOB, BOB, BOB, CAROL, CAROL, CAROL].map(|user| users.watch(user)));
    for key in ["k/1", "k/2", "k/3"] {
        app.end_by(Signal::TERM);
        until("a peer takes the file over", || peers.iter().find(|peer| peer.owns(&users.file())).map(drop));
        app = users.watch(ALICE);
        users.put(BOB, key, peers.each_mut());
    }
}

#[test]
#[ignore = "needs: root; run: gate"]
fn errors_name_the_directory_that_nobody_can_write_and_sharing_begins_when_one_can() {
    let mut users = Users::new(SHARED, 0, 0o755);
    let refusal = |users: &Users| String::from_utf8(users.run(BOB, &["put", "k/0", "v"]).stderr).unwrap();
    let err = refusal(&users);
    assert!(err.contains("Make the directory writable, or use `shared=auto`"), "{err}");
    users.store = AUTO;
    let mut owner = users.watch(ALICE);
    let err = refusal(&users);
    assert!(err.contains("write the file's directory"), "{err}");
    users.set_mode("data", 0o777);
    users.put(BOB, "k/1", [&mut owner]);
}

#[test]
#[ignore = "needs: root; run: gate"]
fn a_user_gets_in_who_may_write_the_file_only_since_the_owner_has_started() {
    let users = Users::new(AUTO, ALICE, 0o755);
    chown(users.file(), Some(ALICE), None).unwrap();
    users.set_mode("data/kvdb.redb", 0o600);
    let mut owner = users.watch(ALICE);
    users.set_mode("data/kvdb.redb", 0o660);
    users.put(BOB, "k/1", [&mut owner]);
}

/// Waits until the threads of a watch have slept several times, so that it has tried to take the file over.
fn has_retried(process: &mut Process) {
    let sleeps = |process: &mut Process| -> u64 {
        if process.child.try_wait().unwrap().is_some() {
            process.line();
        }
        let threads = fs::read_dir(format!("/proc/{}/task", process.child.id())).unwrap();
        let statuses = threads.filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("status")).ok());
        let count = |status: String| {
            status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")?.trim().parse::<u64>().ok())
        };
        statuses.filter_map(count).sum()
    };
    let before = sleeps(process);
    until("the watch retries", || (sleeps(process) > before + 10).then_some(()));
}

#[test]
#[ignore = "needs: root; run: gate"]
fn a_peer_outlives_a_take_over_without_rights() {
    for (name, closed, open) in [("data/kvdb.redb", 0o440, 0o660), ("data", 0o700, 0o777)] {
        let users = Users::new(AUTO, 0, 0o777);
        let (owner, mut peer) = (users.watch(0), users.watch(BOB));
        users.set_mode(name, closed);
        owner.end_by(Signal::TERM);
        has_retried(&mut peer);
        users.set_mode(name, open);
        peer.takes_over(&users.file());
        users.put(ALICE, "k/1", [&mut peer]);
    }
}

#[test]
fn a_peer_outlives_a_take_over_without_descriptors() {
    let (kvdb, usual) = (Kvdb::new(), getrlimit(Resource::Nofile));
    let mut owner = watch(&kvdb);
    // Each number lets the take-over fail at a later step.
    for spare in 0..10 {
        let mut peer = watch(&kvdb);
        let open = fs::read_dir(format!("/proc/{}/fd", peer.child.id())).unwrap().count() as u64;
        prlimit(Some(peer.pid()), Resource::Nofile, Rlimit { current: Some(open + spare - 1), ..usual }).unwrap();
        owner.end_by(Signal::KILL);
        has_retried(&mut peer);
        prlimit(Some(peer.pid()), Resource::Nofile, usual).unwrap();
        peer.takes_over(&kvdb.path("kvdb.redb"));
        kvdb.ok(&["--store", AUTO, "--timeout", "60s", "put", "k/1", "v"]);
        peer.sees("k/1");
        owner = peer;
    }
}

#[test]
#[ignore = "needs: unshare; run: gate"]
fn a_refused_write_applies_a_lower_limit_of_the_history() {
    if has_small_disk() {
        let kvdb = Kvdb::new();
        let put = |store| kvdb.run_with(&["--store", store, "put", "a", "-"], &vec![b'v'; 400_000]);
        let refusal = (0..200).map(|_| put("redb:kvdb.redb")).find(|ran| ran.code != 0).unwrap();
        assert!(refusal.err.contains("disk is full"), "{refusal:?}");
        put("redb:kvdb.redb?history_revisions=2");
        assert_eq!(put("redb:kvdb.redb?history_revisions=2").code, 0);
    }
}

#[test]
#[ignore = "needs: unshare; run: gate"]
fn a_lower_limit_of_the_history_frees_a_disk_that_has_room_for_one_commit() {
    if !has_small_disk() {
        return;
    }
    let kvdb = Kvdb::new();
    for _ in 0..40 {
        assert_eq!(kvdb.run_with(&["--store", "redb:kvdb.redb", "put", "a", "-"], &vec![b'v'; 200_000]).code, 0);
    }
    let mut log = File::create(kvdb.path("log")).unwrap();
    while log.write_all(&[b'.'; 1 << 12]).is_ok() {}
    log.set_len(log.metadata().unwrap().len() - (200 << 10)).unwrap();
    let put = || kvdb.run(&["--store", "redb:kvdb.redb?history_revisions=2", "put", "a", "new"]);
    assert!(put().err.contains("disk is full"));
    assert_eq!(put().code, 0);
}

#[test]
#[ignore = "needs: unshare; run: gate"]
fn a_refused_write_does_not_prune_a_file_whose_disk_has_no_room_for_that() {
    if !has_small_disk() {
        return;
    }
    let runtime = Runtime::new().unwrap();
    for free_kibibytes in [16, 200, 1_000, 3_000] {
        let kvdb = Kvdb::new();
        let uri = format!("redb:{}", kvdb.path("kvdb.redb").display());
        runtime.block_on(async {
            let kv = kvdb::connect(&uri).await.unwrap();
            for number in 0..20 {
                kv.put(&format!("k/{}", number % 3), vec![b'v'; 20_000]).await.unwrap();
            }
            kvdb::Kvdb::close(&kv).await.unwrap();
            let mut log = File::create(kvdb.path("log")).unwrap();
            while log.write_all(&[b'.'; 1 << 12]).is_ok() {}
            log.set_len(log.metadata().unwrap().len() - (free_kibibytes << 10)).unwrap();
            let kv = kvdb::connect(&format!("{uri}?history_revisions=2")).await.unwrap();
            for _ in 0..2 {
                assert_eq!(*kv.put("k/1", "new").await.unwrap_err().kind(), ErrorKind::StorageFull);
                assert_eq!(kv.list("k").await.unwrap().len(), 3, "{free_kibibytes} KiB");
            }
            kvdb::Kvdb::close(&kv).await.unwrap();
        });
    }
}

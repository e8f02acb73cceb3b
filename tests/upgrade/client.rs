//! Starts a peer of either version and talks to it.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::time::{Duration, Instant};

/// Longer than a lease of the default TTL outlives its holder on any store.
const PATIENCE: Duration = Duration::from_secs(90);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Version {
    Released,
    Present,
}

/// A running peer. Dropping it kills the process, which releases nothing.
pub(crate) struct Client {
    pub(crate) version: Version,
    process: Child,
    answers: Receiver<String>,
}

impl Client {
    pub(crate) fn start(version: Version, uri: &str, domain: &str, id: &str) -> Self {
        let mut command = Command::new(match version {
            Version::Released => std::env::var_os("KVDB_RELEASED_PEER").expect("run this by `./test upgrade`").into(),
            Version::Present => std::env::current_exe().unwrap(),
        });
        command.args(["peer", uri, domain, id]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        let (sender, answers) = channel();
        std::thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Self { version, process, answers }
    }

    /// Sends a command without waiting for its answer.
    pub(crate) fn send(&self, command: &str) {
        writeln!(self.process.stdin.as_ref().unwrap(), "{command}").unwrap();
    }

    #[track_caller]
    pub(crate) fn answer(&self) -> String {
        match self.answers.recv_timeout(PATIENCE) {
            Ok(answer) if !answer.starts_with("error: ") => answer,
            failure => panic!("{:?}: {failure:?}", self.version),
        }
    }

    /// Returns the next answer, even if it is an error.
    #[track_caller]
    pub(crate) fn answer_or_error(&self) -> String {
        self.answers.recv_timeout(PATIENCE).unwrap()
    }

    #[track_caller]
    pub(crate) fn ask(&self, command: &str) -> String {
        self.send(command);
        self.answer()
    }

    #[track_caller]
    pub(crate) fn number(&self, command: &str) -> u64 {
        self.ask(command).parse().unwrap()
    }

    #[track_caller]
    pub(crate) fn says(&self, command: &str, wanted: &str) {
        assert_eq!(self.ask(command), wanted, "{:?}: `{command}`", self.version);
    }

    #[track_caller]
    pub(crate) fn does(&self, command: &str) {
        self.says(command, "ok");
    }

    /// Repeats a command until it has this answer.
    #[track_caller]
    pub(crate) fn eventually_says(&self, command: &str, wanted: &str) {
        kvdb_test_helpers::until_blocking(&format!("`{command}` returns {wanted}"), || self.ask(command) == wanted);
    }

    /// Waits until this peer sees `count` clients in the queue of a lock. The last command of `other` must not end.
    #[track_caller]
    pub(crate) fn sees_waiting(&self, other: &Self, lock: &str, count: u64) {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let queued = self.number(&format!("queued {lock}"));
            other.still_waits();
            if queued == count {
                return;
            }
            assert!(Instant::now() < deadline, "{:?} sees {queued} at `{lock}`, not {count}", self.version);
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    #[track_caller]
    pub(crate) fn still_waits(&self) {
        assert_eq!(self.answers.try_recv(), Err(TryRecvError::Empty), "{:?} does not wait", self.version);
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

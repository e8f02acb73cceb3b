//! The processes of one side of a row: a producer and its workers.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::rc::Rc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::worker::Tally;
use crate::pairs::{Side, Work};
use crate::rows::Failure;

/// How long workers run before they are measured: they connect, and get their leases.
const WARM_UP: Duration = Duration::from_millis(500);

/// The first round's backlog. Each later round gets twice as many jobs as the previous round consumed.
const FIRST_BACKLOG: u64 = 4000;

/// How long workers stay idle before jobs arrive, and the interval for polling their tallies afterwards.
const REST: Duration = Duration::from_millis(150);

const LONGEST_WAIT: Duration = Duration::from_secs(30);

/// Returns the command of a worker process of this queue.
pub(super) type Program = Rc<dyn Fn(&str) -> Command>;

#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    pub(super) processes: usize,
    pub(super) concurrency: usize,
    pub(super) load: Load,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Load {
    /// Measures the rate at which the workers drain a backlog.
    Backlog,
    /// Adds this many jobs while the workers are idle, and measures the jobs' median wait.
    Arrivals(usize),
    /// Like `Arrivals`, but the producer adds each job after the previous one is acknowledged, instead of all in one
    /// request.
    Series(usize),
}

/// Dropping it kills the process.
struct Process {
    child: Child,
    replies: BufReader<ChildStdout>,
}

impl Process {
    fn start(mut command: Command) -> Result<Self, Failure> {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let replies = BufReader::new(child.stdout.take().ok_or("no pipe from the worker")?);
        Ok(Self { child, replies })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// Sends a command to all processes, and then reads their replies.
fn ask(processes: &mut [Process], command: &str) -> Result<Vec<Tally>, Failure> {
    for process in &mut *processes {
        writeln!(process.child.stdin.as_mut().ok_or("no pipe to the worker")?, "{command}")?;
    }
    let reply = |process: &mut Process| {
        let mut line = String::new();
        process.replies.read_line(&mut line)?;
        serde_json::from_str(&line).map_err(|_| Failure::from("a worker has ended; see its message above"))
    };
    processes.iter_mut().map(reply).collect()
}

/// One side's producer and workers. The processes start with the first round, and the workers run only during this
/// side's rounds.
pub(super) struct Fleet {
    program: Program,
    queue: String,
    shape: Shape,
    producer: Vec<Process>,
    workers: Vec<Process>,
    /// The jobs in the queue.
    backlog: u64,
    wanted_backlog: u64,
    /// The CPU time of the workers while they were measured.
    cpu: Duration,
}

impl Fleet {
    pub(super) fn new(program: &Program, queue: String, shape: Shape) -> Self {
        Self {
            program: Rc::clone(program),
            queue,
            shape,
            producer: Vec::new(),
            workers: Vec::new(),
            backlog: 0,
            wanted_backlog: FIRST_BACKLOG,
            cpu: Duration::ZERO,
        }
    }

    fn add(&mut self, jobs: u64) -> Result<(), Failure> {
        self.backlog += jobs;
        let command = if matches!(self.shape.load, Load::Series(_)) { "add-each" } else { "add" };
        ask(&mut self.producer, &format!("{command} {jobs}")).map(drop)
    }

    fn ask_workers(&mut self, command: &str) -> Result<Vec<Tally>, Failure> {
        let tallies = ask(&mut self.workers, command)?;
        self.backlog = self.backlog.saturating_sub(tallies.iter().map(|tally| tally.jobs).sum());
        Ok(tallies)
    }

    /// Starts the workers, measures them, and stops them.
    fn while_running<T>(&mut self, measure: impl FnOnce(&mut Self) -> Result<T, Failure>) -> Result<T, Failure> {
        let cpu = |tallies: Vec<Tally>| Duration::from_micros(tallies.iter().map(|tally| tally.cpu).sum());
        self.ask_workers(&format!("start {}", self.shape.concurrency))?;
        sleep(WARM_UP);
        let before = cpu(self.ask_workers("count")?);
        let result = measure(self)?;
        let after = cpu(self.ask_workers("count")?);
        self.cpu += after - before;
        self.ask_workers("stop")?;
        Ok(result)
    }

    fn drain(&mut self, window: Duration) -> Result<Work, Failure> {
        loop {
            self.add(self.wanted_backlog.saturating_sub(self.backlog))?;
            let before = self.backlog;
            let tallies = self.while_running(|fleet| {
                sleep(window);
                fleet.ask_workers("count")
            })?;
            self.wanted_backlog = FIRST_BACKLOG.max(2 * (before - self.backlog));
            // The round does not count if the queue ran empty.
            if self.backlog > 0 {
                let rate = tallies.iter().map(|tally| tally.jobs as f64 * 1e6 / tally.elapsed as f64).sum();
                return Ok(Work::Rate(tallies.iter().map(|tally| tally.jobs).sum(), rate));
            }
        }
    }

    fn wait_for_arrivals(&mut self, jobs: usize, window: Duration) -> Result<Work, Failure> {
        let began = Instant::now();
        let mut waits = Vec::new();
        while began.elapsed() < window || self.backlog > 0 || waits.is_empty() {
            if began.elapsed() > window + LONGEST_WAIT {
                return Err("the workers do not start their jobs".into());
            }
            if self.backlog == 0 {
                sleep(REST);
                self.add(jobs as u64)?;
            }
            sleep(REST);
            waits.extend(self.ask_workers("count")?.into_iter().flat_map(|tally| tally.waits));
        }
        waits.sort_unstable();
        let median = waits.get(waits.len() / 2).copied().unwrap_or_default();
        Ok(Work::Latency(waits.len() as u64, Duration::from_micros(median)))
    }
}

impl Side for Fleet {
    fn run(&mut self, window: Duration) -> Result<Work, Failure> {
        if self.workers.is_empty() {
            self.producer.push(Process::start((self.program)(&self.queue))?);
            for _ in 0..self.shape.processes {
                self.workers.push(Process::start((self.program)(&self.queue))?);
            }
        }
        match self.shape.load {
            Load::Backlog => self.drain(window),
            Load::Arrivals(jobs) | Load::Series(jobs) => {
                self.while_running(|fleet| fleet.wait_for_arrivals(jobs, window))
            }
        }
    }

    fn other_cpu(&self) -> Option<Duration> {
        Some(self.cpu)
    }
}

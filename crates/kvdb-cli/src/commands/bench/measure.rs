//! Runs many clients at the same time and records how long each operation takes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use indicatif::ProgressBar;
use kvdb::{Error, ErrorKind};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::Bench;
use super::workload::Workload;

#[derive(Debug)]
pub(super) struct Results {
    pub(super) elapsed: Duration,
    pub(super) interrupted: bool,
    /// The first error of a client, which has ended the benchmark.
    pub(super) error: Option<Error>,
    /// In nanoseconds.
    times: Histogram<u64>,
}

impl Results {
    pub(super) fn ops(&self) -> u64 {
        self.times.len()
    }

    /// Operations per second.
    #[expect(clippy::cast_precision_loss, reason = "a rate is read to a few digits")]
    pub(super) fn rate(&self) -> f64 {
        self.ops() as f64 / self.elapsed.as_secs_f64().max(f64::MIN_POSITIVE)
    }

    /// The latency of this quantile in nanoseconds.
    pub(super) fn percentile(&self, quantile: f64) -> u64 {
        self.times.value_at_quantile(quantile)
    }

    #[expect(clippy::cast_precision_loss, reason = "a time is read to a few digits")]
    pub(super) fn percentile_us(&self, quantile: f64) -> f64 {
        self.percentile(quantile) as f64 / 1_000.0
    }
}

/// Runs the clients until `--ops` or `--duration` is reached, `stop` resolves or a client fails. Returns the
/// results so far.
pub(super) async fn measure(
    bench: &Bench,
    workload: &Workload,
    stop: impl Future,
    bar: &ProgressBar,
) -> kvdb::Result<Results> {
    // Three significant digits; the range grows as needed.
    let times = Histogram::new(3).map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))?;
    let mut results = Results { elapsed: Duration::ZERO, interrupted: false, error: None, times };
    let left = Arc::new(AtomicU64::new(bench.ops.unwrap_or(u64::MAX)));
    let (stopping, stopped) = watch::channel(false);
    let begin = Instant::now();
    let mut tasks = JoinSet::new();
    for number in 0..bench.clients {
        let (workload, left, stopped, bar) = (workload.clone(), Arc::clone(&left), stopped.clone(), bar.clone());
        let mut times = results.times.clone();
        tasks.spawn(async move {
            let outcome = client(&workload, number, &left, stopped, &bar, &mut times).await;
            (outcome, times)
        });
    }
    let time_limit = tokio::time::sleep(bench.duration);
    tokio::pin!(time_limit, stop);
    loop {
        tokio::select! {
            () = &mut time_limit, if bench.ops.is_none() && !*stopping.borrow() => drop(stopping.send_replace(true)),
            _ = &mut stop, if !*stopping.borrow() => {
                results.interrupted = true;
                stopping.send_replace(true);
            }
            ended = tasks.join_next() => {
                let Some(ended) = ended else { break };
                let outcome = match ended {
                    Ok((outcome, times)) => {
                        let _ = results.times.add(times);
                        outcome
                    }
                    Err(panic) => {
                        Err(Error::new(ErrorKind::Internal, "a client of the benchmark panicked").with_source(panic))
                    }
                };
                if let Err(error) = outcome {
                    stopping.send_replace(true);
                    results.error.get_or_insert(error);
                }
            }
        }
    }
    results.elapsed = begin.elapsed();
    Ok(results)
}

/// Runs operations sequentially. An operation that is still running when the benchmark stops is cancelled, not counted.
async fn client(
    workload: &Workload,
    number: u32,
    left: &AtomicU64,
    mut stopped: watch::Receiver<bool>,
    bar: &ProgressBar,
    times: &mut Histogram<u64>,
) -> kvdb::Result<()> {
    let mut client = workload.client(number).await?;
    let visible = !bar.is_hidden();
    while !*stopped.borrow() && take(left) {
        let begin = Instant::now();
        tokio::select! {
            biased;
            done = client.run_once() => done?,
            _ = stopped.changed() => break,
        }
        // This fails only for a time that is longer than any benchmark.
        let _ = times.record(u64::try_from(begin.elapsed().as_nanos()).unwrap_or(u64::MAX));
        if visible {
            bar.inc(1);
        }
        // Yield, because operations that never wait would otherwise starve the other clients.
        tokio::task::coop::consume_budget().await;
    }
    Ok(())
}

/// Takes one of the remaining operations. Returns whether there was one.
fn take(left: &AtomicU64) -> bool {
    left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok()
}

//! Tests the examples in `docs/queues.md`, and examples of the patterns that the page only describes.

use std::sync::Arc;

use kvdb::prelude::*;
use kvdb::recipes::{Queue, RunningJob};
use tokio_util::sync::CancellationToken;

/// The state of a service, from which its handlers borrow.
struct App {
    kv: Handle,
    stop: CancellationToken,
}

impl App {
    async fn send(&self, job: RunningJob) -> anyhow::Result<()> {
        self.kv.put("sent", job.value.clone()).await?;
        Ok(())
    }
}

/// Spawns a worker, which needs its future to be `Send`, and wants it to finish a job of this queue.
async fn run_spawned<W>(queue: &str, worker: impl FnOnce(Arc<App>) -> W) -> anyhow::Result<()>
where
    W: Future<Output = anyhow::Result<()>> + Send + 'static,
{
    let app = Arc::new(App { kv: kvdb::sim::Sim::new().client("a")?, stop: CancellationToken::new() });
    let queue = Queue::new(&app.kv, queue);
    queue.put_value(&5).await?;
    let running = tokio::spawn(worker(Arc::clone(&app)));
    super::until(async || queue.is_empty().await).await;
    assert!(queue.dead_jobs().await?.is_empty());
    app.stop.cancel();
    running.await?
}

/// Checks that a worker sends a job of this queue, whenever it crashes.
fn sends_despite_a_crash(queue: &str, worker: impl AsyncFn(&App) -> anyhow::Result<()>) {
    super::with_crashes(async |trial| {
        Queue::new(&trial.observer, queue).put("hello").await?;
        let process = async |kv: &Handle| {
            let app = App { kv: kv.clone(), stop: CancellationToken::new() };
            let stop = async {
                trial.drained(queue).await;
                app.stop.cancel();
                Ok(())
            };
            tokio::try_join!(worker(&app), stop)
        };
        trial.run(process).await?;
        assert_eq!(trial.observer.get("sent").await?.unwrap().value, "hello");
        Ok(())
    });
}

mod first {
    use kvdb::prelude::*;
    use kvdb::recipes::{Queue, RunningJob};
    use std::time::Duration;

    async fn work(kv: &Handle, stop: impl Future) -> kvdb::Result<()> {
        let emails = Queue::new(kv, "emails").concurrency(8).job_timeout(Duration::from_secs(60));
        emails.put_value("ann").await?; // in any process
        emails.run_until(stop, send).await
    }

    async fn send(job: RunningJob) -> anyhow::Result<()> {
        let user: String = job.json()?; // after an error, the job is retried
        println!("welcome, {user}");
        Ok(()) // finishes the job
    }

    #[tokio::test(start_paused = true)]
    async fn a_good_job_is_finished_and_a_new_kind_waits_for_a_newer_replica() -> anyhow::Result<()> {
        let kv = kvdb::sim::Sim::new().client("a")?;
        let emails = Queue::new(&kv, "emails");
        emails.put_value(&["ann", "bob"]).await?;
        tokio::spawn(async move { work(&kv, tokio::time::sleep(Duration::from_secs(600))).await }).await??;
        assert_eq!(emails.len().await?, 1);
        assert!(emails.dead_jobs().await?.is_empty());

        let newer = async |job: RunningJob| job.json::<Vec<String>>().map(drop);
        emails.run_until(crate::pages::until(async || emails.is_empty().await), newer).await?;
        assert!(emails.dead_jobs().await?.is_empty());
        Ok(())
    }

    #[test]
    fn no_job_is_left_after_a_crash() {
        crate::pages::with_crashes(async |trial| {
            trial.run(async |kv| work(kv, trial.drained("emails")).await).await?;
            assert!(Queue::new(&trial.observer, "emails").is_empty().await?);
            Ok(())
        });
    }
}

mod payment {
    use kvdb::prelude::*;
    use kvdb::recipes::RunningJob;

    async fn book(kv: &Handle, job: RunningJob) -> kvdb::Result<()> {
        let amount: u64 = job.json()?;
        let booked = format!("booked/{}", job.id);
        let booking = kv.run_transaction(async |tx| {
            if tx.get(&booked).await?.is_none() {
                let balance: u64 = tx.get_value("balances/ann").await?.unwrap_or(0);
                tx.put_value("balances/ann", &(balance + amount))?;
                tx.put(&booked, "yes")?; // a later attempt finds this key
            }
            Ok::<_, kvdb::Error>(())
        });
        booking.fenced_by(&job).await?; // refused if another worker has the job by now
        job.finish_with([txn::delete(&booked)]).await
    }

    #[test]
    fn each_payment_is_booked_once_although_work_is_repeated() {
        use kvdb::recipes::Queue;
        use kvdb::sim::{Fault, Profile, Seeds};
        use std::cell::Cell;
        use tokio_util::sync::CancellationToken;

        use crate::pages::{SECOND, until};

        let repeated_bookings = Cell::new(0);
        for profile in [Profile::Etcd, Profile::Consul] {
            Seeds::new(profile).count(4).run(async |sim| {
                let observer = sim.client("observer")?;
                sim.spare("observer");
                let payments = Queue::new(&observer, "payments");
                for second in 0..100 {
                    payments.after(second * SECOND).put("5").await?;
                }
                let stop = CancellationToken::new();
                let worker = async |name| {
                    let kv = sim.client(name)?;
                    let work = async |job: RunningJob| {
                        let is_booked = observer.get(&format!("booked/{}", job.id)).await?.is_some();
                        repeated_bookings.set(repeated_bookings.get() + u32::from(is_booked));
                        book(&kv, job).await
                    };
                    Queue::new(&kv, "payments").run_until(stop.cancelled(), work).await
                };
                let faults = async {
                    let kinds = [Fault::Cut, Fault::LostReply, Fault::Delay, Fault::EndedLeases];
                    sim.random_faults(&kinds, 100 * SECOND).await;
                    until(async || payments.is_empty().await).await;
                    stop.cancel();
                    Ok(())
                };
                tokio::try_join!(worker("a"), worker("b"), faults)?;
                assert_eq!(observer.get_value("balances/ann").await?, Some(500));
                assert_eq!(observer.count("booked").await?, 0);
                Ok::<_, kvdb::Error>(())
            });
        }
        assert!(repeated_bookings.get() > 0, "no fault came between a booking and the end of its job");
    }

    #[tokio::test(start_paused = true)]
    async fn it_runs_in_a_task_of_its_own() -> anyhow::Result<()> {
        super::run_spawned("payments", |app| async move {
            Ok(kvdb::recipes::Queue::new(&app.kv, "payments")
                .run_until(app.stop.cancelled(), |job| book(&app.kv, job))
                .await?)
        })
        .await
    }

    #[test]
    fn a_payment_is_booked_once_after_a_crash() {
        crate::pages::with_crashes(async |trial| {
            let payments = |kv: &Handle| kvdb::recipes::Queue::new(kv, "payments");
            payments(&trial.observer).put("5").await?;
            trial.run(async |kv| payments(kv).run_until(trial.drained("payments"), |job| book(kv, job)).await).await?;
            assert_eq!(trial.observer.get_value("balances/ann").await?, Some(5));
            assert_eq!(trial.observer.count("booked").await?, 0);
            Ok(())
        });
    }
}

mod job_id {
    use kvdb::prelude::*;
    use kvdb::recipes::Queue;
    use std::time::Duration;

    /// Stores a trial together with the id of its reminder, so that a purchase can cancel the reminder.
    async fn start_trial(kv: &Handle, mail: &Queue, user: &str) -> kvdb::Result<()> {
        let reminder = mail.after(Duration::from_secs(30 * 24 * 3600)).put_value_op(user)?;
        let id = reminder.key().rsplit('/').next().unwrap_or_default().to_owned();
        let trial = format!("trials/{user}");
        let start = kv.txn().when(txn::absent(&trial)).then(txn::put(&trial, id)).then(reminder);
        start.await.map(drop) // a repeated call finds the trial, and adds no second reminder
    }

    #[tokio::test(start_paused = true)]
    async fn the_stored_id_cancels_the_reminder() -> anyhow::Result<()> {
        let kv = kvdb::sim::Sim::new().client("a")?;
        let mail = Queue::new(&kv, "mail");
        let client = kv.clone();
        tokio::spawn(async move { start_trial(&client, &Queue::new(&client, "mail"), "ann").await }).await??;
        assert!(mail.cancel(kv.get("trials/ann").await?.unwrap().text().unwrap()).await?);
        assert!(mail.is_empty().await?);
        Ok(())
    }

    #[test]
    fn a_repeated_call_leaves_no_second_reminder() {
        crate::pages::with_crashes(async |trial| {
            trial.run(async |kv| start_trial(kv, &Queue::new(kv, "mail"), "ann").await).await?;
            let mail = Queue::new(&trial.observer, "mail");
            assert!(mail.cancel(trial.observer.get("trials/ann").await?.unwrap().text().unwrap()).await?);
            assert!(mail.is_empty().await?);
            Ok(())
        });
    }
}

mod retries {
    use kvdb::prelude::*;
    use kvdb::recipes::{Queue, RunningJob};
    use std::time::Duration;

    enum Reply {
        Accepted,
        RetryAfter(Duration),
    }

    trait Client {
        async fn post(&self, body: &[u8]) -> anyhow::Result<Reply>;
    }

    async fn deliver(kv: &Handle, client: &impl Client, stop: impl Future) -> kvdb::Result<()> {
        let hooks = Queue::new(kv, "hooks").backoff(Duration::from_secs(1), Duration::from_secs(3600));
        hooks.run_until(stop, |job| call(client, job)).await
    }

    async fn call(client: &impl Client, job: RunningJob) -> anyhow::Result<()> {
        if let Reply::RetryAfter(pause) = client.post(&job.value).await? {
            job.snooze(pause).await?;
        }
        Ok(())
    }

    /// It fails, asks for a pause of a minute, and then accepts.
    #[derive(Default)]
    struct Server {
        calls: std::cell::RefCell<Vec<tokio::time::Instant>>,
    }

    impl Client for Server {
        async fn post(&self, _: &[u8]) -> anyhow::Result<Reply> {
            self.calls.borrow_mut().push(tokio::time::Instant::now());
            match self.calls.borrow().len() {
                1 => anyhow::bail!("503"),
                2 => Ok(Reply::RetryAfter(Duration::from_secs(60))),
                _ => Ok(Reply::Accepted),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_gets_the_backoff_and_a_refusal_its_pause() -> anyhow::Result<()> {
        let kv = kvdb::sim::Sim::new().client("a")?;
        let hooks = Queue::new(&kv, "hooks");
        hooks.put("paid").await?;
        let server = Server::default();
        deliver(&kv, &server, crate::pages::until(async || hooks.is_empty().await)).await?;
        let [failed, refused, accepted] = server.calls.take()[..] else { anyhow::bail!("not three calls") };
        assert!((1..=2).contains(&(refused - failed).as_secs()));
        assert_eq!((accepted - refused).as_secs(), 60);
        Ok(())
    }

    impl Client for super::App {
        async fn post(&self, _: &[u8]) -> anyhow::Result<Reply> {
            Ok(Reply::Accepted)
        }
    }

    /// It asks for a short pause, and then accepts.
    #[derive(Default)]
    struct BusyServer {
        calls: std::cell::Cell<u32>,
    }

    impl Client for BusyServer {
        async fn post(&self, _: &[u8]) -> anyhow::Result<Reply> {
            self.calls.set(self.calls.get() + 1);
            Ok(if self.calls.get() == 1 { Reply::RetryAfter(Duration::from_millis(5)) } else { Reply::Accepted })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn it_runs_in_a_task_of_its_own() -> anyhow::Result<()> {
        super::run_spawned("hooks", |app| async move { Ok(deliver(&app.kv, &*app, app.stop.cancelled()).await?) }).await
    }

    #[test]
    fn a_snoozed_job_is_delivered_after_a_crash() {
        crate::pages::with_crashes(async |trial| {
            Queue::new(&trial.observer, "hooks").put("paid").await?;
            let server = BusyServer::default();
            trial.run(async |kv| deliver(kv, &server, trial.drained("hooks")).await).await?;
            assert!((2..=3).contains(&server.calls.get()));
            Ok(())
        });
    }
}

mod unique_until_it_begins {
    use kvdb::prelude::*;
    use kvdb::recipes::{Queue, RunningJob};

    /// Returns false if a job for this document is already waiting.
    async fn request_reindex(kv: &Handle, reindexing: &Queue, document: u64) -> kvdb::Result<bool> {
        let marker = format!("stale/{document}");
        let add = kv.txn().when(txn::absent(&marker)).then(txn::put(&marker, "yes"));
        Ok(add.then(reindexing.put_value_op(&document)?).await?.succeeded)
    }

    async fn reindex(kv: &Handle, job: RunningJob) -> kvdb::Result<()> {
        let document: u64 = job.json()?;
        // From now on, a request adds a new job. Unlike `kv.delete`, this succeeds on a retry, when the marker is already gone.
        kv.txn().then(txn::delete(format!("stale/{document}"))).await?.or_err()?;
        let text: Option<String> = kv.get_value(&format!("documents/{document}")).await?;
        println!("indexing {text:?}");
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_is_dropped_only_while_a_job_waits() -> anyhow::Result<()> {
        for profile in kvdb::sim::Profile::ALL {
            let kv = kvdb::sim::Sim::like(*profile).client("a")?;
            let running = tokio::spawn(async move {
                let reindexing = Queue::new(&kv, "reindexing");
                let request = || request_reindex(&kv, &reindexing, 7);
                assert_eq!([request().await?, request().await?], [true, false]);
                let stop = tokio::sync::Notify::new();
                let work = async |job| {
                    reindex(&kv, job).await?;
                    stop.notify_one();
                    request().await.map(drop)
                };
                reindexing.run_until(stop.notified(), work).await?;
                assert!(!request().await?);
                reindexing.len().await
            });
            assert_eq!(running.await??, 1);
        }
        Ok(())
    }

    #[test]
    fn a_repeated_request_adds_one_job() {
        crate::pages::with_crashes(async |trial| {
            trial.run(async |kv| request_reindex(kv, &Queue::new(kv, "reindexing"), 7).await).await?;
            assert_eq!(Queue::new(&trial.observer, "reindexing").len().await?, 1);
            Ok(())
        });
    }

    #[test]
    fn a_retry_finishes_the_job_and_allows_the_next_one() {
        crate::pages::with_crashes(async |trial| {
            let queue = |kv: &Handle| Queue::new(kv, "reindexing").tries(3);
            let request = async || request_reindex(&trial.observer, &queue(&trial.observer), 7).await;
            request().await?;
            trial
                .run(async |kv| queue(kv).run_until(trial.drained("reindexing"), |job| reindex(kv, job)).await)
                .await?;
            assert!(request().await?);
            Ok(())
        });
    }
}

mod results {
    use anyhow::Context as _;
    use kvdb::recipes::{Queue, RunningJob};
    use std::time::Duration;

    /// Requests for the same report share one job, and then its result for an hour.
    async fn export_url(exports: &Queue, report: u64) -> anyhow::Result<String> {
        let new_job = exports.with_key(format!("report/{report}")).keep_finished(Duration::from_hours(1));
        let id = new_job.put_value(&report).await?;
        let ended = tokio::time::timeout(Duration::from_secs(60), exports.wait(&id)).await??;
        let job = ended.context("the export's record has expired")?;
        let url: Option<String> = job.result_value()?;
        url.with_context(|| format!("the export is {}", job.state)) // cancelled or dead
    }

    async fn export(job: RunningJob) -> kvdb::Result<()> {
        let report: u64 = job.json()?;
        let url = format!("https://example.com/exports/{report}.csv"); // upload the file here
        job.finish_with_value(&url).await
    }

    #[tokio::test(start_paused = true)]
    async fn requests_share_a_job_and_its_result_for_an_hour() -> anyhow::Result<()> {
        use crate::pages::SECOND;
        use tokio::time::sleep;

        for profile in kvdb::sim::Profile::ALL {
            let sim = kvdb::sim::Sim::like(*profile);
            let exports = Queue::new(&sim.client("a")?, "exports");
            let runs = std::cell::Cell::new(0);
            let counted = |job| {
                runs.set(runs.get() + 1);
                export(job)
            };
            let work = async { anyhow::Ok(exports.run_until(sleep(60 * SECOND), counted).await?) };
            let (first, second, ()) = tokio::try_join!(export_url(&exports, 7), export_url(&exports, 7), work)?;
            assert_eq!(first, "https://example.com/exports/7.csv");
            assert_eq!(second, first);
            assert_eq!(export_url(&exports, 7).await?, first);
            assert_eq!(runs.get(), 1);

            // The next request adds a job, and times out because no worker is left.
            sleep(3600 * SECOND).await;
            assert!(export_url(&exports, 7).await.unwrap_err().is::<tokio::time::error::Elapsed>());
            assert_eq!(exports.len().await?, 1);
        }
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_fails_if_its_running_job_is_cancelled() -> anyhow::Result<()> {
        let sim = kvdb::sim::Sim::new();
        let exports = Queue::new(&sim.client("a")?, "exports");
        let producer = exports.clone();
        let request = tokio::spawn(async move { export_url(&producer, 7).await });
        let job = exports.next().await?;
        assert!(exports.cancel_running(&job.id).await?);
        assert_eq!(request.await?.unwrap_err().to_string(), "the export is cancelled");
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn it_runs_in_a_task_of_its_own() -> anyhow::Result<()> {
        super::run_spawned("exports", |app| async move {
            Ok(Queue::new(&app.kv, "exports").run_until(app.stop.cancelled(), export).await?)
        })
        .await
    }

    #[test]
    fn a_repeated_request_gets_the_result_of_one_job() {
        crate::pages::with_crashes(async |trial| {
            let exports = Queue::new(&trial.observer, "exports");
            let stop = trial.until(async || has_result(&exports).await);
            let work = async { anyhow::Ok(exports.run_until(stop, export).await?) };
            let request = trial.run(async |kv| export_url(&Queue::new(kv, "exports"), 7).await);
            let (url, ()) = tokio::try_join!(request, work)?;
            assert_eq!(url, "https://example.com/exports/7.csv");
            assert!(exports.is_empty().await?);
            assert_eq!(exports.jobs(kvdb::recipes::JobState::Finished, 2).await?.len(), 1);
            Ok(())
        });
    }

    async fn has_result(exports: &Queue) -> kvdb::Result<bool> {
        Ok(exports.job_by_key("report/7").await?.is_some_and(|job| job.result.is_some()))
    }
}

mod breaker {
    use kvdb::prelude::*;
    use kvdb::recipes::{Queue, RunningJob};
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};
    use tokio_util::sync::CancellationToken;

    const MOST_FAILURES: u32 = 20;

    async fn work<W>(kv: &Handle, stop: &CancellationToken, send: impl Fn(RunningJob) -> W) -> anyhow::Result<()>
    where
        W: Future<Output = anyhow::Result<()>>,
    {
        let failures = Arc::new(AtomicU32::new(0));
        let give_up = stop.child_token();
        let mail = Queue::new(kv, "mail").on_failure({
            let failures = Arc::clone(&failures);
            let give_up = give_up.clone();
            move |_, _| {
                if failures.fetch_add(1, Ordering::Relaxed) + 1 >= MOST_FAILURES {
                    give_up.cancel();
                }
            }
        });
        let counted = async |job| send(job).await.inspect(|()| failures.store(0, Ordering::Relaxed));
        mail.run_until(give_up.cancelled(), counted).await?;
        anyhow::ensure!(stop.is_cancelled(), "{MOST_FAILURES} jobs in a row have failed");
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn only_failures_in_a_row_stop_the_worker_and_no_job_is_lost() -> anyhow::Result<()> {
        let kv = kvdb::sim::Sim::new().client("a")?;
        let mail = Queue::new(&kv, "mail");
        for _ in 0..100 {
            mail.put("ann").await?;
        }
        let stop = CancellationToken::new();
        let attempts = std::cell::Cell::new(0);
        let is_broken = std::cell::Cell::new(true);
        let send = async |_| {
            attempts.set(attempts.get() + 1);
            anyhow::ensure!(!is_broken.get() && attempts.get() % 2 == 0, "no route to host");
            Ok(())
        };
        let error = work(&kv, &stop, &send).await.unwrap_err();
        assert_eq!(error.to_string(), "20 jobs in a row have failed");
        assert_eq!(attempts.get(), 20);
        assert_eq!(mail.len().await?, 100);

        is_broken.set(false);
        let drained = async {
            crate::pages::until(async || Ok(mail.len().await? < 20)).await;
            stop.cancel();
            Ok(())
        };
        tokio::try_join!(work(&kv, &stop, &send), drained)?;
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn it_runs_in_a_task_of_its_own() -> anyhow::Result<()> {
        super::run_spawned("mail", |app| async move { work(&app.kv, &app.stop, |job| app.send(job)).await }).await
    }

    #[test]
    fn a_crash_loses_no_job() {
        super::sends_despite_a_crash("mail", async |app| work(&app.kv, &app.stop, |job| app.send(job)).await);
    }
}

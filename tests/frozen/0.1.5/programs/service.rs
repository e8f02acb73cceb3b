use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use kvdb::prelude::*;
use kvdb::recipes::{Election, Once, OnceTurn, Queue, QueueStats, RunningJob, Shard, Shards, Term, shard_of};
use metrics::{counter, describe_counter, describe_gauge, gauge};
use metrics_exporter_prometheus::{BuildError, PrometheusBuilder, PrometheusHandle};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

const SHARDS: u32 = 12;
const TICK: Duration = Duration::from_secs(2);
const JOB_TIMEOUT: Duration = Duration::from_secs(60);

/// The bounds of the histograms, in seconds.
const BUCKETS: [f64; 8] = [0.001, 0.005, 0.025, 0.1, 0.5, 2.5, 10.0, 60.0];

/// One replica.
#[derive(Clone)]
struct Service {
    kv: Handle,
    mail: Queue,
    /// The pace of the work.
    tick: Duration,
    /// The JSON string in the key `config/greeting`.
    greeting: watch::Receiver<String>,
    /// The shards that this replica owns or has owned.
    shards: watch::Sender<BTreeMap<u32, Shard>>,
}

impl Service {
    /// Waits through an outage, because the first read of the configuration needs the store.
    async fn start(kv: Handle) -> kvdb::Result<Self> {
        kv.add_wrapper("metrics", &Options::new())?;
        let greeting = through_outages(|| kv.live_value_with_default("config/greeting", "hello".to_owned())).await?;
        let mail = Queue::new(&kv, "mail").concurrency(8).job_timeout(JOB_TIMEOUT);
        gauge!("kvdb_service_started").set(1);
        Ok(Self { kv, mail, tick: TICK, greeting, shards: watch::Sender::default() })
    }

    /// Returns after a graceful shutdown, or with an error that retrying cannot solve.
    ///
    /// The jobs stay on the thread of `main`, and the other work runs on the runtime's threads. So a job that blocks stops only jobs.
    async fn run(&self, address: &str, stop: &CancellationToken) -> kvdb::Result<()> {
        let report = Once::new(&self.kv, "report").every(5 * self.tick).job_timeout(JOB_TIMEOUT);
        let mut tasks = JoinSet::new();
        tasks.spawn(self.clone().lead_and_consume(address.to_owned(), stop.clone()));
        tokio::try_join!(
            report.run_until(stop.cancelled(), |turn| self.report(turn)),
            self.mail.run_until(stop.cancelled(), |job| self.send(job)),
            async { tasks.join_all().await.into_iter().collect::<kvdb::Result<()>>() },
        )?;
        Ok(())
    }

    async fn lead_and_consume(self, address: String, stop: CancellationToken) -> kvdb::Result<()> {
        let election = Election::new(&self.kv, "scheduler").address(&address);
        let shards = Shards::new(&self.kv, "tenants", SHARDS).address(&address);
        tokio::try_join!(
            election.run_until(stop.cancelled(), |term| self.schedule(term)),
            shards.run_until(stop.cancelled(), |shard| self.consume(shard)),
        )?;
        Ok(())
    }

    /// The leader adds numbered jobs. The counter and the job are one transaction, so no number is lost or repeated.
    async fn schedule(&self, term: Term) -> anyhow::Result<()> {
        let progress = counter!("kvdb_work_progress_total", "name" => "scheduler");
        while !term.is_leaving() {
            let add = self.kv.run_transaction(async |tx| {
                let number = tx.get_value("scheduled").await?.unwrap_or(0_u64) + 1;
                tx.put_value("scheduled", &number)?;
                tx.write(self.mail.put_value_op(&number)?)?;
                anyhow::Ok(())
            });
            add.fenced_by(&term).await?;
            progress.increment(1);
            let _ = timeout(self.tick, term.leaving()).await;
        }
        Ok(())
    }

    /// A job that does not decode fails and is retried, because a newer replica may understand it.
    async fn send(&self, job: RunningJob) -> kvdb::Result<()> {
        let number: u64 = job.json()?;
        let greeting = self.greeting.borrow().clone();
        job.finish_with([txn::put(format!("sent/{}", number % 1000), greeting)]).await
    }

    async fn report(&self, turn: OnceTurn) -> kvdb::Result<()> {
        let text = format!("{} mails are waiting", self.mail.len().await?);
        turn.finish_with([txn::put("report", text)]).await
    }

    /// Processes one batch after another. A running batch is finished and recorded before the shard moves.
    async fn consume(&self, shard: Shard) -> anyhow::Result<()> {
        let progress = counter!("kvdb_work_progress_total", "name" => "tenants", "shard" => shard.number().to_string());
        let key = format!("offsets/{}", shard.number());
        let mut offset: u64 = self.kv.get_value(&key).await?.unwrap_or(0);
        self.shards.send_modify(|shards| drop(shards.insert(shard.number(), shard.clone())));
        while !shard.is_leaving() {
            sleep(self.tick).await; // your batch
            offset += 1;
            self.kv.put_value(&key, &offset).fenced_by(&shard).await?;
            progress.increment(1);
        }
        Ok(())
    }

    fn owns(&self, tenant: &str) -> bool {
        self.shards.borrow().get(&shard_of(tenant, SHARDS)).is_some_and(|shard| !shard.is_leaving())
    }
}

/// Repeats a call while the store is unreachable.
async fn through_outages<T, F: Future<Output = kvdb::Result<T>>>(call: impl Fn() -> F) -> kvdb::Result<T> {
    loop {
        match call().await {
            Err(error) if error.is_transient() => tracing::warn!(%error, "waiting for the store"),
            result => return result,
        }
        sleep(TICK).await;
    }
}

/// Empty until the service has read its configuration.
type Started = Arc<OnceLock<Service>>;

async fn ready(State(started): State<Started>) -> StatusCode {
    match started.get() {
        Some(service) if service.kv.check().await.is_ok() => StatusCode::OK,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}

/// A router's list of owners can be out of date, so a replica refuses the tenants of other replicas.
async fn serve_tenant(State(started): State<Started>, Path(tenant): Path<String>) -> Result<String, StatusCode> {
    let service = started.get().filter(|service| service.owns(&tenant)).ok_or(StatusCode::MISDIRECTED_REQUEST)?;
    Ok(format!("{}, {tenant}", *service.greeting.borrow()))
}

fn exporter() -> Result<PrometheusBuilder, BuildError> {
    PrometheusBuilder::new().set_buckets(&BUCKETS)
}

/// Describes the metrics that this program adds to those of kvdb, and exports the ones that need no store.
fn start_metrics() {
    describe_counter!("kvdb_work_progress_total", "Steps that a leader or a shard has completed");
    describe_gauge!("kvdb_queue_jobs", "The jobs of a queue, by their state");
    describe_gauge!("kvdb_queue_retrying_jobs", "Those of the claimed jobs that wait for a retry");
    describe_gauge!("kvdb_queue_oldest_job_age_seconds", "How long the first waiting job has been due");
    describe_gauge!("kvdb_service_started", "0 while the process waits for the store at its start");
    describe_gauge!("process_start_time_seconds", "When the process was started");
    gauge!("kvdb_service_started").set(0);
    gauge!("process_start_time_seconds").set(UNIX_EPOCH.elapsed().unwrap_or_default());
}

/// Counting jobs costs requests, so the app decides how often to do it. A queue that is not in `names` has no gauges and no alerts.
async fn measure_queues(
    kv: Handle,
    names: &[&'static str],
    now: impl Fn() -> SystemTime,
    prometheus: PrometheusHandle,
) {
    loop {
        for &name in names {
            let Ok(stats) = Queue::new(&kv, name).stats().await else { continue };
            let QueueStats { waiting, claimed, retrying, scheduled, dead, oldest_due, .. } = stats;
            let states = [("waiting", waiting), ("claimed", claimed), ("scheduled", scheduled), ("dead", dead)];
            for (state, jobs) in states {
                gauge!("kvdb_queue_jobs", "name" => name, "state" => state).set(jobs as f64);
            }
            gauge!("kvdb_queue_retrying_jobs", "name" => name).set(retrying as f64);
            let age = oldest_due.and_then(|due| now().duration_since(due).ok());
            gauge!("kvdb_queue_oldest_job_age_seconds", "name" => name).set(age.unwrap_or_default());
        }
        prometheus.run_upkeep();
        sleep(Duration::from_secs(15)).await;
    }
}

/// Starts the HTTP server, and returns its address.
async fn serve(started: Started, prometheus: PrometheusHandle) -> std::io::Result<String> {
    let listen = std::env::var("LISTEN").unwrap_or_else(|_| "127.0.0.1:0".to_owned());
    let listener = tokio::net::TcpListener::bind(listen).await?;
    let address = listener.local_addr()?.to_string();
    let routes = axum::Router::new()
        .route("/tenants/{tenant}", get(serve_tenant))
        .route("/metrics", get(move || std::future::ready(prometheus.render())))
        .route("/ready", get(ready))
        .route("/live", get(|| async {}));
    tokio::spawn(axum::serve(listener, routes.with_state(started)).into_future());
    tracing::info!("listening on {address}");
    Ok(address)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_ansi(false).init();
    let stop = CancellationToken::new();
    let signal = shutdown_signal()?;
    let cancel = stop.clone();
    tokio::spawn(async move {
        signal.await;
        cancel.cancel();
    });

    let prometheus = exporter()?.install_recorder()?;
    start_metrics();
    let started = Started::default();
    let address = serve(Arc::clone(&started), prometheus.clone()).await?;

    let store = std::env::var("STORE").unwrap_or_else(|_| "redb:kvdb.redb?domain=service&shared=true".to_owned());
    let starting = async { Service::start(through_outages(|| kvdb::connect(&store)).await?).await };
    let Some(service) = stop.run_until_cancelled(starting).await.transpose()? else { return Ok(()) };
    let service = started.get_or_init(|| service);
    tokio::spawn(measure_queues(service.kv.clone(), &["mail"], SystemTime::now, prometheus));

    let ended = service.run(&address, &stop).await;
    if let Err(error) = service.kv.close().await {
        tracing::warn!(%error, "the locks of this replica expire with their TTL");
    }
    Ok(ended?)
}

/// Resolves at TERM, which Kubernetes and systemd send, or at Ctrl-C.
fn shutdown_signal() -> std::io::Result<impl Future<Output = ()>> {
    #[cfg(unix)]
    let mut terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    #[cfg(windows)]
    let mut terminate = tokio::signal::windows::ctrl_shutdown()?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
    })
}

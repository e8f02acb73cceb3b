use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use kvdb::prelude::*;
use kvdb::recipes::{Election, Once, OnceTurn, Queue, RunningJob, Shard, Shards, Term, shard_of};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

const SHARDS: u32 = 12;
const REPORT_PERIOD: Duration = Duration::from_secs(10);
const TICK: Duration = Duration::from_secs(2);

/// One replica.
#[derive(Clone)]
struct Service {
    kv: Handle,
    mail: Queue,
    /// The JSON string in the key `config/greeting`.
    greeting: watch::Receiver<String>,
    /// The shards that this replica owns or has owned.
    shards: watch::Sender<BTreeMap<u32, Shard>>,
}

impl Service {
    async fn new(kv: Handle) -> kvdb::Result<Self> {
        let greeting = kv.live_value_with_default("config/greeting", "hello".to_owned()).await?;
        let mail = Queue::new(&kv, "mail").concurrency(8);
        Ok(Self { kv, mail, greeting, shards: watch::Sender::default() })
    }

    /// Returns after a graceful shutdown, or with an error that retrying cannot solve.
    async fn run(&self, address: &str, stop: &CancellationToken) -> kvdb::Result<()> {
        let election = Election::new(&self.kv, "scheduler").address(address);
        let report = Once::new(&self.kv, "report").every(REPORT_PERIOD);
        let shards = Shards::new(&self.kv, "tenants", SHARDS).address(address);
        tokio::try_join!(
            election.run_until(stop.cancelled(), |term| self.schedule(term)),
            report.run_until(stop.cancelled(), |turn| self.report(turn)),
            self.mail.run_until(stop.cancelled(), |job| self.send(job)),
            shards.run_until(stop.cancelled(), |shard| self.consume(shard)),
        )?;
        Ok(())
    }

    /// The leader adds numbered jobs. The counter and the job are one transaction, so no number is lost or repeated.
    async fn schedule(&self, term: Term) -> anyhow::Result<()> {
        while !term.is_leaving() {
            let add = self.kv.run_transaction(async |tx| {
                let number = tx.get_value("scheduled").await?.unwrap_or(0_u64) + 1;
                tx.put_value("scheduled", &number)?;
                tx.write(self.mail.put_value_op(&number)?)?;
                anyhow::Ok(())
            });
            add.fenced_by(&term).await?;
            let _ = timeout(TICK, term.leaving()).await;
        }
        Ok(())
    }

    async fn send(&self, job: RunningJob) -> kvdb::Result<()> {
        let greeting = self.greeting.borrow().clone();
        match job.json::<u64>() {
            Ok(number) => job.finish_with([txn::put(format!("sent/{}", number % 1000), greeting)]).await,
            Err(error) => job.dead_letter(&error.to_string()).await,
        }
    }

    async fn report(&self, turn: OnceTurn) -> kvdb::Result<()> {
        let text = format!("{} mails are waiting", self.mail.len().await?);
        turn.finish_with([txn::put("report", text)]).await
    }

    /// Processes one batch after another. A running batch is finished and recorded before the shard moves.
    async fn consume(&self, shard: Shard) -> anyhow::Result<()> {
        let key = format!("offsets/{}", shard.number());
        let mut offset: u64 = self.kv.get_value(&key).await?.unwrap_or(0);
        self.shards.send_modify(|shards| drop(shards.insert(shard.number(), shard.clone())));
        while !shard.is_leaving() {
            tokio::time::sleep(TICK).await; // your batch
            offset += 1;
            self.kv.put_value(&key, &offset).fenced_by(&shard).await?;
        }
        Ok(())
    }

    fn owns(&self, tenant: &str) -> bool {
        self.shards.borrow().get(&shard_of(tenant, SHARDS)).is_some_and(|shard| !shard.is_leaving())
    }
}

/// A router's list of owners can be out of date, so a replica refuses the tenants of other replicas.
async fn serve_tenant(State(service): State<Service>, Path(tenant): Path<String>) -> Result<String, StatusCode> {
    if !service.owns(&tenant) {
        return Err(StatusCode::MISDIRECTED_REQUEST);
    }
    Ok(format!("{}, {tenant}", *service.greeting.borrow()))
}

/// The depth of a queue costs requests, so the app decides how often it is read.
async fn measure_queue(mail: Queue, prometheus: PrometheusHandle) {
    loop {
        if let Ok(stats) = mail.stats().await {
            for (state, jobs) in [("waiting", stats.waiting), ("claimed", stats.claimed), ("dead", stats.dead)] {
                metrics::gauge!("kvdb_queue_jobs", "name" => "mail", "state" => state).set(jobs as f64);
            }
        }
        prometheus.run_upkeep();
        tokio::time::sleep(Duration::from_secs(15)).await;
    }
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

    let store = std::env::var("STORE").unwrap_or_else(|_| "redb:kvdb.redb?domain=service&shared=true".to_owned());
    let kv = kvdb::connect(&store).await?;
    let prometheus = PrometheusBuilder::new().install_recorder()?;
    kv.add_wrapper("metrics", &Options::new())?;
    let service = Service::new(kv.clone()).await?;
    tokio::spawn(measure_queue(service.mail.clone(), prometheus.clone()));

    let listen = std::env::var("LISTEN").unwrap_or_else(|_| "127.0.0.1:0".to_owned());
    let listener = tokio::net::TcpListener::bind(listen).await?;
    let address = listener.local_addr()?.to_string();
    let routes = axum::Router::new()
        .route("/tenants/{tenant}", get(serve_tenant))
        .route("/metrics", get(move || std::future::ready(prometheus.render())));
    tokio::spawn(axum::serve(listener, routes.with_state(service.clone())).into_future());
    tracing::info!("listening on {address}");

    let ended = service.run(&address, &stop).await;
    if let Err(error) = kv.close().await {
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

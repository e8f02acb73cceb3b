//! The export service of a SaaS backend. Customers request exports over HTTP, and each tenant also gets one every night.
//!
//! No tenant can run more than two exports at once, and all replicas together stay within the storage provider's quota. Start
//! `cargo run -p kvdb-client --features cron --example tenant_exports -- 127.0.0.1:8080` in several terminals with different ports, and
//! then run `curl -X POST 127.0.0.1:8080/tenants/acme/exports/invoices`. The replicas share the file `kvdb.redb`, unless a second
//! argument names another store.
#![allow(clippy::print_stdout)]

mod signals;

use std::time::Duration;

use anyhow::Context as _;
use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::http::header::RETRY_AFTER;
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use kvdb::prelude::*;
use kvdb::recipes::{JobState, Once, OnceTurn, Permit, Priority, Queue, RateLimit, RunningJob};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// A repeated request within this time gets the same export.
const REUSED_FOR: Duration = Duration::from_mins(10);

/// How long a request waits for its export. After that, the customer has to ask again.
const PATIENCE: Duration = Duration::from_secs(20);

#[derive(Clone)]
struct App {
    kv: Handle,
    exports: Queue,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let signal = signals::shutdown_signal()?;
    let address = std::env::args().nth(1).context("pass the address to listen on, such as 127.0.0.1:8080")?;
    let uri = std::env::args().nth(2).unwrap_or_else(|| "redb:kvdb.redb?domain=examples&shared=true".to_owned());
    let app = App::new(&kvdb::connect(&uri).await?);

    let stop = CancellationToken::new();
    let routes = Router::new().route("/tenants/{tenant}/exports/{report}", post(respond)).with_state(app.clone());
    let server =
        axum::serve(TcpListener::bind(address).await?, routes).with_graceful_shutdown(stop.clone().cancelled_owned());
    let stopping = async {
        signal.await;
        stop.cancel();
        anyhow::Ok(())
    };
    tokio::try_join!(stopping, async { Ok(server.await?) }, app.work(&stop))?;
    Ok(app.kv.close().await?)
}

async fn respond(State(app): State<App>, Path((tenant, report)): Path<(String, String)>) -> Response {
    app.request_export(&tenant, &report).await.unwrap_or_else(|error| {
        tracing::error!("cannot export {report:?} for {tenant:?}: {error:#}");
        StatusCode::SERVICE_UNAVAILABLE.into_response()
    })
}

impl App {
    fn new(kv: &Handle) -> Self {
        let storage = RateLimit::new(kv, "storage-provider", 300, Duration::from_mins(1));
        let exports = Queue::new(kv, "exports").concurrency(8).concurrency_per_group(2).rate_limit(&storage);
        Self { kv: kv.clone(), exports: exports.job_timeout(Duration::from_mins(5)) }
    }

    /// Runs this replica's share of the exports, and schedules the nightly ones.
    async fn work(&self, stop: &CancellationToken) -> anyhow::Result<()> {
        let nightly = Once::new(&self.kv, "nightly-exports").cron("30 2 * * *", "Europe/Berlin")?;
        tokio::try_join!(
            self.exports.run_until(stop.cancelled(), export),
            nightly.run_until(stop.cancelled(), |turn| self.add_nightly_exports(turn)),
        )?;
        Ok(())
    }

    /// Replies with the export's URL. A real service would have authenticated the tenant by now.
    async fn request_export(&self, tenant: &str, report: &str) -> anyhow::Result<Response> {
        let requests = RateLimit::new(&self.kv, &format!("requests/{tenant}"), 60, Duration::from_mins(1)).burst(10);
        if let Permit::RetryAfter(wait) = requests.try_acquire().await? {
            return Ok((StatusCode::TOO_MANY_REQUESTS, [(RETRY_AFTER, wait.as_secs() + 1)]).into_response());
        }
        let job = self.exports.with_key(serde_json::to_string(&[tenant, report])?).group(tenant);
        let id = job.priority(Priority::High).keep_finished(REUSED_FOR).put_value(report).await?;
        let Ok(ended) = tokio::time::timeout(PATIENCE, self.exports.wait(&id)).await else {
            return Ok(StatusCode::ACCEPTED.into_response());
        };
        let job =
            ended?.filter(|job| job.state == JobState::Finished).context("the export has failed or was cancelled")?;
        Ok(job.result_value::<String>()?.context("the export has no URL")?.into_response())
    }

    /// If a replica dies halfway, another one repeats this. The keys keep it from adding a tenant's export twice.
    async fn add_nightly_exports(&self, turn: OnceTurn) -> kvdb::Result<()> {
        for key in self.kv.list("tenants").names().await? {
            let tenant = key.trim_prefix("tenants/");
            let job = self.exports.with_key(format!("nightly/{}/{tenant}", turn.number())).group(tenant);
            job.priority(Priority::Low).keep_finished(Duration::from_hours(24)).put_value("everything").await?;
        }
        Ok(())
    }
}

async fn export(job: RunningJob) -> anyhow::Result<()> {
    let tenant = job.group().context("the export has no tenant")?;
    let report: String = job.json()?;
    println!("exporting {report:?} for {tenant:?}");
    tokio::time::sleep(Duration::from_secs(2)).await; // build the file and upload it here
    Ok(job.finish_with_value(&format!("https://example.com/exports/{}.csv", job.id)).await?)
}

#[cfg(all(test, feature = "sim"))]
mod tests {
    use futures_util::future::try_join_all;
    use kvdb::sim::Sim;
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_greedy_tenant_delays_no_other_and_each_gets_one_nightly_export() -> anyhow::Result<()> {
        let sim = Sim::new();
        let apps = [App::new(&sim.client("a")?), App::new(&sim.client("b")?)];
        let [app, _] = &apps;
        app.kv.put("tenants/acme", "").await?;
        let stop = CancellationToken::new();
        let customers = async {
            let reports = Vec::from_iter((0..12).map(|number| number.to_string()));
            let greedy = try_join_all(reports.iter().map(|report| app.request_export("acme", report)));
            let modest = async {
                sleep(Duration::from_secs(1)).await;
                let began = Instant::now();
                assert_eq!(app.request_export("globex", "invoices").await?.status(), StatusCode::OK);
                anyhow::Ok(began.elapsed())
            };
            let (greedy, waited) = tokio::try_join!(greedy, modest)?;
            assert!(waited < Duration::from_secs(3), "{waited:?}");
            assert_eq!(greedy.iter().filter(|reply| reply.status() == StatusCode::TOO_MANY_REQUESTS).count(), 2);

            sleep(Duration::from_hours(2)).await;
            let nightly = app.exports.jobs(JobState::Finished, 100).await?;
            assert_eq!(Vec::from_iter(nightly.iter().map(|job| job.group.as_deref())), [Some("acme")]);
            stop.cancel();
            Ok(())
        };
        tokio::try_join!(customers, try_join_all(apps.iter().map(|app| app.work(&stop)))).map(drop)
    }
}

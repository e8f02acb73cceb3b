//! Runs one replica in the simulator, scrapes it, and passes the series to `promtool test rules`.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "tests")]

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::process::Command;

use kvdb::sim::inject::Injected;
use kvdb::sim::{Profile, Sim};
use metrics_exporter_prometheus::PrometheusRecorder;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::trouble::{Trouble, Troubled};
use crate::*;

pub(super) const MINUTE: Duration = Duration::from_secs(60);

/// Saves computing time, and leaves the rules fewer samples that change.
pub(super) const SLOW_TICK: Duration = Duration::from_secs(30);

const SCRAPE: Duration = Duration::from_secs(30);

/// A process of the service.
struct Replica {
    prometheus: PrometheusHandle,
    started: Started,
    stop: CancellationToken,
    task: JoinHandle<kvdb::Result<()>>,
}

pub(super) struct Scene<'a> {
    pub(super) sim: &'a Sim,
    began: Instant,
    trouble: Arc<Troubled>,
    replica: RefCell<Option<Replica>>,
    /// The recorder of the last process, which is that of this thread.
    recorder: RefCell<Option<metrics::LocalRecorderGuard<'static>>>,
}

impl Scene<'_> {
    pub(super) fn start(&self) -> anyhow::Result<()> {
        self.recorder.take();
        let recorder: &PrometheusRecorder = Box::leak(Box::new(exporter()?.build_recorder()));
        self.recorder.replace(Some(metrics::set_default_local_recorder(recorder)));
        start_metrics();
        let backend = Injected::new(self.sim.backend("a"), Arc::<Troubled>::clone(&self.trouble));
        let kv = Handle::open("etcd", Arc::new(backend), "", &Options::new())?;
        kvdb::internal::set_clock(&kv, clock(self.began));
        let started = Started::default();
        let stop = CancellationToken::new();
        let task = tokio::spawn(run(kv, self.began, recorder.handle(), Arc::clone(&started), stop.clone()));
        self.replica.replace(Some(Replica { prometheus: recorder.handle(), started, stop, task }));
        Ok(())
    }

    pub(super) fn kill(&self) {
        self.sim.crash("a");
        self.replica.take().unwrap().task.abort();
    }

    pub(super) async fn deploy(&self) -> anyhow::Result<()> {
        let old = self.replica.take().unwrap();
        old.stop.cancel();
        old.task.await??;
        self.start()
    }

    pub(super) fn service(&self) -> Service {
        self.replica.borrow().as_ref().unwrap().started.get().unwrap().clone()
    }

    pub(super) fn cause(&self, trouble: Trouble) -> anyhow::Result<()> {
        *self.trouble.0.lock().map_err(|error| anyhow::anyhow!("{error}"))? = trouble;
        Ok(())
    }

    fn scrape(&self) -> BTreeMap<String, String> {
        let page = self.replica.borrow().as_ref().map(|replica| replica.prometheus.render());
        let lines = page.iter().flat_map(|page| page.lines()).filter(|line| !line.starts_with('#'));
        let samples = lines.filter(|line| !line.contains("_duration_")).filter_map(|line| line.rsplit_once(' '));
        let up = ("up", if page.is_some() { "1" } else { "0" });
        samples.chain([up]).map(|(series, value)| (series.to_owned(), value.to_owned())).collect()
    }
}

/// The clock of `promtool` starts at 0, too.
fn clock(began: Instant) -> impl Fn() -> SystemTime {
    move || UNIX_EPOCH + began.elapsed()
}

async fn run(
    kv: Handle,
    began: Instant,
    prometheus: PrometheusHandle,
    started: Started,
    stop: CancellationToken,
) -> kvdb::Result<()> {
    let service = Service { tick: SLOW_TICK, ..Service::start(kv).await? };
    let service = started.get_or_init(|| service);
    let mut tasks = JoinSet::new();
    tasks.spawn(measure_queues(service.kv.clone(), &["mail", "hooks"], clock(began), prometheus));
    service.run("a", &stop).await?;
    service.kv.close().await
}

/// The scrapes of one replica, each with the value of every series.
pub(super) struct Recording(Vec<BTreeMap<String, String>>);

/// A recording with the labels of its target.
pub(super) struct Target {
    series: Vec<Value>,
    minutes: usize,
}

pub(super) fn record(minutes: u32, steps: impl AsyncFn(&Scene) -> anyhow::Result<()>) -> Recording {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let scene = Scene {
            sim: &Sim::like(Profile::Etcd),
            began: Instant::now(),
            trouble: Arc::default(),
            replica: RefCell::default(),
            recorder: RefCell::default(),
        };
        let scraping = async {
            let mut scrapes = Vec::new();
            while scene.began.elapsed() <= minutes * MINUTE {
                scrapes.push(scene.scrape());
                // Each list passes the deleted keys of the history.
                scene.sim.compact();
                sleep(SCRAPE).await;
            }
            Recording(scrapes)
        };
        let living = async {
            steps(&scene).await.unwrap();
            std::future::pending().await
        };
        tokio::select! {
            biased;
            never = living => never,
            recording = scraping => recording,
        }
    })
}

impl Recording {
    pub(super) fn of(&self, namespace: &str, instance: &str) -> Target {
        let names: std::collections::BTreeSet<&String> = self.0.iter().flat_map(BTreeMap::keys).collect();
        let series = names.into_iter().map(|series| {
            let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
            let values = self.0.iter().map(|scrape| scrape.get(series).map_or("stale", String::as_str));
            json!({
                "series": format!(r#"{name}{{job="service",namespace="{namespace}",instance="{instance}",{labels}"#),
                "values": Vec::from_iter(values).join(" "),
            })
        });
        Target { series: series.collect(), minutes: (self.0.len() - 1) / 2 }
    }
}

/// Wants each of these alerts to fire at the end in the namespace `broken`, and no alert at any time in the namespace `healthy`.
pub(super) fn assert_alerts(targets: &[Target], alerts: &[&str]) {
    let end = format!("{}m", targets.first().unwrap().minutes);
    let check = |expr: String, samples: Value| json!({ "expr": expr, "eval_time": end, "exp_samples": samples });
    let fires = |alert| {
        let firing = format!(r#"group(ALERTS{{alertname="{alert}",alertstate="firing",namespace="broken"}})"#);
        check(firing, json!([{ "labels": "{}", "value": 1 }]))
    };
    let silent = check(r#"last_over_time(ALERTS{alertstate="firing",namespace!="broken"}[2d])"#.to_owned(), json!([]));
    let test = json!({
        "interval": format!("{}s", SCRAPE.as_secs()),
        "input_series": Vec::from_iter(targets.iter().flat_map(|target| &target.series)),
        "promql_expr_test": Vec::from_iter(alerts.iter().map(fires).chain([silent])),
    });
    let rules = std::path::absolute("examples/service/alerts.yml").unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, json!({ "rule_files": [rules], "tests": [test] }).to_string()).unwrap();
    // The package contains this file, so it cannot ask `kvdb-servers`, which is not published.
    let servers = std::env::var("KVDB_SERVERS_DIR").unwrap_or_else(|_| "../../target/servers".to_owned());
    let mut promtool = Command::new(format!("{servers}/promtool/usr/bin/promtool"));
    let tested = promtool.args(["test", "rules"]).arg(file.path()).output();
    let tested = tested.expect("promtool: run `crates/kvdb-servers/fetch.sh promtool`");
    let said = [tested.stdout, tested.stderr].concat();
    assert!(tested.status.success(), "{}", String::from_utf8_lossy(&said));
}

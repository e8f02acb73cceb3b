//! Provides helpers that start a single-node cluster, open a backend on it, and count the requests it has handled.

use kvdb_core::Secret;
use kvdb_etcd::{EtcdBackend, EtcdConfig};
use kvdb_servers::{Etcd, EtcdSetup, ROOT};

/// A cluster of one node.
pub(crate) fn start() -> Etcd {
    Etcd::start(EtcdSetup::default()).expect("a node")
}

pub(crate) async fn open(cluster: &Etcd) -> EtcdBackend {
    let mut config = EtcdConfig::default();
    config.dial_timeout = crate::helpers::LIMIT;
    config.keep_alive_timeout = crate::helpers::LIMIT;
    open_with(cluster, config).await
}

pub(crate) async fn open_with(cluster: &Etcd, config: EtcdConfig) -> EtcdBackend {
    EtcdBackend::connect(&cluster.endpoints(), &config).await.expect("a handle")
}

/// A node and a handle for a test that counts reads. After a late reply a handle checks its member with a read that has no
/// token. This node refuses it, so [`finished`] leaves it out.
pub(crate) async fn counted() -> (Etcd, EtcdBackend) {
    let cluster = Etcd::start(EtcdSetup::default().auth()).expect("a node");
    let mut config = EtcdConfig::default();
    config.username = Some(ROOT.0.to_owned());
    config.password = Some(Secret::new(ROOT.1));
    config.dial_timeout = crate::helpers::LIMIT;
    config.keep_alive_timeout = crate::helpers::LIMIT;
    let store = open_with(&cluster, config).await;
    (cluster, store)
}

/// How many calls of these methods the cluster's first member has finished, without the reads that it has refused.
pub(crate) fn finished(cluster: &Etcd, methods: &[&str]) -> f64 {
    let member = cluster.member(0).expect("a member");
    let count = |method: &&str| {
        let labels = [("grpc_method", *method), ("grpc_code", "OK")];
        member.metric_sum("grpc_server_handled_total", if *method == "Range" { &labels } else { &labels[..1] })
    };
    methods.iter().map(|method| count(method).expect("a metric")).sum()
}

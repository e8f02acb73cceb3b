//! What a member of etcd reports about itself.

use crate::member::Member;
use crate::wait::{PROBE, REPLY_TIMEOUT};
use crate::{http, metrics};
use std::io;
use std::time::Duration;

/// Only for etcd.
impl Member {
    /// Its member id.
    ///
    /// # Errors
    /// See [`metrics`](Self::metrics).
    pub fn id(&self) -> io::Result<u64> {
        let text = self.metrics()?;
        let id = metrics::label(&text, "etcd_server_id", "server_id").and_then(|hex| u64::from_str_radix(hex, 16).ok());
        id.ok_or_else(|| self.error(io::ErrorKind::InvalidData, "reports no id"))
    }

    /// The text of its `/metrics`.
    ///
    /// # Errors
    /// If it is dead or paused, or does not reply within 30 s.
    pub fn metrics(&self) -> io::Result<String> {
        self.metrics_within(REPLY_TIMEOUT)
    }

    fn metrics_within(&self, patience: Duration) -> io::Result<String> {
        Ok(http::get(self.admin()?, "/metrics", patience)?.text())
    }

    /// The sum of the samples of a metric that have all of these labels, 0 if there is none.
    ///
    /// # Errors
    /// See [`metrics`](Self::metrics).
    pub fn metric_sum(&self, name: &str, labels: &[(&str, &str)]) -> io::Result<f64> {
        Ok(metrics::sum(&self.metrics()?, name, labels).unwrap_or(0.0))
    }
}

/// Whether the samples of a metric add up to 1 now.
fn is_one(member: &Member, name: &str) -> bool {
    member.metrics_within(PROBE).is_ok_and(|text| metrics::sum(&text, name, &[]) == Some(1.0))
}

/// Returns whether the member is healthy (which requires a quorum), or is a learner that has a leader.
pub(super) fn serves(member: &Member) -> bool {
    let Ok(health) = http::get(member.admin, "/health", PROBE) else { return false };
    let healthy = health.status == 200 && health.text().contains("\"health\":\"true\"");
    let learns = || is_one(member, "etcd_server_is_learner") && is_one(member, "etcd_server_has_leader");
    (healthy || learns()) && member.owns_its_ports()
}

/// Returns whether the member knows the cluster's version, which the leader may decide up to 4 s after the cluster
/// becomes healthy. Until then, a member that tries to join exits with "incompatible with current running cluster".
pub(super) fn knows_cluster_version(member: &Member) -> bool {
    is_one(member, "etcd_cluster_version")
}

/// Whether it reports that it leads.
pub(super) fn leads(member: &Member) -> bool {
    is_one(member, "etcd_server_is_leader")
}

//! Provides a fixture with one etcd server, one handle, and access to the server's request counters.

use std::sync::Arc;

use kvdb::Handle;
use kvdb_core::{Options, Secret};
use kvdb_servers::{Etcd, EtcdSetup, Member, ROOT};
use kvdb_testsuite::help::SOON;
use kvdb_testsuite::{Failure, Proof};
use libtest_mimic::{Failed, Trial};

/// A handle on a server that nothing else uses.
pub(super) struct Counted {
    pub(super) kv: Handle,
    member: Arc<Member>,
}

/// How many calls of each kind the server has served.
///
/// After a late reply a handle checks its member with a read that has no token. The server requires a user, so that it refuses
/// this read, and the counts do not depend on the load of the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Calls {
    pub(super) range: u64,
    pub(super) put: u64,
    pub(super) delete: u64,
    pub(super) txn: u64,
}

impl Calls {
    pub(super) const fn all(self) -> u64 {
        self.range + self.put + self.delete + self.txn
    }

    /// Returns the difference to `before`.
    pub(super) const fn since(self, before: Self) -> Self {
        Self {
            range: self.range - before.range,
            put: self.put - before.put,
            delete: self.delete - before.delete,
            txn: self.txn - before.txn,
        }
    }
}

impl Counted {
    pub(super) fn calls(&self) -> Proof<Calls> {
        let count = |method| {
            let labels = [("grpc_service", "etcdserverpb.KV"), ("grpc_method", method), ("grpc_code", "OK")];
            Ok::<_, Failure>(self.member.metric_sum("grpc_server_handled_total", &labels)? as u64)
        };
        Ok(Calls { range: count("Range")?, put: count("Put")?, delete: count("DeleteRange")?, txn: count("Txn")? })
    }

    /// The bytes of all requests and replies.
    pub(super) fn bytes(&self) -> Proof<u64> {
        let sum = |way| self.member.metric_sum(&format!("etcd_network_client_grpc_{way}_bytes_total"), &[]);
        Ok((sum("sent")? + sum("received")?) as u64)
    }

    /// The watches that the server has open.
    pub(super) fn watches(&self) -> Proof<u64> {
        Ok(self.member.metric_sum("etcd_debugging_mvcc_watcher_total", &[])? as u64)
    }
}

/// A test on a server of its own.
pub(super) fn test(name: &str, run: impl AsyncFnOnce(Counted) -> Proof + Send + 'static) -> Trial {
    Trial::test(format!("{name} [etcd]"), move || {
        let server = Etcd::start(EtcdSetup::default().auth())?;
        let member = server.member(0)?;
        let runtime = crate::runtime();
        let proof = runtime.block_on(async {
            let options = Options::new().username(ROOT.0).password(&Secret::new(ROOT.1)).timeout(SOON);
            let limits = ["lock_ttl", "dial_timeout", "keep_alive_timeout"];
            let options = limits.into_iter().fold(options, |options, limit| options.set(limit, "60s"));
            // A watch whose progress is late is registered again, which takes reads.
            let options = options.set("watch_progress_interval", "1h");
            let kv = Handle::connect(&kvdb_etcd::FACTORY, server.endpoints(), "counted", &options).await?;
            // What a handle asks once is not counted.
            kvdb_core::KvdbExt::get(&kv, "first").await?;
            run(Counted { kv, member }).await
        });
        proof.map_err(|failure| Failed::from(failure.to_string()))
    })
}

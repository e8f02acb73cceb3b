//! Tests user and cluster administration on real etcd clusters (contract chapter 11).

mod endpoints;
mod grants;
mod list;
mod members;
mod permission_denied;
mod users;

use std::future::Future;
use std::sync::Arc;

use kvdb::prelude::*;
use kvdb::{Options, Secret};
use kvdb_servers::{Etcd, EtcdSetup, ROOT};
use kvdb_testsuite::{Proof, fail};
use libtest_mimic::{Failed, Trial};

use crate::harness::run::block_on;

type Run = fn(Fixture) -> std::pin::Pin<Box<dyn Future<Output = Proof> + Send>>;

/// What a test needs.
#[derive(Clone, Copy)]
enum Needs {
    /// One node where authentication is on.
    Users,
    /// Three nodes.
    Three,
}

/// The tests, by their names without the store.
const TESTS: &[(&str, Needs, Run)] = &[
    ("11.1 a user is added with its role and removed with it", Needs::Users, |on| Box::pin(users::added(on))),
    ("11.1 a call that failed half way is completed by a retry", Needs::Users, |on| Box::pin(users::half_way(on))),
    ("11.1 a role that other users have stays", Needs::Users, |on| Box::pin(users::shared_role(on))),
    ("11.1 an existing user or role is not taken over", Needs::Users, |on| Box::pin(users::taken(on))),
    ("11.2 each permission is what it says, below its directory alone", Needs::Users, |on| Box::pin(grants::each(on))),
    ("11.2 the locks of a directory are granted with it", Needs::Users, |on| Box::pin(grants::locks(on))),
    ("11.2 what is revoked is refused, and twice is Ok", Needs::Users, |on| Box::pin(grants::revoked(on))),
    ("11.2 the whole domain, and no other", Needs::Users, |on| Box::pin(grants::whole_domain(on))),
    ("11.3 a user with one prefix has no admin rights", Needs::Users, |on| Box::pin(permission_denied::every_call(on))),
    ("11.4 a learner is added, started, promoted and removed", Needs::Three, |on| Box::pin(members::learner(on))),
    ("11.4 a voter is added by name, and moved", Needs::Three, |on| Box::pin(members::moved(on))),
    ("11.4 removing twice is Ok, and 10.0.0.1 is not 10.0.0.10", Needs::Three, |on| Box::pin(members::removed(on))),
    ("11.4 a member may be removed by a handle that talks to it", Needs::Three, |on| Box::pin(members::leaves(on))),
    ("11.5 every member is listed, dead and stopped ones as unhealthy", Needs::Three, |on| {
        Box::pin(list::unhealthy(on))
    }),
    ("11.5 members are listed without a quorum, in parallel", Needs::Three, |on| Box::pin(list::no_quorum(on))),
    ("11.6 calls use the endpoints that were set", Needs::Three, |on| Box::pin(endpoints::set(on))),
    ("11.6 defragmenting gives room back; a wrong endpoint is typed", Needs::Three, |on| {
        Box::pin(endpoints::defragment(on))
    }),
    ("11.7 an unknown name in update is MemberNotFound", Needs::Three, |on| Box::pin(members::unknown(on))),
    ("11.8 users are listed with their grants in the domain", Needs::Users, |on| Box::pin(users::listed(on))),
];

pub(super) fn tests() -> Vec<Trial> {
    let name = kvdb_etcd::FACTORY.name;
    let all = TESTS.iter().map(|(test, needs, run)| {
        let (needs, run) = (*needs, *run);
        Trial::test(format!("{test} [{name}]"), move || start(needs, run))
    });
    all.collect()
}

fn start(needs: Needs, run: Run) -> Result<(), Failed> {
    let setup = match needs {
        Needs::Users => EtcdSetup::default().auth(),
        Needs::Three => EtcdSetup::default().nodes(3),
    };
    let fixture = Fixture { cluster: Arc::new(Etcd::start(setup)?) };
    block_on(run(fixture))
}

/// A cluster, and how to open it.
#[derive(Clone)]
struct Fixture {
    cluster: Arc<Etcd>,
}

impl Fixture {
    /// Opens the domain `app` on all members.
    async fn open(&self) -> Proof<Handle> {
        self.open_at(&self.cluster.endpoints(), "app", Options::new()).await
    }

    async fn open_at(&self, endpoints: &[String], domain: &str, options: Options) -> Proof<Handle> {
        let endpoints: Vec<&str> = endpoints.iter().map(String::as_str).collect();
        Ok(kvdb::new(kvdb_etcd::FACTORY.name, domain, &endpoints, kvdb_test_helpers::with_long_timeout(options))
            .await?)
    }

    /// The domain `app` as this user.
    async fn open_as(&self, user: &str, password: &str) -> kvdb::Result<Handle> {
        let endpoints = self.cluster.endpoints();
        let endpoints: Vec<&str> = endpoints.iter().map(String::as_str).collect();
        let options = Options::new().username(user).password(&Secret::new(password));
        kvdb::new(kvdb_etcd::FACTORY.name, "app", &endpoints, kvdb_test_helpers::with_long_timeout(options)).await
    }

    async fn root(&self) -> Proof<Handle> {
        Ok(self.open_as(ROOT.0, ROOT.1).await?)
    }

    /// Runs etcd's own command. Returns whether it succeeded, and its output.
    async fn etcdctl(&self, arguments: &[&str]) -> Proof<(bool, String)> {
        let cluster = Arc::clone(&self.cluster);
        // Its default of 5 s is short if many clusters run at the same time.
        let arguments: Vec<&str> = arguments.iter().copied().chain(["--command-timeout=60s"]).collect();
        let arguments: Vec<String> = arguments.into_iter().map(str::to_owned).collect();
        let output = tokio::task::spawn_blocking(move || cluster.etcdctl(&arguments)).await??;
        let text = [output.stdout, output.stderr].concat();
        Ok((output.status.success(), String::from_utf8_lossy(&text).into_owned()))
    }

    /// Does the same, and fails if the command fails.
    async fn must(&self, arguments: &[&str]) -> Proof {
        match self.etcdctl(arguments).await? {
            (true, _) => Ok(()),
            (false, text) => fail!("etcdctl {arguments:?}: {text}"),
        }
    }
}

/// Runs blocking work for servers on another thread.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> std::io::Result<T> + Send + 'static) -> Proof<T> {
    Ok(tokio::task::spawn_blocking(work).await??)
}

//! Runs real servers on free loopback ports for tests and benchmarks. You can kill, pause, restart and partition them.
//!
//! All calls are blocking, need no async runtime, and have a deadline. Errors include the end of the server's log. When
//! the process that started the servers exits, even if it is killed, the servers are killed and their files are
//! removed.
//!
//! The binaries come from `crates/kvdb-servers/fetch.sh`, which unpacks them under `target/servers`; the variable
//! `KVDB_SERVERS_DIR` names another place.

mod binary;
mod certs;
mod cluster;
mod consul;
mod etcd;
mod http;
mod janitor;
mod member;
mod metrics;
mod ownership;
pub mod ports;
mod postgres;
mod process;
mod proxy;
mod redis;
mod retry;
mod setup;
mod spawner;
mod tls;
mod uri;
mod wait;
mod zookeeper;

pub use binary::{is_fetched, promtool};
pub use certs::{CertFiles, Certs};
pub use cluster::Cluster;
pub use consul::{Consul, ConsulSetup};
pub use etcd::{Etcd, EtcdSetup, EtcdSpare, ROOT};
pub use member::Member;
pub use postgres::{PgBouncer, Postgres, PostgresSetup};
pub use process::Process;
pub use proxy::{Hook, Proxy, Verdict};
pub use redis::{Redis, RedisSetup};
pub use tls::Tls;
pub use zookeeper::{ZooKeeper, ZooKeeperSetup};

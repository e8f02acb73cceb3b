//! A client for ZooKeeper's wire protocol, with only the requests that this backend needs.
//!
//! The records are defined in <https://github.com/apache/zookeeper/blob/master/zookeeper-jute/src/main/resources/zookeeper.jute>, and
//! the numbers of requests in `ZooDefs.java`. Other clients send `create2` inside a multi, which some servers skip in the log of
//! a newer one (<https://issues.apache.org/jira/browse/ZOOKEEPER-4026>). This client sends a plain `create`.

mod codec;
#[cfg(test)]
mod codec_tests;
mod dial;
mod digest_md5;
mod link;
mod requests;
mod session;
mod watches;

pub(crate) use dial::{Dialer, Target};
pub(crate) use requests::{ANY_VERSION, Found, Multi, NodeRead, Write};
pub(crate) use session::{Purpose, Session, SessionState};
pub(crate) use watches::{Event, EventKind, Watcher};

//! This crate is for authors of kvdb backends. Apps depend on `kvdb-client` instead.
//!
//! Shared code for the backends of networked stores: endpoints, TLS, credentials, server health, retry classes, paging
//! and feeds.
//!
//! A backend reads its options with [`user`], [`TlsOptions`], [`uses_tls`] and [`parse_endpoints`]. It picks a server
//! from a [`Pool`], connects with a [`Connector`] or the store's own client, and describes each error as a [`Failure`].
//! [`Attempts`] lets several calls share one connection attempt, and [`OneStore`] refuses endpoints that belong to different stores.
//! A [`Lane`] sends concurrent calls in one request. [`Gets`] uses one for gets, and [`batched`] for the `batch` option.

mod addresses;
mod attempt;
mod batch;
mod connect;
mod credential;
mod endpoint;
pub mod environment;
mod error;
mod feed;
mod gets;
mod health;
mod lane;
mod lookups;
mod one_store;
mod options;
mod pages;
mod pem;
mod pool;
mod put_set;
mod range;
mod renewed;
mod resolver;
mod resumption;
mod tls;
mod verify;
mod x509;

#[doc(hidden)] // For the tests of this workspace.
pub use addresses::set_addresses;
pub use addresses::{avoid, resolve};
pub use attempt::{Attempts, SharedError};
pub use batch::{batched, ordered};
pub use connect::{ConnectError, Connection, Connector, Io, within, within_option};
pub use credential::Credential;
pub use endpoint::{Endpoint, parse_endpoints, uses_tls};
pub use error::{Call, Effect, Failure, root_cause};
pub use feed::{Batches, Source, backoff, feed};
pub use gets::{Gets, Reader};
pub use health::{Health, ServerHealth};
pub use kvdb_core::backend::{compacted, future_revision};
pub use lane::{Courier, Grouping, Lane, Results};
pub use lookups::Lookups;
pub use one_store::{Disagreement, Identity, OneStore, Question};
pub use options::{DEFAULT_TIMEOUT, check_recovery_delay, invalid, password, timeout, user};
pub use pages::{list, pages};
pub use pool::{Candidate, Pool, Server};
pub use put_set::{PlainPut, PutSet};
pub use range::{ByAge, common_prefix, half_open, key_of, successor};
pub use tls::{TlsOptions, provider, tls_problem, without_tls};

//! The connection to a cluster.

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Channel, KvClient};
use kvdb_core::{Error, ErrorKind, Result, Retry};
use kvdb_net::{Call, Connector, Credential, Endpoint, parse_endpoints, uses_tls};
use tokio::time::{Instant, timeout_at};
use tonic::Status;
use tonic::client::Grpc;

use crate::config::EtcdConfig;
use crate::connection::http2::ConnectionOptions;
use crate::connection::login::Login;
use crate::connection::router::Router;
use crate::error::{error, messages};

/// The upper bound for the `timeout` of a login, so that computing its deadline cannot overflow.
const TIMEOUT_MAX: Duration = Duration::from_secs(366 * 24 * 3600);

/// etcd's port for clients.
const PORT: u16 = 2379;

/// The client that all calls on a handle share. Its sub-clients are cheap clones.
#[derive(derive_more::Debug)]
#[debug("Client {{ endpoints: {:?}, .. }}", router.endpoints())]
pub(crate) struct Client {
    /// Sends each call, including maintenance calls, to whichever member the router picks. Use [`Client::alone`] to target a
    /// specific member. A watch ends if its member loses the leader.
    pub(crate) etcd: etcd_client::Client,
    pub(crate) router: Router,
    access: Access,
}

/// The settings and credentials for connecting to any member.
struct Access {
    tls: bool,
    connection: Arc<ConnectionOptions>,
    user: Option<Arc<Login>>,
    timeout: Duration,
}

impl Client {
    /// Creates a client. If a user is configured, this connects and logs in. Otherwise the first call connects.
    ///
    /// # Errors
    /// Returns `InvalidConfig` before connecting if an endpoint, option or file is invalid. Logging in fails with
    /// `Unauthenticated` if the cluster rejects the user, and with `Unavailable` or `Timeout` if no member replies
    /// within `timeout`.
    pub(crate) async fn connect(endpoints: &[String], config: &EtcdConfig) -> Result<Self> {
        let (access, endpoints) = Access::new(endpoints, config)?;
        let router = Router::new(endpoints, Arc::clone(&access.connection));
        let etcd = access.client(&router).await?;
        Ok(Self { etcd, router, access })
    }

    /// Returns a KV client that accepts replies of any size.
    pub(crate) fn kv_unbounded(&self) -> KvClient {
        self.etcd.kv_client().max_decoding_message_size(usize::MAX)
    }

    /// Returns a client for a single endpoint, with the same user. Use it for calls that target one member, such as
    /// status and defragmentation. Call [`Router::check_endpoints`] first.
    ///
    /// # Errors
    /// Same as [`Client::connect`].
    pub(crate) async fn alone(&self, endpoint: &str) -> Result<etcd_client::Client> {
        self.among(&[endpoint.to_owned()]).await
    }

    /// Like [`Client::alone`], but any of the given endpoints may serve a call.
    ///
    /// # Errors
    /// Same as [`Client::connect`].
    pub(crate) async fn among(&self, endpoints: &[String]) -> Result<etcd_client::Client> {
        let endpoints = self.access.endpoints(endpoints)?;
        self.access.client(&Router::new(endpoints, Arc::clone(&self.access.connection)).for_one_call()).await
    }

    /// Returns a raw gRPC client, for calls whose replies `etcd_client` discards.
    pub(crate) fn grpc(&self) -> Grpc<Channel> {
        Grpc::new(self.access.channel(&self.router))
    }

    /// Opens a stream. If etcd rejects the token, logs in again and retries once. The channel handles this for unary calls.
    pub(crate) async fn stream<T, F: Future<Output = Result<T>>>(&self, open: impl Fn() -> F) -> Result<T> {
        let open = || self.router.failover.repeat(&open);
        let Some(login) = &self.access.user else { return open().await };
        let token = login.token();
        match open().await {
            Err(failed) if needs_token(&failed) => {}
            opened => return opened,
        }
        Box::pin(login.renew(&self.router, token)).await.map_err(|source| error(Call::Read, source))?;
        open().await
    }

    /// Routes later calls to these endpoints, or to the local server if the list is empty.
    ///
    /// # Errors
    /// Returns `InvalidConfig` and keeps the old endpoints if a new one is invalid or has a different scheme.
    pub(crate) fn set_endpoints(&self, endpoints: &[String]) -> Result<()> {
        self.router.set_endpoints(&self.access.endpoints(endpoints)?);
        Ok(())
    }
}

impl Access {
    fn new(endpoints: &[String], config: &EtcdConfig) -> Result<(Self, Vec<Endpoint>)> {
        config.check_durations()?;
        config.check_sizes()?;
        let tls = uses_tls(endpoints, config.transport_scheme.as_deref(), config.tls_option())?;
        let parsed = parse_endpoints(endpoints, tls, PORT)?;
        let connector = Connector {
            tls: if tls { Some(Arc::new(config.tls()?)) } else { None },
            server_name: config.tls_options().server_name()?,
            timeout: config.dial_timeout,
        };
        let connection = Arc::new(ConnectionOptions {
            connector,
            keep_alive_time: config.keep_alive_time,
            keep_alive_timeout: config.keep_alive_timeout,
        });
        let user = kvdb_net::user(config.username.as_deref(), config.password.as_ref())?;
        let user = user
            .map(|(name, password)| Login::new(name, Credential::new(password.clone(), config.password_file.clone())));
        Ok((Self { tls, connection, user, timeout: config.timeout.min(TIMEOUT_MAX) }, parsed))
    }

    fn endpoints(&self, endpoints: &[String]) -> Result<Vec<Endpoint>> {
        parse_endpoints(endpoints, self.tls, PORT)
    }

    /// Returns a client that sends its calls through `router`. If a login is needed, retries it until the timeout.
    async fn client(&self, router: &Router) -> Result<etcd_client::Client> {
        let deadline = Instant::now() + self.timeout;
        let mut backoff = kvdb_net::backoff();
        let mut last = None;
        loop {
            let client = async {
                if let Some(login) = self.user.as_ref().filter(|login| login.token().is_none()) {
                    login.renew(router, None).await?;
                }
                etcd_client::Client::from_channel(self.channel(router), None).await
            };
            let failed = match timeout_at(deadline, client).await {
                Ok(Ok(client)) => return Ok(client),
                Ok(Err(source)) => error(Call::Read, source),
                Err(_) => {
                    let cause = last.or_else(|| router.unanswered_name().map(Error::from));
                    return Err(cause.unwrap_or_else(|| unanswered(self.timeout)));
                }
            };
            if failed.retry() != Retry::Safe || timeout_at(deadline, backoff.pause()).await.is_err() {
                return Err(failed);
            }
            last = Some(failed);
        }
    }

    fn channel(&self, router: &Router) -> Channel {
        self.user.as_ref().map_or_else(|| router.channel(), |login| login.channel(router))
    }
}

fn needs_token(failed: &Error) -> bool {
    let status = failed.source().and_then(|source| source.downcast_ref::<Status>());
    status.is_some_and(|status| messages::needs_token(status.message()))
}

pub(crate) fn unanswered(limit: Duration) -> Error {
    Error::new(ErrorKind::Timeout, format!("no member replied within {limit:?}")).with_retry(Retry::Safe)
}

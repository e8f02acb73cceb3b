//! Logs in and attaches the auth token to each call.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use etcd_client::{Channel, Error};
use http::{HeaderValue, Request, Response};
use http_body_util::{BodyExt, Full};
use kvdb_net::Credential;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tonic::body::Body;
use tower::util::{BoxCloneSyncService, service_fn};

use crate::connection::failover::{has_served, probe};
use crate::connection::router::{KEEP_ALIVE, RANGE, Router, WATCH};
use crate::error::messages::{self, AUTH_OFF, WRONG_PASSWORD, needs_token};

/// A call is late if its reply has not started after this time.
const LATE: Duration = Duration::from_millis(500);

/// The time limit for checking a token, and the pause before the next check.
const CHECK_LIMIT: Duration = Duration::from_secs(20);
const CHECK_PAUSE: Duration = Duration::from_secs(2);

/// The auth token, or `None` before the first login. While authentication is disabled, the token is an empty string,
/// which etcd ignores until authentication is enabled and then rejects. If no token were sent, etcd would take the user
/// from the client certificate.
pub(crate) type Token = Option<Arc<HeaderValue>>;

#[derive(Debug)]
pub(crate) struct Login {
    name: String,
    password: Credential,
    token: ArcSwapOption<HeaderValue>,
    /// Held during a login, so that calls whose token was rejected share a single login.
    renewing: Mutex<()>,
    /// Held while a task checks whether etcd stalls the token.
    checking: Arc<Mutex<()>>,
    /// The last token that was replaced because etcd stalled it.
    stalled: ArcSwapOption<HeaderValue>,
}

impl Login {
    pub(crate) fn new(name: &str, password: Credential) -> Arc<Self> {
        Arc::new(Self {
            name: name.to_owned(),
            password,
            token: ArcSwapOption::empty(),
            renewing: Mutex::default(),
            checking: Arc::default(),
            stalled: ArcSwapOption::empty(),
        })
    }

    pub(crate) fn token(&self) -> Token {
        self.token.load_full()
    }

    /// Logs in, unless another call has replaced the refused token.
    pub(crate) async fn renew(&self, router: &Router, refused: Token) -> Result<(), Error> {
        let _renewing = self.renewing.lock().await;
        if self.token() != refused {
            return Ok(());
        }
        let mut auth = etcd_client::Client::from_channel(router.channel(), None).await?.auth_client();
        let password = self.password.current();
        let mut reply = auth.authenticate(self.name.clone(), password.reveal().to_owned()).await;
        if reply.as_ref().is_err_and(|error| messages::is(error, WRONG_PASSWORD)) && self.password.reload(&password) {
            reply = auth.authenticate(self.name.clone(), self.password.current().reveal().to_owned()).await;
        }
        let token = match reply {
            Err(error) if messages::is(&error, AUTH_OFF) => {
                tracing::warn!(target: "kvdb::notice", "authentication is off in etcd: the user and the password are not checked until `etcdctl auth enable`");
                String::new()
            }
            reply => reply?.0.token,
        };
        let mut token = HeaderValue::try_from(token).map_err(|_| Status::internal("the token is not text"))?;
        token.set_sensitive(true);
        self.token.store(Some(Arc::new(token)));
        Ok(())
    }

    /// Returns a channel that adds the token to each call. If etcd rejects the token, the channel logs in again and
    /// retries once. It cannot retry streams; [`Client::stream`](crate::connection::client::Client::stream) does that.
    pub(crate) fn channel(self: &Arc<Self>, router: &Router) -> Channel {
        let (login, router) = (Arc::clone(self), router.clone());
        Channel::Custom(BoxCloneSyncService::new(service_fn(move |request| {
            let (login, router) = (Arc::clone(&login), router.clone());
            async move { login.send(&router, request).await }
        })))
    }

    async fn send(
        self: &Arc<Self>,
        router: &Router,
        request: Request<Body>,
    ) -> Result<Response<Body>, tower::BoxError> {
        let token = self.token();
        if matches!(request.uri().path(), WATCH | KEEP_ALIVE) {
            return self.route(router, request, &token).await;
        }
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, Full::new(body.collect().await?.to_bytes()));
        let response = self.route(router, request.clone().map(Body::new), &token).await?;
        if !Status::from_header_map(response.headers()).is_some_and(|status| needs_token(status.message())) {
            return Ok(response);
        }
        // Boxed, because it is large and seldom needed.
        match Box::pin(self.renew(router, token)).await {
            Ok(()) => router.route(with_token(request.map(Body::new), self.token().as_deref())).await,
            Err(Error::GRpcStatus(status)) => Err(status.into()),
            Err(error) => Err(error.into()),
        }
    }

    /// Sends a call with `token`. While it is late, checks whether the token is the reason.
    async fn route(
        self: &Arc<Self>,
        router: &Router,
        request: Request<Body>,
        token: &Token,
    ) -> Result<Response<Body>, tower::BoxError> {
        let is_repeatable = matches!(request.uri().path(), WATCH | KEEP_ALIVE | RANGE);
        let mut response = pin!(router.route(with_token(request, token.as_deref())));
        loop {
            if let Ok(response) = timeout(LATE, &mut response).await {
                return response;
            }
            if is_repeatable && token.is_some() && self.stalled.load_full() == *token {
                return Err(
                    Status::unavailable("it did not accept the token, so the handle has logged in again").into()
                );
            }
            if let Ok(checking) = Arc::clone(&self.checking).try_lock_owned() {
                let check = Arc::clone(self).replace_if_stalled(router.clone(), token.clone());
                // The call may time out first. The task has a time limit.
                tokio::spawn(async move {
                    let _checking = checking;
                    let _ = timeout(CHECK_LIMIT, check).await;
                });
            }
        }
    }

    /// Logs in again if etcd answers a read only without the token. A simple token has the Raft index of its login, and etcd
    /// waits for that index before it looks at the token (`isValidSimpleToken`). After a restore, the index is far ahead.
    async fn replace_if_stalled(self: Arc<Self>, router: Router, token: Token) -> Option<()> {
        let with = router.route(with_token(probe()?, token.as_deref()));
        let only_without = async {
            let began = Instant::now();
            router.route(probe()?).await.ok().filter(has_served)?;
            sleep(2 * LATE.max(began.elapsed())).await;
            Some(())
        };
        let is_stalled = tokio::select! {
            biased;
            _ = with => false,
            served = only_without => served.is_some(),
        };
        if is_stalled {
            self.renew(&router, token.clone()).await.ok()?;
            self.stalled.store(token);
        }
        sleep(CHECK_PAUSE).await;
        Some(())
    }
}

fn with_token(mut request: Request<Body>, token: Option<&HeaderValue>) -> Request<Body> {
    if let Some(token) = token {
        request.headers_mut().insert("token", token.clone());
    }
    request
}

//! Logs in to one server, choosing the password and whether to use TLS.

use std::error::Error as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Once};

use kvdb_core::{Error, ErrorKind, Result, Secret};
use kvdb_net::{Credential, invalid, tls_problem};
use rustls::ClientConfig;
use tokio_postgres::config;
use tokio_postgres::error::DbError;

use crate::config::address::Address;
use crate::config::{ChannelBinding, PostgresConfig, SslMode, TlsVersion, passfile};
use crate::connection::link::Link;
use crate::connection::signal::Signal;
use crate::connection::socket::Route;
use crate::connection::tls::Tls;
use crate::error::{NOTICE, login_error};

/// Everything that a login needs, besides the server.
pub(crate) struct Login {
    config: PostgresConfig,
    /// The `passfile` option. It is absolute, because the working directory may change.
    passfile: Option<PathBuf>,
    password: Credential,
    tls: Option<(Arc<ClientConfig>, SslMode)>,
    signal: Arc<Signal>,
    fallback_warning: Once,
}

/// Why one attempt to log in has failed.
struct Failed {
    error: Error,
    /// Whether the server had agreed to TLS.
    had_tls: bool,
    cause: Cause,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    Handshake,
    /// No rule of pg_hba.conf allows this kind of connection.
    Rules,
    Other,
}

impl Login {
    /// Checks the options for these servers. The notifications of all connections go to `signal`.
    pub(crate) fn new(servers: &[Address], config: &PostgresConfig, signal: &Arc<Signal>) -> Result<Self> {
        let is_exempt = config.exempts_sockets() && servers.iter().all(|server| server.socket().is_some());
        let tls = if is_exempt { None } else { config.tls()? };
        let tls = tls.map(|(mut tls, mode)| {
            tls.enable_sni = config.sslsni;
            (Arc::new(tls), mode)
        });
        for server in servers {
            if server.socket().is_none() {
                config.server_name(server)?;
            } else if !config.exempts_sockets() && matches!(tls, Some((_, SslMode::VerifyCa | SslMode::VerifyFull))) {
                return Err(invalid(
                    "`sslmode` or PGSSLMODE asks for the server's certificate, but a unix socket has no TLS: set \
                     `sslmode=disable`, or name a host",
                ));
            }
        }
        // Send an empty password if there is none, so that the server's error names the password as the cause.
        let password = Credential::new(config.password.clone().unwrap_or_default(), config.password_file.clone());
        let passfile = config.passfile.clone().filter(|file| !file.as_os_str().is_empty());
        Ok(Self {
            config: config.clone(),
            passfile: passfile.map(|file| std::path::absolute(&file).unwrap_or(file)),
            password,
            tls,
            signal: Arc::clone(signal),
            fallback_warning: Once::new(),
        })
    }

    pub(crate) async fn to(&self, server: &Address, route: &mut Route) -> Result<Link> {
        // The first name is cached, so look it up again in case a directory service was unavailable.
        if self.config.effective_user().is_empty() && whoami::username().is_err() {
            return Err(invalid("the user of this process has no name to log in with: set the option `username`"));
        }
        let password = self.password.current();
        if password.reveal().is_empty()
            && let Some(file) = &self.passfile
        {
            return match passfile::password(file, server, &self.config) {
                Ok(password) => self.with(server, route, &password).await,
                Err(unusable) => self.with(server, route, &password).await.map_err(|error| match error.kind() {
                    // A rejection by the server has no source, unlike a certificate error.
                    ErrorKind::Unauthenticated if error.source().is_none() => {
                        Error::new(ErrorKind::Unauthenticated, format!("{}; {}", error.message(), unusable.message()))
                    }
                    _ => error,
                }),
            };
        }
        match self.with(server, route, &password).await {
            Err(error) if error == ErrorKind::Unauthenticated && self.password.reload(&password) => {
                self.with(server, route, &self.password.current()).await
            }
            link => link,
        }
    }

    /// Logs in with `password`. With `prefer` and `allow`, a login that fails over TLS is retried in plain text, as in
    /// `PQconnectPoll` in <https://github.com/postgres/postgres/blob/master/src/interfaces/libpq/fe-connect.c>. Unlike libpq,
    /// kvdb does not resend a rejected password in plain text.
    async fn with(&self, server: &Address, route: &mut Route, password: &Secret) -> Result<Link> {
        let tls = self.tls.as_ref().filter(|_| server.socket().is_none());
        let is_optional = matches!(tls, Some((_, SslMode::Allow | SslMode::Prefer)))
            && self.config.channel_binding != ChannelBinding::Require;
        let first = match self.attempt(server, route, password, tls).await {
            Ok(link) => return Ok(link),
            Err(failed) => failed,
        };
        let may_work_in_plain_text = matches!(first.cause, Cause::Handshake | Cause::Rules)
            || (first.error == ErrorKind::Unauthenticated && password.reveal().is_empty());
        if !(is_optional && first.had_tls && may_work_in_plain_text) {
            return Err(first.error);
        }
        let second = self.attempt(server, route, password, None).await;
        if second.is_ok() && first.cause == Cause::Handshake {
            self.fallback_warning.call_once(|| {
                tracing::warn!(
                    target: NOTICE,
                    "the TLS handshake with {server} failed, so kvdb uses plain text ({}); `sslmode=require` forbids that",
                    first.error.message()
                );
            });
        }
        second.map_err(|second| {
            // Report the error from the transport (TLS or plain text) that the server accepts.
            let is_wrong_kind = matches!(second.cause, Cause::Rules | Cause::Handshake);
            if is_wrong_kind { first.error } else { second.error }
        })
    }

    async fn attempt(
        &self,
        server: &Address,
        route: &mut Route,
        password: &Secret,
        tls: Option<&(Arc<ClientConfig>, SslMode)>,
    ) -> Result<Link, Failed> {
        let unreachable = |error| Failed { error, had_tls: false, cause: Cause::Other };
        let began = Arc::new(AtomicBool::new(false));
        let mut login = self.config.login(password);
        let has_options = login.get_options().is_some();
        login.ssl_mode(match tls {
            None => config::SslMode::Disable,
            Some((_, SslMode::Allow | SslMode::Prefer)) => config::SslMode::Prefer,
            Some(_) => config::SslMode::Require,
        });
        let tls = match tls {
            Some((config, _)) => {
                let name = self.config.server_name(server).map_err(unreachable)?;
                let needs_1_3 = self.config.ssl_min_protocol_version == TlsVersion::Tls13;
                Some(Tls { config: Arc::clone(config), name, needs_1_3, began: Arc::clone(&began) })
            }
            None => None,
        };
        let stream = route.open(&self.config).await.map_err(unreachable)?;
        Link::open(stream, tls, login, &self.config.schema, &self.signal).await.map_err(|source| Failed {
            had_tls: began.load(Relaxed),
            cause: cause(&source),
            error: login_error(source, has_options),
        })
    }
}

fn cause(source: &tokio_postgres::Error) -> Cause {
    // Server messages are translated, but routine names are not. A wrong password is reported by a different routine.
    if source.as_db_error().and_then(DbError::routine) == Some("ClientAuthentication") {
        Cause::Rules
    } else if tls_problem(source).is_some() || source.to_string().starts_with("error performing TLS handshake") {
        Cause::Handshake
    } else {
        Cause::Other
    }
}

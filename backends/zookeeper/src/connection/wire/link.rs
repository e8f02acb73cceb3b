//! The start of a connection: the handshake and the login. Until a session takes it over, a link runs one request at a time.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use kvdb_core::{Error, ErrorKind, Result, Secret};
use kvdb_net::{Call, ConnectError, Connection};
use tokio::io::AsyncWriteExt as _;
use tokio::time::Instant;

use super::codec::{Frame, Incoming, Reader, Writer};
use super::digest_md5::Response;
use super::requests::{data, nothing, op};
use super::session::{AUTH_XID, PING_XID};
use crate::config::AuthScheme;
use crate::connection::login::Login;
use crate::error::{Cause, explain, login_refused, unreached};

/// The possible lengths of the reply to a handshake, whose password has 16 bytes.
const GREETING_BYTES: std::ops::RangeInclusive<usize> = 20..=256;

/// A request to open or resume a session.
pub(crate) struct Hello {
    /// The id is 0 for a new session.
    session: Greeting,
    zxid: i64,
}

/// The session that a server has granted.
#[derive(Clone)]
pub(crate) struct Greeting {
    pub(crate) id: i64,
    pub(crate) timeout: Duration,
    password: Vec<u8>,
}

impl Hello {
    pub(super) fn new(timeout: Duration) -> Self {
        Self { session: Greeting { id: 0, timeout, password: vec![0; 16] }, zxid: 0 }
    }

    pub(super) const fn resume(session: Greeting, zxid: i64) -> Self {
        Self { session, zxid }
    }

    /// Returns the timeout of the session that this resumes, if any.
    pub(super) fn resumes(&self) -> Option<Duration> {
        (self.session.id != 0).then_some(self.session.timeout)
    }
}

impl Greeting {
    pub(super) fn parse(bytes: &[u8]) -> Result<Self, Cause> {
        let mut reply = Reader(bytes);
        if reply.int()? != 0 {
            return Err(Cause::Malformed);
        }
        let timeout = Duration::from_millis(u64::try_from(reply.int()?).unwrap_or_default());
        Ok(Self { timeout, id: reply.long()?, password: reply.buffer()?.to_vec() })
    }
}

pub(crate) struct Link {
    pub(super) stream: Connection,
    pub(super) incoming: Incoming,
    pub(crate) greeting: Greeting,
    /// When the handshake was sent.
    pub(super) greeted: Instant,
    /// How many `digest` identities the connection has.
    pub(super) identities: usize,
}

impl Link {
    /// Performs the handshake.
    ///
    /// # Errors
    /// Returns `LeaseNotFound` if the session to resume has expired.
    pub(super) async fn greet(mut stream: Connection, hello: &Hello) -> Result<Self> {
        let Greeting { id, timeout, password } = &hello.session;
        let timeout = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX);
        let mut request = Vec::new();
        // The protocol's version comes first. The last flag refuses a read-only server.
        Writer::frame(&mut request, |out| {
            out.int(0).long(hello.zxid).int(timeout).long(*id).buffer(password).flag(false);
        });
        let greeted = Instant::now();
        send(&mut stream, &request).await?;
        let mut incoming = Incoming::default();
        let greeting = loop {
            if incoming.announced().is_some_and(|length| !GREETING_BYTES.contains(&length)) {
                return Err(not_zookeeper());
            }
            if let Some(reply) = incoming.pop().map_err(|_| not_zookeeper())? {
                break Greeting::parse(&reply).map_err(|_| not_zookeeper())?;
            }
            incoming.fill(&mut stream).await.map_err(broken)?;
        };
        match (greeting.timeout.is_zero(), hello.resumes()) {
            (false, _) => Ok(Self { stream, incoming, greeting, greeted, identities: 0 }),
            (true, Some(_)) => Err(Error::new(ErrorKind::LeaseNotFound, "the session has expired")),
            // The session expired before the busy server could reply.
            (true, None) => Err(unreached(ConnectError::Closed("the server ended the new session immediately"))),
        }
    }

    /// Logs in, and checks that the server accepts requests from this client.
    pub(crate) async fn log_in(&mut self, login: Option<&Login>) -> Result<()> {
        let scheme = login.map_or(AuthScheme::Digest, Login::scheme);
        let refused =
            |cause| if cause == Cause::AuthFailed { login_refused(scheme) } else { explain(Call::Read, cause) };
        if let Some(login) = login.filter(|_| scheme == AuthScheme::Sasl) {
            return self.sasl(login.name(), &login.password()).await?.map_err(refused);
        }
        let mut requests = Vec::new();
        self.identities = write_identities(&mut requests, login, 0);
        // A server that requires another login says so only in reply to a request.
        Writer::frame(&mut requests, |out| _ = out.int(PING_XID).int(op::PING));
        send(&mut self.stream, &requests).await?;
        for _ in 0..=self.identities {
            nothing(&self.next_frame().await?).map_err(refused)?;
        }
        Ok(())
    }

    /// Runs DIGEST-MD5. A server without SASL, or with `allowSaslFailedClients`, sends an empty token and leaves the session
    /// anonymous. That counts as a refusal, because such a session would create znodes that it cannot read.
    async fn sasl(&mut self, name: &str, password: &Secret) -> Result<Result<(), Cause>> {
        let token = |frame: &Frame| Ok(frame.body()?.buffer()?.to_vec());
        let challenge = token(&self.ask(op::SASL, |out| _ = out.buffer(b"")).await?);
        let response =
            match challenge.and_then(|challenge| Response::to(&challenge, name, password).ok_or(Cause::AuthFailed)) {
                Ok(response) => response,
                Err(cause) => return Ok(Err(cause)),
            };
        let proof = token(&self.ask(op::SASL, |out| _ = out.buffer(&response.token)).await?);
        Ok(proof.and_then(|proof| if response.is_confirmed_by(&proof) { Ok(()) } else { Err(Cause::AuthFailed) }))
    }

    pub(crate) async fn get_data(&mut self, path: &str) -> Result<Bytes> {
        let reply = self.ask(op::GET_DATA, |out| _ = out.string(path).flag(false)).await?;
        let found = reply.body().and_then(|mut body| data(&mut body));
        found.map(|(value, _)| value).map_err(|cause| explain(Call::Read, cause))
    }

    /// Ends the session without waiting for the reply. If the request is lost, the session times out.
    pub(crate) async fn close(mut self) {
        let mut request = Vec::new();
        Writer::frame(&mut request, |out| _ = out.int(1).int(op::CLOSE_SESSION));
        let _ = send(&mut self.stream, &request).await;
    }

    async fn ask(&mut self, op: i32, encode: impl FnOnce(&mut Writer<'_>)) -> Result<Frame> {
        let mut request = Vec::new();
        Writer::frame(&mut request, |out| encode(out.int(1).int(op)));
        send(&mut self.stream, &request).await?;
        self.next_frame().await
    }

    async fn next_frame(&mut self) -> Result<Frame> {
        loop {
            if let Some(bytes) = self.incoming.pop().map_err(|_| not_zookeeper())? {
                return Frame::parse(&bytes).map_err(|_| not_zookeeper());
            }
            self.incoming.fill(&mut self.stream).await.map_err(broken)?;
        }
    }
}

/// Appends a login for each `digest` identity after the first `known` ones. Returns how many the connection then has.
pub(super) fn write_identities(out: &mut Vec<u8>, login: Option<&Login>, known: usize) -> usize {
    let added = login.map(|login| login.credentials_after(known)).unwrap_or_default();
    for credentials in &added {
        Writer::frame(out, |out| {
            _ = out.int(AUTH_XID).int(op::AUTH).int(0).string("digest").string(credentials.reveal())
        });
    }
    known + added.len()
}

async fn send(stream: &mut Connection, bytes: &[u8]) -> Result<()> {
    stream.write_all(bytes).await.map_err(broken)?;
    stream.flush().await.map_err(broken)
}

fn broken(error: io::Error) -> Error {
    unreached(error.into())
}

fn not_zookeeper() -> Error {
    broken(io::Error::other("the reply is not from ZooKeeper: check the endpoints and any gateway"))
}

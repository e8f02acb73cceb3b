//! One server of a Consul cluster.

use super::setup::ConsulSetup;
use crate::certs::Certs;
use crate::member::Member;
use crate::tls::Tls;
use crate::wait::{PROBE, READY};
use crate::{binary, http, ports};
use std::io;
use std::path::Path;
use std::process::Command;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

/// The ports of a server. It also serves plain HTTP if clients use HTTPS, for the calls of this crate.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ports {
    pub(super) http: u16,
    pub(super) https: u16,
    pub(super) serf: u16,
    pub(super) server: u16,
    pub(super) wan: u16,
}

impl Ports {
    pub(super) fn free() -> io::Result<Self> {
        let [http, https, serf, server, wan] =
            <[u16; 5]>::try_from(ports::free(5)?).map_err(|_| io::Error::other("no free ports"))?;
        Ok(Self { http, https, serf, server, wan })
    }
}

/// Everything needed to configure a server.
pub(super) struct Plan<'a> {
    pub(super) setup: &'a ConsulSetup,
    pub(super) dir: &'a Path,
    pub(super) certs: Option<&'a Certs>,
    pub(super) token: Option<&'a str>,
    /// The serf ports of all servers.
    pub(super) join: &'a [u16],
}

impl Plan<'_> {
    pub(super) fn member(&self, name: String, ports: Ports) -> io::Result<Member> {
        let common = &self.setup.common;
        let config = self.dir.join(format!("{name}.json"));
        std::fs::write(&config, self.setup.file(ports, self.certs, self.token).to_string())?;
        let mut args = vec![
            "agent".to_owned(),
            format!("-node={name}"),
            "-bind=127.0.0.1".to_owned(),
            "-client=127.0.0.1".to_owned(),
            format!("-http-port={}", ports.http),
            "-dns-port=-1".to_owned(),
            "-grpc-port=-1".to_owned(),
            format!("-serf-lan-port={}", ports.serf),
            format!("-serf-wan-port={}", if self.setup.wan { i32::from(ports.wan) } else { -1 }),
            format!("-server-port={}", ports.server),
            format!("-config-file={}", config.display()),
            "-log-level=warn".to_owned(),
        ];
        if has_grpc_tls_port()? {
            args.push("-grpc-tls-port=-1".to_owned());
        }
        if self.setup.in_memory() {
            args.push("-dev".to_owned());
        } else {
            if self.setup.servers.is_empty() {
                args.push("-server".to_owned());
                args.push(format!("-bootstrap-expect={}", common.nodes));
            }
            args.push(format!("-data-dir={}", self.dir.join(&name).display()));
            args.push("-retry-interval=200ms".to_owned());
            args.extend(self.join.iter().map(|serf| format!("-retry-join=127.0.0.1:{serf}")));
        }
        let (scheme, client) = if common.tls == Tls::Off { ("http", ports.http) } else { ("https", ports.https) };
        let (client_proxy, shown) = common.client_port(client)?;
        let token = self.token.map(str::to_owned);
        Ok(Member {
            log: self.dir.join(format!("{name}.log")),
            name,
            endpoint: format!("{scheme}://127.0.0.1:{shown}"),
            binary: binary::find("consul", "consul")?,
            args,
            client,
            admin: ports.http,
            listens: vec![ports.http, ports.https, ports.serf, ports.server, ports.wan],
            probe: Box::new(move |member| {
                makes_session(member.admin, token.as_deref()).is_ok_and(|made| made) && member.owns_its_ports()
            }),
            client_proxy,
            peer_proxy: None,
            process: Mutex::default(),
        })
    }
}

/// Returns whether the binary has this flag. Without it, every server of Consul 1.14 or later listens on port 8503.
fn has_grpc_tls_port() -> io::Result<bool> {
    static HAS_FLAG: OnceLock<bool> = OnceLock::new();
    if let Some(has_flag) = HAS_FLAG.get() {
        return Ok(*has_flag);
    }
    let help = Command::new(binary::find("consul", "consul")?).args(["agent", "-help"]).output()?;
    Ok(*HAS_FLAG
        .get_or_init(|| String::from_utf8_lossy(&[help.stdout, help.stderr].concat()).contains("-grpc-tls-port")))
}

/// Sends a plain HTTP request to a server, bypassing its proxy.
pub(super) fn ask(
    member: &Member,
    method: &str,
    path: &str,
    body: &[u8],
    token: Option<&str>,
) -> io::Result<http::Reply> {
    request(member.admin()?, method, path, body, token, READY)
}

/// Whether a server names itself as the leader.
pub(super) fn leads(member: &Member) -> bool {
    let Ok(status) = ask(member, "GET", "/v1/status/leader", b"", None) else { return false };
    let text = status.text();
    let port = text.trim().trim_matches('"').rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    port.is_some_and(|port| member.listens.contains(&port))
}

/// Checks readiness by creating and destroying a session, which requires a leader that knows this node. Leaves no key
/// behind.
fn makes_session(port: u16, token: Option<&str>) -> io::Result<bool> {
    let made = request(port, "PUT", "/v1/session/create", b"{}", token, PROBE)?;
    let Some(id) = json_text(&made.body, "ID").filter(|_| made.status == 200) else { return Ok(false) };
    Ok(request(port, "PUT", &format!("/v1/session/destroy/{id}"), b"", token, PROBE)?.status == 200)
}

fn request(
    port: u16,
    method: &str,
    path: &str,
    body: &[u8],
    token: Option<&str>,
    patience: Duration,
) -> io::Result<http::Reply> {
    let header = token.map(|token| ("X-Consul-Token", token));
    http::request(port, method, path, header.as_slice(), body, patience)
}

/// Returns the string field `name` of a JSON object.
pub(super) fn json_text(body: &[u8], name: &str) -> Option<String> {
    let value: serde_json::Value = serde_json::from_slice(body).ok()?;
    value.get(name)?.as_str().map(str::to_owned)
}

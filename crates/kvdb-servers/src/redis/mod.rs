//! Redis or Valkey: one server, one with replicas and Sentinels, or a Redis Cluster.

mod sentinels;
mod setup;
mod shards;

pub use setup::RedisSetup;

use crate::certs::Certs;
use crate::cluster::{Cluster, whose};
use crate::member::Member;
use crate::proxy::Proxy;
use crate::tls::Tls;
use crate::wait::{self, READY};
use crate::{binary, ports, retry};
use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};

/// A running Redis server, with its replicas.
#[derive(Debug)]
pub struct Redis {
    /// Its servers; the first is the primary.
    pub cluster: Cluster,
    /// Its Sentinels. It has no members without [`RedisSetup::sentinels`].
    pub sentinels: Cluster,
}

impl Deref for Redis {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl Redis {
    /// The password of the default user with [`RedisSetup::auth`].
    pub const PASSWORD: &'static str = "defaultpw";

    /// The name and the password of the user of [`RedisSetup::user`].
    pub const USER: (&'static str, &'static str) = ("kvdb", "userpw");

    /// The name under which the Sentinels know the primary.
    pub const MASTER_NAME: &'static str = "main";

    /// Starts the servers, and waits until each one serves and each replica follows the primary.
    ///
    /// # Errors
    /// Fails if the binaries are missing (the error explains how to get them), or a server isn't ready within two
    /// minutes.
    pub fn start(setup: RedisSetup) -> io::Result<Self> {
        binary::find("redis", "redis")?;
        retry::on_taken_port(|| Self::try_start(&setup))
    }

    fn try_start(setup: &RedisSetup) -> io::Result<Self> {
        let mut cluster = Cluster::new("redis", setup.common.tls, Self::USER.0, leads)?;
        if setup.auth {
            let file = cluster.dir.path().join("password");
            let mut password = Self::PASSWORD;
            if setup.user_rules.is_some() {
                password = Self::USER.1;
                cluster.login.push(("username", Self::USER.0.to_owned()));
            }
            fs::write(&file, password)?;
            cluster.login.push(("password_file", file.display().to_string()));
        }
        if setup.without_recovery_delay {
            cluster.login.push(("recovery_delay", "0s".to_owned()));
        }
        for index in 0..setup.common.nodes {
            cluster.launch(member(setup, &cluster, index)?)?;
            cluster.member(index)?.ready()?;
        }
        if setup.is_cluster {
            shards::join(&cluster)?;
        }
        for replica in cluster.members().iter().skip(if setup.is_cluster { shards::PRIMARIES } else { 1 }) {
            until_reply(replica, &["INFO", "replication"], |reply| reply.contains("master_link_status:up"))?;
        }
        let sentinels = sentinels::start(setup, &cluster)?;
        Ok(Self { cluster, sentinels })
    }
}

/// Only for Redis.
impl Cluster {
    /// Runs one command on one server, as the default user and bypassing the proxy. Returns the reply as text, with one
    /// line per element. To select a database, start `command` with `-n` and its number.
    ///
    /// # Errors
    /// If the server is dead or paused, or refuses the command; the text says why.
    pub fn redis(&self, index: usize, command: &[&str]) -> io::Result<String> {
        cli(&*self.member(index)?, command)
    }

    /// The data directory of a server. It has `dump.rdb` and `appendonlydir`, once the server has written them.
    #[must_use]
    pub fn redis_dir(&self, index: usize) -> PathBuf {
        self.dir.path().join(format!("data-{index}"))
    }

    /// Returns a server's configuration file. Lines that a test appends take effect at the next restart.
    #[must_use]
    pub fn redis_conf(&self, index: usize) -> PathBuf {
        self.redis_dir(index).with_extension("conf")
    }

    /// The Unix socket of a server with [`RedisSetup::unix_socket`].
    #[must_use]
    pub fn redis_socket(&self, index: usize) -> PathBuf {
        self.redis_dir(index).with_extension("sock")
    }
}

/// The ports and the first lines of configuration of a server or a Sentinel.
struct Listener {
    client: u16,
    /// With TLS, `redis-cli` uses a second port in plain text.
    admin: u16,
    config: Vec<String>,
}

impl Listener {
    fn new(setup: &RedisSetup, certs: Option<&Certs>, data: &Path) -> io::Result<Self> {
        let client = free_port()?;
        let admin = if certs.is_some() { free_port()? } else { client };
        fs::create_dir(data)?;
        let mut config = vec!["bind 127.0.0.1".to_owned(), format!("port {admin}"), format!("dir {data:?}")];
        if let Some(certs) = certs {
            let files = setup.common.server_files(certs);
            config.extend([
                format!("tls-port {client}"),
                format!("tls-cert-file {:?}", files.cert),
                format!("tls-key-file {:?}", files.key),
                format!("tls-ca-cert-file {:?}", certs.ca()),
                format!("tls-auth-clients {}", if setup.common.tls == Tls::Mutual { "yes" } else { "no" }),
            ]);
            if setup.peers_use_client_port() {
                let own = certs.client_files();
                config.extend([
                    "tls-replication yes".to_owned(),
                    "tls-cluster yes".to_owned(),
                    format!("tls-client-cert-file {:?}", own.cert),
                    format!("tls-client-key-file {:?}", own.key),
                ]);
            }
        }
        Ok(Self { client, admin, config })
    }

    /// Writes the configuration beside the data directory, and returns a member without a peer proxy.
    fn member(self, setup: &RedisSetup, data: &Path) -> io::Result<Member> {
        let file = data.with_extension("conf");
        fs::write(&file, self.config.join("\n") + "\n")?;
        let (client_proxy, shown) = setup.common.client_port(self.client)?;
        let transport = if setup.common.tls == Tls::Off { "" } else { "https://" };
        Ok(Member {
            log: data.with_extension("log"),
            name: format!("kvdb-{:016x}", rand::random::<u64>()),
            endpoint: format!("{transport}127.0.0.1:{shown}"),
            binary: binary::find("redis", "redis")?,
            args: vec![file.display().to_string()],
            client: self.client,
            admin: self.admin,
            listens: vec![self.client, self.admin],
            probe: Box::new(|member| member.owns_its_ports() && has_loaded(member.admin)),
            client_proxy,
            peer_proxy: None,
            process: Mutex::default(),
        })
    }
}

fn free_port() -> io::Result<u16> {
    ports::free(1)?.pop().ok_or_else(|| io::Error::other("no free port"))
}

fn member(setup: &RedisSetup, cluster: &Cluster, index: usize) -> io::Result<Member> {
    let data = cluster.redis_dir(index);
    let mut listener = Listener::new(setup, cluster.certs(), &data)?;
    let config = &mut listener.config;
    if setup.auth {
        config.extend(["requirepass", "masterauth"].map(|name| format!("{name} {}", Redis::PASSWORD)));
    }
    if let Some(rules) = &setup.user_rules {
        config.push(format!("user {} on >{} {rules}", Redis::USER.0, Redis::USER.1));
    }
    if setup.unix_socket {
        config.push(format!("unixsocket {:?}", cluster.redis_socket(index)));
    }
    let replicated = setup.common.nodes > 1;
    if replicated {
        // A stock primary waits 5 s for further replicas before it sends its data.
        config.push("repl-diskless-sync-delay 0".to_owned());
    }
    let mut peer_proxy = None;
    if setup.is_cluster {
        let bus = free_port()?;
        let members = Arc::downgrade(&cluster.members);
        let proxy =
            peer_proxy.insert(Proxy::start_reporting(bus, Box::new(move |from, to| whose(&members, from, to)))?);
        config.extend([
            "cluster-enabled yes".to_owned(),
            format!("cluster-port {bus}"),
            format!("cluster-announce-bus-port {}", proxy.port()),
        ]);
    } else if replicated {
        peer_proxy = Some(Proxy::start(if setup.peers_use_client_port() { listener.client } else { listener.admin })?);
        if index > 0 {
            config.push(format!("replicaof 127.0.0.1 {}", cluster.member(0)?.peer_proxy()?.port()));
        }
    }
    config.extend(setup.config.iter().cloned());
    Ok(Member { peer_proxy, ..listener.member(setup, &data)? })
}

/// Repeats a command until its reply is the wanted one.
fn until_reply(member: &Member, command: &[&str], is_wanted: impl Fn(&str) -> bool) -> io::Result<()> {
    let wanted = wait::until(READY, || Ok(cli(member, command).ok().filter(|reply| is_wanted(reply))))?;
    let what = || format!("still replies to {command:?} with {:?}", cli(member, command));
    wanted.map(drop).ok_or_else(|| member.error(io::ErrorKind::TimedOut, &what()))
}

fn cli(member: &Member, command: &[&str]) -> io::Result<String> {
    let port = member.admin()?;
    let mut cli = Command::new(binary::find("redis", "redis-cli")?);
    cli.args(["-e", "--raw", "-h", "127.0.0.1", "-p", &port.to_string()]).args(command).stdin(Stdio::null());
    cli.env_remove("REDISCLI_AUTH").env_remove("VALKEYCLI_AUTH");
    if last_reply(port, &["PING"])?.starts_with("-NOAUTH") {
        cli.env("REDISCLI_AUTH", Redis::PASSWORD);
    }
    let output = cli.output()?;
    let reply = String::from_utf8_lossy(&output.stdout);
    if output.status.success() {
        return Ok(reply.trim_end().to_owned());
    }
    Err(io::Error::other(format!("redis-cli: {reply}{}", String::from_utf8_lossy(&output.stderr).trim_end())))
}

/// Whether a server takes writes.
fn leads(member: &Member) -> bool {
    cli(member, &["ROLE"]).is_ok_and(|reply| reply.starts_with("master"))
}

/// Returns whether a server is responding and has loaded its data. A server without a password rejects the `AUTH` but
/// still answers the `PING`.
fn has_loaded(port: u16) -> bool {
    let reply = last_reply(port, &[&format!("AUTH {}", Redis::PASSWORD), "PING"]);
    reply.is_ok_and(|reply| !reply.is_empty() && !reply.starts_with("-LOADING"))
}

/// Sends inline commands whose replies have one line each, and returns the last reply.
fn last_reply(port: u16, commands: &[&str]) -> io::Result<String> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    stream.set_read_timeout(Some(wait::REPLY_TIMEOUT))?;
    stream.write_all((commands.join("\r\n") + "\r\n").as_bytes())?;
    BufReader::new(stream).lines().take(commands.len()).last().unwrap_or_else(|| Ok(String::new()))
}

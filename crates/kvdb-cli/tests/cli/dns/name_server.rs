//! Provides name servers on the loopback interface, and runs commands in a mount namespace that uses only them.

use std::net::{Ipv4Addr, UdpSocket};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use crate::command::{Kvdb, binary};

/// How the server answers. It never answers for a name that starts with `silent`, and adds a second address, at which no
/// server listens, for one that starts with `two`.
pub(super) struct Zone {
    pub(super) address: Ipv4Addr,
    /// How many of the next queries for an IPv4 address are lost.
    pub(super) losses: usize,
}

pub(super) struct NameServer {
    pub(super) kvdb: Kvdb,
    zone: Arc<Mutex<Zone>>,
    live: UdpSocket,
    /// A name server that never replies.
    dead: UdpSocket,
}

impl NameServer {
    /// Starts a healthy server. The resolver waits 30 s for a lost query, so only kvdb's own retry can be faster.
    pub(super) fn start() -> Self {
        let bind = || {
            let addresses = (1..=250).map(|host| (Ipv4Addr::new(127, 53, 0, host), 53));
            addresses.flat_map(UdpSocket::bind).next().unwrap()
        };
        let zone = Arc::new(Mutex::new(Zone { address: Ipv4Addr::LOCALHOST, losses: 0 }));
        let server = Self { kvdb: Kvdb::new(), zone, live: bind(), dead: bind() };
        let socket = server.live.try_clone().unwrap();
        let zone = Arc::downgrade(&server.zone);
        std::thread::spawn(move || serve(&socket, &zone));
        std::fs::write(server.kvdb.path("nsswitch.conf"), "hosts: dns\n").unwrap();
        server.configure(&[&server.live], "timeout:30 attempts:5");
        server
    }

    /// Lists the dead server first, so that each lookup takes 5 s.
    pub(super) fn slow_down(&self) {
        self.configure(&[&self.dead, &self.live], "timeout:5");
    }

    /// Makes each lookup take 1 s.
    pub(super) fn slow_down_a_little(&self) {
        self.configure(&[&self.dead, &self.live], "timeout:1");
    }

    /// Makes each lookup fail after 6 s.
    pub(super) fn fail_slowly(&self) {
        self.configure(&[&self.dead], "timeout:6 attempts:1");
    }

    fn configure(&self, servers: &[&UdpSocket], options: &str) {
        let lines = servers.iter().map(|server| format!("nameserver {}\n", server.local_addr().unwrap().ip()));
        let text = format!("{}search .\noptions {options}\n", String::from_iter(lines));
        std::fs::write(self.kvdb.path("resolv.conf"), text).unwrap();
    }

    pub(super) fn zone(&self) -> MutexGuard<'_, Zone> {
        self.zone.lock().unwrap()
    }

    pub(super) fn command(&self, store: &str, arguments: &[&str]) -> Command {
        let script = r#"for file in resolv.conf nsswitch.conf; do mount --bind $file /etc/$file; done; exec "$@""#;
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-ec", script, "sh"]).arg(binary()).args(["--store", store]).args(arguments);
        command.current_dir(self.kvdb.path("")).env_remove("RES_OPTIONS").env_remove("KVDB_PASSWORD");
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }
}

fn serve(socket: &UdpSocket, zone: &Weak<Mutex<Zone>>) {
    socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    let mut buffer = [0; 512];
    while let Some(zone) = zone.upgrade() {
        if let Ok((length, client)) = socket.recv_from(&mut buffer)
            && let Some(reply) = answer(buffer.split_at(length).0, &mut zone.lock().unwrap())
        {
            socket.send_to(&reply, client).unwrap();
        }
    }
}

/// Answers a query with one question. RFC 1035, section 4.1, has the format.
fn answer(query: &[u8], zone: &mut Zone) -> Option<Vec<u8>> {
    let question = query.get(12..)?;
    let is_for_ipv4 = question.ends_with(&[0, 1, 0, 1]);
    if question.get(1..)?.starts_with(b"silent") {
        return None;
    }
    if is_for_ipv4 && zone.losses > 0 {
        zone.losses -= 1;
        return None;
    }
    let count = u8::from(is_for_ipv4) * if question.get(1..)?.starts_with(b"two") { 2 } else { 1 };
    let mut reply = [query.get(..2)?, &[0x85, 0x80, 0, 1, 0, count, 0, 0, 0, 0], question].concat();
    for address in [zone.address, Ipv4Addr::new(127, 0, 0, 2)].iter().take(count.into()) {
        reply.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4]);
        reply.extend(address.octets());
    }
    Some(reply)
}

//! Which process a TCP socket of the loopback device belongs to.
//!
//! A reply on a port doesn't prove that our server is up, because another server may have taken the port. Checking who
//! owns the socket does.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};

/// The state "listening" in `/proc/net/tcp`, with the spaces around it.
const LISTEN: &str = " 0A ";

/// Whether process `pid` listens on `port`.
pub(crate) fn listens_on(pid: u32, port: u16) -> bool {
    // Listeners come first. Java listens on IPv6 sockets.
    let listeners = ["tcp", "tcp6"].into_iter().flat_map(|table| rows(table).take_while(|row| row.contains(LISTEN)));
    listeners.filter_map(|row| socket(&row, port)).any(|socket| owns(pid, &socket))
}

/// Returns the index of the process that has an IPv4 connection from `port` to the port `to`.
/// Connections to different servers can share a source port.
pub(crate) fn who_connects_from(pids: &[Option<u32>], port: u16, to: u16) -> Option<usize> {
    let destination = format!(":{to:04X}");
    let leads_there =
        |row: &String| row.split_ascii_whitespace().nth(2).is_some_and(|remote| remote.ends_with(&destination));
    let mut sockets = rows("tcp").filter(leads_there).filter_map(|row| socket(&row, port));
    sockets.find_map(|socket| pids.iter().position(|pid| pid.is_some_and(|pid| owns(pid, &socket))))
}

/// Reads a table of sockets only as far as needed: tests leave many thousand closed connections in it.
fn rows(table: &str) -> impl Iterator<Item = String> + use<> {
    let file = File::open(format!("/proc/net/{table}"));
    file.into_iter().flat_map(|file| BufReader::new(file).lines().skip(1).map_while(Result::ok))
}

/// Returns the name of a row's socket if its local port is `port`.
fn socket(row: &str, port: u16) -> Option<PathBuf> {
    let mut fields = row.split_ascii_whitespace();
    let (_, local) = fields.nth(1)?.rsplit_once(':')?;
    if u16::from_str_radix(local, 16) != Ok(port) {
        return None;
    }
    Some(format!("socket:[{}]", fields.nth(7)?).into())
}

fn owns(pid: u32, socket: &Path) -> bool {
    let Ok(entries) = fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    entries.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok()).any(|target| target == socket)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{Ipv4Addr, TcpListener, TcpStream};
    use std::process::{Command, Stdio};

    #[test]
    fn a_port_belongs_to_who_listens_and_a_connection_to_who_made_it() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let client = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
        let from = client.local_addr().unwrap().port();
        let mut shell = Command::new("sh");
        let mut other =
            shell.args(["-c", "echo; read _"]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        // The child has copies of our sockets until its `exec` finishes, which can be after `spawn` returns.
        BufReader::new(other.stdout.take().unwrap()).read_line(&mut String::new()).unwrap();
        let (ours, theirs) = (std::process::id(), other.id());
        let connects_from = |pid, from| who_connects_from(&[None, Some(pid)], from, port) == Some(1);
        let found = [listens_on(ours, port), listens_on(theirs, port), connects_from(ours, from)];
        let not = [connects_from(theirs, from), listens_on(ours, from)];
        other.kill().unwrap();
        other.wait().unwrap();
        assert_eq!(found, [true, false, true]);
        assert!(!not.contains(&true), "{not:?}");

        drop(listener);
        assert!(!listens_on(ours, port));
    }

    #[test]
    fn a_connection_from_the_same_port_to_another_server_is_not_mistaken_for_ours() {
        let servers = [(); 2].map(|()| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap());
        let client = TcpStream::connect(servers[0].local_addr().unwrap()).unwrap();
        let from = client.local_addr().unwrap().port();
        let other = servers[1].local_addr().unwrap().port();
        assert_eq!(who_connects_from(&[Some(std::process::id())], from, other), None);
    }
}

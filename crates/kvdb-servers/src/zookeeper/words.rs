//! ZooKeeper's four-letter commands, such as `srvr`.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

/// Sends a four-letter command to the server on `port`, and returns the reply.
pub(super) fn ask(port: u16, word: &str, patience: Duration) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)), patience)?;
    stream.set_read_timeout(Some(patience))?;
    stream.write_all(word.as_bytes())?;
    let mut reply = String::new();
    stream.read_to_string(&mut reply)?;
    Ok(reply)
}

/// The sessions in the output of `dump`: the ids before the list of ephemeral nodes.
///
/// Returns `None` if the number of ids differs from the count in the heading. The server prints sessions grouped by
/// deadline, and skips a session if a heartbeat moves it to a new group during the dump.
pub(super) fn sessions(dump: &str) -> Option<BTreeSet<i64>> {
    let known = dump.split("ephemeral nodes dump").next().unwrap_or_default();
    // The heading is `Session Sets (GROUPS)/(SESSIONS):`.
    let count: usize = known.split(")/(").nth(1)?.split(')').next()?.parse().ok()?;
    let hex = |word: &str| u64::from_str_radix(word.strip_prefix("0x")?, 16).ok();
    let ids: BTreeSet<i64> = known.split_whitespace().filter_map(hex).map(u64::cast_signed).collect();
    (ids.len() == count).then_some(ids)
}

#[cfg(test)]
mod tests {
    use super::sessions;

    #[test]
    fn sessions_are_distinguished_from_their_nodes() {
        let dump = "SessionTracker dump:\nSession Sets (2)/(1):\n0 expire at Tue:\n1 expire at Tue:\n\t0x100003ab1\n\
                    ephemeral nodes dump:\nSessions with Ephemerals (1):\n0x77:\n\t/a\n";
        assert_eq!(sessions(dump), Some([0x1_0000_3ab1].into()));
    }

    #[test]
    fn an_incomplete_list_is_distinguished_from_an_empty_one() {
        assert_eq!(sessions("Session Sets (1)/(0):\n0 expire at Tue:\n"), Some([].into()));
        assert_eq!(sessions("Session Sets (1)/(2):\n1 expire at Tue:\n\t0x100003ab1\n"), None);
        assert_eq!(sessions("This ZooKeeper instance is not currently serving requests\n"), None);
    }
}

//! Provides a relay that parses PostgreSQL's wire protocol. It can act as a pooler that loses replies, or as a network
//! that drops packets.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::tcp::OwnedReadHalf;
use tokio::net::{TcpListener, TcpStream};

#[derive(Default)]
pub(super) struct Relay {
    pub(super) endpoint: String,
    is_pooler: bool,
    /// The number of connections so far.
    pub(super) accepted: AtomicUsize,
    /// Connections with a lower number forward nothing.
    pub(super) vanished: AtomicUsize,
    /// The number of replies that were dropped because their requests came before the end of an earlier one.
    pub(super) dropped: AtomicUsize,
    /// Replaces the next reply that contains `value` by the last one that did.
    pub(super) repeats: AtomicBool,
    last: Mutex<Vec<u8>>,
}

impl Relay {
    pub(super) async fn start(port: u16, is_pooler: bool) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let relay =
            Arc::new(Self { endpoint: listener.local_addr().unwrap().to_string(), is_pooler, ..Self::default() });
        let shared = Arc::clone(&relay);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&shared).serve(client, port));
            }
        });
        relay
    }

    /// Swallows the packets of the present connections. New ones work.
    pub(super) fn lose_connections(&self) {
        self.vanished.store(self.accepted.load(SeqCst), SeqCst);
    }

    async fn serve(self: Arc<Self>, client: TcpStream, port: u16) -> std::io::Result<()> {
        let number = self.accepted.fetch_add(1, SeqCst);
        let is_lost = || number < self.vanished.load(SeqCst);
        let server = TcpStream::connect(("127.0.0.1", port)).await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        let ((from_client, mut to_client), (from_server, mut to_server)) = (client.into_split(), server.into_split());
        let (mut from_client, mut from_server) = (BufReader::new(from_client), BufReader::new(from_server));
        // Requests without a ReadyForQuery yet. The login is the first one.
        let open = AtomicUsize::new(1);
        let requests = async {
            let mut kind_bytes = 0;
            let mut request = Vec::new();
            loop {
                let part = message(&mut from_client, std::mem::replace(&mut kind_bytes, 1)).await?;
                request.extend(&part);
                // A small request is one packet, so it arrives whole or not at all. These messages wait for their Sync.
                if matches!(part[0], b'P' | b'B' | b'D' | b'E' | b'C') {
                    continue;
                }
                open.fetch_add(usize::from(matches!(part[0], b'S' | b'Q')), SeqCst);
                let sent = std::mem::take(&mut request);
                if !is_lost() {
                    to_server.write_all(&sent).await?;
                }
            }
        };
        let replies = async {
            let (mut reply, mut to_drop) = (Vec::new(), 0);
            loop {
                let mut part = message(&mut from_server, 1).await?;
                if part[0] == b'K' && self.is_pooler {
                    // A pooler sends a process id of its own.
                    part[5] ^= 0x40;
                }
                reply.extend(&part);
                if part[0] == b'Z' {
                    let later = open.fetch_sub(1, SeqCst) - 1;
                    if to_drop > 0 {
                        to_drop -= 1;
                        reply.clear();
                    } else if self.is_pooler && part[5] == b'I' {
                        // Supavisor up to 2.9 returns the session to its pool here.
                        to_drop = later;
                        self.dropped.fetch_add(later, SeqCst);
                    }
                } else if to_drop > 0 || !matches!(part[0], b'R' | b'E' | b'A') {
                    continue;
                }
                let sent = self.repeated(std::mem::take(&mut reply));
                if !is_lost() {
                    to_client.write_all(&sent).await?;
                }
                if part[0] == b'E' {
                    // The ReadyForQuery of an error comes in a packet of its own.
                    tokio::time::sleep(std::time::Duration::from_millis(20)).await;
                }
            }
        };
        let ended = tokio::select! { ended = requests => ended, ended = replies => ended };
        if is_lost() {
            std::future::pending::<()>().await;
        }
        ended
    }

    fn repeated(&self, reply: Vec<u8>) -> Vec<u8> {
        if !reply.windows(6).any(|text| text == b"value ") {
            return reply;
        }
        let last = std::mem::replace(&mut *self.last.lock().unwrap(), reply.clone());
        if self.repeats.swap(false, SeqCst) { last } else { reply }
    }
}

/// Reads one message: its kind, which the first one of a client lacks, its length, and its content.
async fn message(from: &mut BufReader<OwnedReadHalf>, kind_bytes: usize) -> std::io::Result<Vec<u8>> {
    let mut message = vec![0; kind_bytes + 4];
    from.read_exact(&mut message).await?;
    message.resize(kind_bytes + u32::from_be_bytes(*message.last_chunk().unwrap()) as usize, 0);
    from.read_exact(&mut message[kind_bytes + 4..]).await?;
    Ok(message)
}

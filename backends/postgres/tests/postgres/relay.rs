//! Provides a relay that parses PostgreSQL's wire protocol. It can act as a pooler that loses replies, or as a network
//! that drops packets.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvdb_servers::{Hook, Proxy, Verdict};

pub(super) struct Relay {
    pub(super) proxy: Proxy,
    pub(super) replies: Arc<Replies>,
}

/// What a relay does to the replies of all its connections.
#[derive(Default)]
pub(super) struct Replies {
    is_pooler: bool,
    /// The number of replies that were dropped because their requests came before the end of an earlier one.
    pub(super) dropped: AtomicUsize,
    /// Replaces the next reply that contains `value` by the last one that did.
    pub(super) repeats: AtomicBool,
    last: Mutex<Vec<u8>>,
}

impl Relay {
    pub(super) fn start(port: u16, is_pooler: bool) -> Self {
        let replies = Arc::new(Replies { is_pooler, ..Replies::default() });
        let shared = Arc::clone(&replies);
        let new_session =
            move || Session { replies: Arc::clone(&shared), open: AtomicUsize::new(1), ..Session::default() };
        Self { proxy: Proxy::with_hook(port, new_session).unwrap(), replies }
    }
}

impl Replies {
    fn repeated(&self, reply: Vec<u8>) -> Vec<u8> {
        if !reply.windows(6).any(|text| text == b"value ") {
            return reply;
        }
        let last = std::mem::replace(&mut *self.last.lock().unwrap(), reply.clone());
        if self.repeats.swap(false, SeqCst) { last } else { reply }
    }
}

/// One connection. It collects messages, and forwards them in the packets that a pooler would send.
#[derive(Default)]
struct Session {
    replies: Arc<Replies>,
    /// Requests without a ReadyForQuery yet. The login is the first one.
    open: AtomicUsize,
    request: Mutex<Vec<u8>>,
    reply: Mutex<Vec<u8>>,
    to_drop: AtomicUsize,
    has_sent_error: AtomicBool,
}

impl Hook for Session {
    fn request_length(&self, received: &[u8]) -> Option<usize> {
        message_length(received)
    }

    fn reply_length(&self, received: &[u8]) -> Option<usize> {
        message_length(received)
    }

    fn request(&self, message: Vec<u8>) -> Verdict {
        let mut request = self.request.lock().unwrap();
        request.extend_from_slice(&message);
        // A small request is one packet, so it arrives whole or not at all. These messages wait for their Sync.
        if matches!(message[0], b'P' | b'B' | b'D' | b'E' | b'C') {
            return Verdict::Forward(Vec::new());
        }
        self.open.fetch_add(usize::from(matches!(message[0], b'S' | b'Q')), SeqCst);
        Verdict::Forward(std::mem::take(&mut request))
    }

    fn reply(&self, mut message: Vec<u8>) -> Verdict {
        if self.has_sent_error.swap(false, SeqCst) {
            // The ReadyForQuery of an error comes in a packet of its own.
            std::thread::sleep(Duration::from_millis(20));
        }
        if message[0] == b'K' && self.replies.is_pooler {
            // A pooler sends a process id of its own.
            message[5] ^= 0x40;
        }
        let mut reply = self.reply.lock().unwrap();
        reply.extend_from_slice(&message);
        let is_dropped = self.to_drop.load(SeqCst) > 0;
        if message[0] == b'Z' {
            let later = self.open.fetch_sub(1, SeqCst) - 1;
            if is_dropped {
                self.to_drop.fetch_sub(1, SeqCst);
                reply.clear();
            } else if self.replies.is_pooler && message[5] == b'I' {
                // Supavisor up to 2.9 returns the session to its pool here.
                self.to_drop.store(later, SeqCst);
                self.replies.dropped.fetch_add(later, SeqCst);
            }
        } else if is_dropped || !matches!(message[0], b'R' | b'E' | b'A') {
            return Verdict::Forward(Vec::new());
        }
        self.has_sent_error.store(message[0] == b'E', SeqCst);
        Verdict::Forward(self.replies.repeated(std::mem::take(&mut reply)))
    }
}

/// A message has its kind, its length and its content. A client's first message has no kind, so it begins with a zero.
fn message_length(received: &[u8]) -> Option<usize> {
    let kind_bytes = usize::from(received[0] != 0);
    Some(kind_bytes + u32::from_be_bytes(*received[kind_bytes..].first_chunk()?) as usize)
}

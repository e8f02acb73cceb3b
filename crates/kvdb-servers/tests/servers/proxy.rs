//! Tests each of the proxy's faults and counters, using an echo server.

use kvdb_servers::{Hook, Proxy, Verdict};
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::until_blocking;

const LONG: Duration = Duration::from_secs(10);
const SHORT: Duration = Duration::from_millis(100);

struct Echo {
    port: u16,
    received: Arc<AtomicU64>,
}

fn echo() -> Echo {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    let received = Arc::new(AtomicU64::new(0));
    let count = Arc::clone(&received);
    thread::spawn(move || {
        for stream in listener.incoming() {
            let (mut stream, count) = (stream.unwrap(), Arc::clone(&count));
            thread::spawn(move || {
                let mut buffer = [0; 4096];
                while let Ok(read @ 1..) = stream.read(&mut buffer) {
                    count.fetch_add(read as u64, Ordering::SeqCst);
                    if stream.write_all(&buffer[..read]).is_err() {
                        break;
                    }
                }
            });
        }
    });
    Echo { port, received }
}

fn connect(proxy: &Proxy) -> TcpStream {
    let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, proxy.port())).unwrap();
    stream.set_read_timeout(Some(LONG)).unwrap();
    stream
}

fn echoed(mut stream: &TcpStream, text: &[u8]) {
    stream.write_all(text).unwrap();
    let mut reply = vec![0; text.len()];
    stream.read_exact(&mut reply).unwrap();
    assert_eq!(reply, text);
}

fn read_error(mut stream: &TcpStream) -> ErrorKind {
    stream.read(&mut [0; 16]).unwrap_err().kind()
}

#[test]
fn what_is_forwarded_is_counted() {
    let (server, text) = (echo(), vec![7; 100_000]);
    let proxy = Proxy::start(server.port).unwrap();
    let one = connect(&proxy);
    let mut sender = one.try_clone().unwrap();
    let writer = thread::spawn(move || sender.write_all(&vec![7; 100_000]).unwrap());
    let mut reply = vec![0; text.len()];
    (&one).read_exact(&mut reply).unwrap();
    writer.join().unwrap();
    assert_eq!(reply, text);
    echoed(&connect(&proxy), b"x");
    until_blocking("all bytes are counted", || (proxy.bytes_up(), proxy.bytes_down()) == (100_001, 100_001));
    assert_eq!(proxy.connections(), 2);

    one.shutdown(Shutdown::Write).unwrap();
    assert_eq!((&one).read(&mut [0; 1]).unwrap(), 0, "an orderly end goes through");
    until_blocking("both connections are over", || proxy.open() == 0);
}

#[test]
fn a_cut_resets_and_refuses_until_healed() {
    let server = echo();
    let proxy = Proxy::start(server.port).unwrap();
    let old = connect(&proxy);
    echoed(&old, b"before");

    for _ in 0..20 {
        proxy.cut().unwrap();
        let refused = TcpStream::connect((Ipv4Addr::LOCALHOST, proxy.port())).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
        proxy.heal().unwrap();
        echoed(&connect(&proxy), b"after");
    }
    assert_eq!(read_error(&old), ErrorKind::ConnectionReset);
}

#[test]
fn a_stalled_connection_sends_nothing_and_then_goes_on() {
    let server = echo();
    let proxy = Proxy::start(server.port).unwrap();
    let old = connect(&proxy);
    echoed(&old, b"before");
    proxy.stall();
    let new = connect(&proxy);
    for mut stream in [&old, &new] {
        stream.write_all(b"held").unwrap();
        stream.set_read_timeout(Some(SHORT)).unwrap();
        assert_eq!(read_error(stream), ErrorKind::WouldBlock);
    }
    assert_eq!(server.received.load(Ordering::SeqCst), 6);

    proxy.heal().unwrap();
    for mut stream in [&old, &new] {
        stream.set_read_timeout(Some(LONG)).unwrap();
        let mut reply = [0; 4];
        stream.read_exact(&mut reply).unwrap();
        assert_eq!(&reply, b"held");
    }
}

#[test]
fn requests_whose_replies_are_dropped_reach_the_server_and_then_the_connection_is_reset() {
    let server = echo();
    let proxy = Proxy::start(server.port).unwrap();
    let mut stream = &connect(&proxy);
    echoed(stream, b"before");
    proxy.drop_replies(SHORT);
    stream.write_all(b"lost").unwrap();
    assert_eq!(read_error(stream), ErrorKind::ConnectionReset);
    assert_eq!(server.received.load(Ordering::SeqCst), 10);
    assert_eq!((proxy.bytes_down(), proxy.bytes_swallowed()), (6, 4));

    let hold = Duration::from_secs(3600);
    proxy.drop_replies(hold);
    let held = &connect(&proxy);
    (&*held).write_all(b"lost").unwrap();
    until_blocking("the reply is swallowed", || proxy.bytes_swallowed() == 8);
    proxy.heal().unwrap();
    assert_eq!(read_error(held), ErrorKind::ConnectionReset, "what lost a reply does not go on");
    echoed(&connect(&proxy), b"after");
}

#[test]
fn a_connection_is_reset_after_so_many_bytes_of_replies() {
    let server = echo();
    let proxy = Proxy::start(server.port).unwrap();
    proxy.reset_after(10);
    let mut stream = &connect(&proxy);
    echoed(stream, b"12345678");
    stream.write_all(b"abcdef").unwrap();
    until_blocking("the connection is reset", || proxy.open() == 0);
    assert_eq!(proxy.bytes_down(), 10);
    until_blocking("the client sees it", || stream.write_all(b"x").is_err());
}

#[test]
fn half_closed_the_client_reads_the_end_and_the_server_still_receives() {
    let server = echo();
    let proxy = Proxy::start(server.port).unwrap();
    let mut stream = &connect(&proxy);
    echoed(stream, b"before");
    proxy.half_close();
    assert_eq!(stream.read(&mut [0; 1]).unwrap(), 0);
    stream.write_all(b"still").unwrap();
    until_blocking("the server receives it", || server.received.load(Ordering::SeqCst) == 11);
}

#[test]
fn a_delay_and_a_rate_take_at_least_their_time() {
    let server = echo();
    let proxy = Proxy::start(server.port).unwrap();
    let stream = connect(&proxy);
    echoed(&stream, b"before");

    proxy.delay(SHORT);
    let begin = Instant::now();
    echoed(&stream, b"x");
    assert!(begin.elapsed() >= 2 * SHORT, "both ways");
    proxy.heal().unwrap();

    proxy.limit(100);
    let begin = Instant::now();
    echoed(&stream, &[1; 41]);
    assert!(begin.elapsed() >= 4 * SHORT, "four pieces of ten bytes come before the last one");
    proxy.limit(1);
    (&stream).write_all(&[1; 1000]).unwrap();
    proxy.heal().unwrap();
    (&stream).read_exact(&mut [0; 1000]).unwrap();
}

#[test]
fn a_client_that_resets_takes_the_servers_side_along() {
    let server = echo();
    let proxy = Proxy::start(server.port).unwrap();
    let mut stream = connect(&proxy);
    stream.write_all(b"unread reply").unwrap();
    until_blocking("the reply is there", || proxy.bytes_down() == 12);
    drop(stream);
    until_blocking("the connection is over", || proxy.open() == 0);
}

#[test]
fn http_requests_are_counted() {
    let server = echo();
    let proxy = Proxy::start(server.port).unwrap();
    let stream = connect(&proxy);
    echoed(&stream, b"PUT /v1/kv/a?x HTTP/1.1\r\nContent-Length: 3\r\n\r\nabc");
    echoed(&stream, b"GET /v1/kv/a HTTP/1.1\r\n\r\nGET /v1/status/leader HTTP/1.1\r\n\r\n");
    until_blocking("both GETs are counted", || proxy.requests("GET", "/v1/") == 2);
    assert_eq!(proxy.requests("PUT", "/v1/kv/"), 1);
    assert_eq!(proxy.requests("GET", "/v1/kv/"), 1);
}

#[test]
fn a_server_that_is_not_there_shows_as_a_reset() {
    let proxy = Proxy::start(kvdb_servers::ports::free(1).unwrap()[0]).unwrap();
    assert_eq!(read_error(&connect(&proxy)), ErrorKind::ConnectionReset);
}

/// Capitalizes each line of a request, answers `quit` itself, and drops replies that begin with `#`.
struct Lines;

impl Hook for Lines {
    fn request_length(&self, received: &[u8]) -> Option<usize> {
        Some(received.iter().position(|byte| *byte == b'\n')? + 1)
    }

    fn reply_length(&self, received: &[u8]) -> Option<usize> {
        self.request_length(received)
    }

    fn request(&self, line: Vec<u8>) -> Verdict {
        if line == b"quit\n" { Verdict::Close(b"bye\n".to_vec()) } else { Verdict::Forward(line.to_ascii_uppercase()) }
    }

    fn reply(&self, line: Vec<u8>) -> Verdict {
        Verdict::Forward(if line.starts_with(b"#") { Vec::new() } else { line })
    }
}

#[test]
fn a_hook_changes_drops_and_answers_whole_messages() {
    let server = echo();
    let proxy = Proxy::with_hook(server.port, || Lines).unwrap();
    let mut stream = connect(&proxy);
    stream.write_all(b"#one\ntwo\nqu").unwrap();
    let mut reply = [0; 4];
    stream.read_exact(&mut reply).unwrap();
    assert_eq!(&reply, b"TWO\n");

    stream.write_all(b"it\nthree\n").unwrap();
    assert_eq!(std::io::read_to_string(stream).unwrap(), "bye\n");
    until_blocking("the connection has ended", || proxy.open() == 0);
    assert_eq!(server.received.load(Ordering::SeqCst), 9);
}

#[test]
fn a_lost_connection_stays_silent_while_new_ones_work() {
    let server = echo();
    let proxy = Proxy::start(server.port).unwrap();
    let mut lost = connect(&proxy);
    echoed(&lost, b"a");
    proxy.stall();
    proxy.lose_connections();
    lost.write_all(b"b").unwrap();
    echoed(&connect(&proxy), b"c");
    proxy.heal().unwrap();
    lost.set_read_timeout(Some(SHORT)).unwrap();
    assert_eq!(read_error(&lost), ErrorKind::WouldBlock);
    assert_eq!(server.received.load(Ordering::SeqCst), 2);
}

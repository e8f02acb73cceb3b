//! The two threads of a connection.

use super::connection::{Connection, refuse};
use super::requests::Parser;
use super::rules::Rules;
use super::{Hook, Routing, Switchboard, Verdict};
use crate::wait::lock;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::thread;
use std::time::Duration;

const PIECE: usize = 16 * 1024;
const CONNECT: Duration = Duration::from_secs(2);

/// The connection is over, in whatever way.
struct Over;

/// The messages that one thread of a connection forwards.
#[derive(Clone, Copy)]
enum Direction {
    Requests,
    Replies,
}

/// Forwards one connection until it ends.
pub(super) fn run(board: &Arc<Switchboard>, client: TcpStream, hook: &dyn Hook) {
    let tag = client.peer_addr().ok().and_then(|from| (board.whose)(from, client.local_addr().ok()?));
    let Some(connection) = open(board, client, tag, hook) else { return };
    thread::scope(|scope| {
        let upward = thread::Builder::new().name("proxy-up".into()).spawn_scoped(scope, || {
            let mut parser = Parser::default();
            let send = through_hook(&connection, hook, Direction::Requests, |bytes| {
                // Counted before it is sent, so the count is right when the reply arrives.
                parser.feed(bytes, |method, path| board.requests.add(method, path));
                send_up(board, &connection, bytes)
            });
            copy(board, &connection, &connection.client, &connection.server, send);
        });
        if upward.is_err() {
            return connection.kill();
        }
        let send = through_hook(&connection, hook, Direction::Replies, |bytes| send_down(board, &connection, bytes));
        copy(board, &connection, &connection.server, &connection.client, send);
    });
    board.change(|routing| {
        routing.connections.remove(&connection.id);
    });
}

/// Connects to the server and registers the connection, unless the proxy is rejecting it.
fn open(board: &Switchboard, client: TcpStream, tag: Option<usize>, hook: &dyn Hook) -> Option<Arc<Connection>> {
    let is_denied = |routing: &Routing| tag.map_or(!routing.denied.is_empty(), |tag| routing.denied.contains(&tag));
    let unwanted = |routing: &Routing| routing.refusing || routing.ended || is_denied(routing);
    if unwanted(&lock(&board.routing)) {
        refuse(client);
        return None;
    }
    let mut target = *lock(&board.target);
    if let Some(port) = hook.target() {
        target.set_port(port);
    }
    let Ok(server) = TcpStream::connect_timeout(&target, CONNECT) else {
        refuse(client);
        return None;
    };
    let id = board.count.connections.fetch_add(1, Ordering::SeqCst);
    let connection = Arc::new(Connection::new(id, tag, client, server).ok()?);
    let mut routing = lock(&board.routing);
    if unwanted(&routing) {
        connection.kill();
        return None;
    }
    routing.connections.insert(id, Arc::clone(&connection));
    Some(connection)
}

/// Returns a function that joins chunks into messages, shows each one to the hook, and gives the result to `send`.
fn through_hook(
    connection: &Connection,
    hook: &dyn Hook,
    direction: Direction,
    mut send: impl FnMut(&[u8]) -> Result<(), Over>,
) -> impl FnMut(&[u8]) -> Result<(), Over> {
    let mut received = Vec::new();
    move |chunk| {
        received.extend_from_slice(chunk);
        while !received.is_empty() && !connection.is_closed() {
            let length = match direction {
                Direction::Requests => hook.request_length(&received),
                Direction::Replies => hook.reply_length(&received),
            };
            let Some(length) = length.filter(|length| *length <= received.len()) else { break };
            let rest = received.split_off(length);
            let message = std::mem::replace(&mut received, rest);
            let verdict = match direction {
                Direction::Requests => hook.request(message),
                Direction::Replies => hook.reply(message),
            };
            match verdict {
                Verdict::Forward(bytes) => send(&bytes)?,
                Verdict::Close(answer) => {
                    write(connection, &connection.client, &answer)?;
                    connection.close();
                }
            }
        }
        Ok(())
    }
}

/// Reads from one end until it closes and gives the pieces to `send`, then closes the other end in an orderly way.
fn copy(
    board: &Switchboard,
    connection: &Connection,
    mut from: &TcpStream,
    to: &TcpStream,
    mut send: impl FnMut(&[u8]) -> Result<(), Over>,
) {
    let mut buffer = vec![0; PIECE];
    loop {
        let read = match from.read(&mut buffer) {
            Err(e) if e.kind() == io::ErrorKind::Interrupted => continue,
            Err(_) => None,
            Ok(read) => buffer.get(..read),
        };
        let Some(bytes) = read.filter(|_| !connection.is_dead()) else {
            board.reset(connection);
            return;
        };
        if hold(board, connection).is_err() {
            board.reset(connection);
            return;
        }
        if bytes.is_empty() {
            to.shutdown(Shutdown::Write).ok();
            return;
        }
        if send(bytes).is_err() {
            board.reset(connection);
            return;
        }
    }
}

/// Waits as long as the connection is stalled or lost, then for the delay.
fn hold(board: &Switchboard, connection: &Connection) -> Result<(), Over> {
    let routing = lock(&board.routing);
    let waited = board
        .changed
        .wait_while(routing, |routing| (routing.rules.stalled || connection.is_lost()) && !connection.is_dead());
    let delay = waited.unwrap_or_else(PoisonError::into_inner).rules.delay;
    pass(board, connection, delay)
}

/// Waits for this time, or until the connection is over.
fn pass(board: &Switchboard, connection: &Connection, time: Duration) -> Result<(), Over> {
    if !time.is_zero() {
        let routing = lock(&board.routing);
        drop(board.changed.wait_timeout_while(routing, time, |_| !connection.is_dead()));
    }
    if connection.is_dead() { Err(Over) } else { Ok(()) }
}

fn rules(board: &Switchboard) -> Rules {
    lock(&board.routing).rules
}

fn send_up(board: &Switchboard, connection: &Connection, bytes: &[u8]) -> Result<(), Over> {
    slowly(board, connection, bytes, |piece| {
        // The request is counted before it is sent, so the count is right when the reply arrives.
        board.count.up.fetch_add(piece.len() as u64, Ordering::SeqCst);
        write(connection, &connection.server, piece)
    })
}

fn send_down(board: &Arc<Switchboard>, connection: &Arc<Connection>, bytes: &[u8]) -> Result<(), Over> {
    let rules = rules(board);
    if connection.is_half_closed() || rules.swallow.is_some() || connection.has_swallowed() {
        // Mark the connection before updating the count. If a test sees the count and heals the proxy, this connection
        // must be reset too.
        let is_first = connection.swallow();
        board.count.swallowed.fetch_add(bytes.len() as u64, Ordering::SeqCst);
        if let (true, Some(after)) = (is_first, rules.swallow) {
            reset_later(board, connection, after);
        }
        return Ok(());
    }
    slowly(board, connection, bytes, |piece| {
        let replied = connection.replied.load(Ordering::SeqCst);
        let room = rules.reset_after.map(|end| usize::try_from(end.saturating_sub(replied)).unwrap_or(usize::MAX));
        let room = room.unwrap_or(usize::MAX);
        let piece = piece.get(..room).unwrap_or(piece);
        board.count.down.fetch_add(piece.len() as u64, Ordering::SeqCst);
        write(connection, &connection.client, piece)?;
        connection.replied.fetch_add(piece.len() as u64, Ordering::SeqCst);
        if piece.len() == room { Err(Over) } else { Ok(()) }
    })
}

/// Sends `bytes`, in chunks if there is a rate limit. The limit is read again before each chunk.
fn slowly(
    board: &Switchboard,
    connection: &Connection,
    mut bytes: &[u8],
    mut send: impl FnMut(&[u8]) -> Result<(), Over>,
) -> Result<(), Over> {
    while !bytes.is_empty() {
        let (most, time) = rules(board).piece();
        let (piece, rest) = bytes.split_at(most.min(bytes.len()));
        send(piece)?;
        pass(board, connection, time)?;
        bytes = rest;
    }
    Ok(())
}

fn write(connection: &Connection, mut to: &TcpStream, mut bytes: &[u8]) -> Result<(), Over> {
    while !bytes.is_empty() {
        match to.write(bytes) {
            Ok(written) => bytes = bytes.get(written..).unwrap_or_default(),
            Err(e) if matches!(e.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
            Err(_) => return Err(Over),
        }
        if connection.is_dead() {
            return Err(Over);
        }
    }
    Ok(())
}

fn reset_later(board: &Arc<Switchboard>, connection: &Arc<Connection>, after: Duration) {
    let (board_late, late) = (Arc::clone(board), Arc::clone(connection));
    let timer = thread::Builder::new().name("proxy-timer".into()).spawn(move || {
        pass(&board_late, &late, after).ok();
        board_late.reset(&late);
    });
    if timer.is_err() {
        board.reset(connection);
    }
}

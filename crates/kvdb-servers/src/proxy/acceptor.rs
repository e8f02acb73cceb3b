//! The thread that accepts connections, and closes the listener while the proxy is cut.

use super::{Hook, NewHook, REBIND, Switchboard, copy};
use crate::ports;
use crate::wait::{self, lock};
use std::io;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::{Arc, PoisonError};
use std::thread::{self, JoinHandle};

/// How many ports to try, because another process may take a free port before we bind it.
const TRIES: usize = 10;

pub(super) fn bind_somewhere() -> io::Result<TcpListener> {
    let mut last = io::Error::other("no free port");
    for port in ports::free(TRIES)? {
        match TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
            Ok(listener) => return Ok(listener),
            Err(e) => last = e,
        }
    }
    Err(last)
}

pub(super) fn start(board: Arc<Switchboard>, listener: TcpListener, new_hook: NewHook) -> io::Result<JoinHandle<()>> {
    thread::Builder::new().name("proxy".into()).spawn(move || run(&board, listener, new_hook))
}

fn run(board: &Arc<Switchboard>, first: TcpListener, mut new_hook: NewHook) {
    let mut listener = Some(first);
    loop {
        if let Some(listener) = listener.take() {
            serve(board, &listener, &mut new_hook);
            // Closing isn't enough, because a child forked by another thread holds a copy of the socket until it calls
            // exec.
            rustix::net::shutdown(&listener, rustix::net::Shutdown::Both).ok();
        }
        board.change(|routing| routing.listening = false);
        let routing = lock(&board.routing);
        let waited = board.changed.wait_while(routing, |routing| routing.refusing && !routing.ended);
        if waited.unwrap_or_else(PoisonError::into_inner).ended {
            return;
        }
        // If this fails, the caller that waits for the port returns an error at its own deadline.
        listener = wait::until(REBIND, || Ok(TcpListener::bind(board.address).ok())).ok().flatten();
        let listening = listener.is_some();
        board.change(|routing| routing.listening = listening);
    }
}

/// Accepts until the proxy refuses or ends.
fn serve(board: &Arc<Switchboard>, listener: &TcpListener, new_hook: &mut NewHook) {
    loop {
        let turned = {
            let routing = lock(&board.routing);
            routing.refusing || routing.ended
        };
        if turned {
            return;
        }
        if let Ok((client, _)) = listener.accept() {
            forward(board, client, new_hook());
        }
    }
}

/// If no thread can be started, the client gets a reset.
fn forward(board: &Arc<Switchboard>, client: TcpStream, hook: Box<dyn Hook>) {
    let board = Arc::clone(board);
    thread::Builder::new().name("proxy-connection".into()).spawn(move || copy::run(&board, client, &*hook)).ok();
}

//! Ctrl-Z. An owner that is stopped would block every process that shares its file, so the command hands the file over first.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Once};
use std::time::Duration;

use kvdb::prelude::*;
use nix::unistd::{getpgrp, getsid};
use rustix::process::Signal;
use signal_hook::iterator::Signals;
use tokio::sync::Mutex;

use crate::signals::is_ignored;

/// Ctrl-Z, and the use of the terminal by a job in the background.
pub(crate) const STOPPING: [Signal; 3] = [Signal::TSTP, Signal::TTIN, Signal::TTOU];

/// The command stops after this time even if it still has a file.
const LIMIT: Duration = Duration::from_secs(5);

/// The shared files that were opened. It is locked while one is opened.
static FILES: LazyLock<Mutex<Vec<Handle>>> = LazyLock::new(Mutex::default);

/// Opens a file, and hands it over whenever this process is about to stop.
pub(crate) async fn handing_over(open: impl Future<Output = kvdb::Result<Handle>>) -> kvdb::Result<Handle> {
    static LISTEN: Once = Once::new();
    LISTEN.call_once(|| {
        if let Err(error) = listen() {
            crate::output::note(&format!("cannot listen for Ctrl-Z: {error}"));
        }
    });
    let mut files = FILES.lock().await;
    open.await.inspect(|kv| files.extend(kv.capabilities().contains(Capabilities::SHARED).then(|| kv.clone())))
}

fn listen() -> std::io::Result<()> {
    // No shell could continue the group of a session's leader, as under `ssh -t`. The system ignores Ctrl-Z there.
    // A leader outside of our container has the id 0.
    if getsid(None).is_ok_and(|session| session.as_raw() != 0 && session == getpgrp()) {
        return Ok(());
    }
    let stopping = Vec::from_iter(STOPPING.into_iter().filter(|signal| !is_ignored(*signal)).map(Signal::as_raw));
    // Set in the handlers, so that it follows the order of the signals: a CONT cancels a stop that has not happened yet.
    let is_wanted = Arc::new(AtomicUsize::new(0));
    let mut signals = Signals::new::<_, i32>([])?;
    signal_hook::flag::register_usize(Signal::CONT.as_raw(), Arc::clone(&is_wanted), 0)?;
    for signal in stopping {
        signal_hook::flag::register_usize(signal, Arc::clone(&is_wanted), 1)?;
        signals.add_signal(signal)?;
    }
    let (runtime, is_wanted) = (tokio::runtime::Handle::current(), move || is_wanted.load(Ordering::SeqCst) == 1);
    // A thread, because the command's own task may be blocked in a write to the terminal or to a pipe.
    let stop = move || {
        for _ in signals.forever().filter(|_| is_wanted()) {
            let hand_over =
                async { futures_util::future::join_all(FILES.lock().await.iter().map(Handle::hand_over)).await };
            runtime.block_on(async { drop(tokio::time::timeout(LIMIT, hand_over).await) });
            if is_wanted() {
                let _ = signal_hook::low_level::raise(Signal::STOP.as_raw());
            }
        }
    };
    std::thread::Builder::new().name("kvdb-suspend".to_owned()).spawn(stop).map(drop)
}

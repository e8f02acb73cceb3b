//! Handles Ctrl-Z. A stopped owner would block all processes that share its file, so kvdb hands the file over first.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Once};
use std::time::Duration;

use kvdb::prelude::*;
use nix::unistd::{getpgrp, getsid};
use rustix::process::Signal;
use signal_hook::iterator::Signals;
use tokio::sync::Mutex;

use crate::signals::is_ignored;

/// The stop signals: Ctrl-Z, and terminal input or output by a background job.
pub(crate) const STOPPING: [Signal; 3] = [Signal::TSTP, Signal::TTIN, Signal::TTOU];

/// The timeout for the handover. After this time, kvdb stops even if it still owns a file.
const LIMIT: Duration = Duration::from_secs(5);

/// The shared file stores that this process has opened. The mutex is held while a file is being opened.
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
    // No shell could resume a session leader's process group (as under `ssh -t`), so the system ignores Ctrl-Z there. A
    // session leader outside this container has the id 0.
    if getsid(None).is_ok_and(|session| session.as_raw() != 0 && session == getpgrp()) {
        return Ok(());
    }
    let stopping = Vec::from_iter(STOPPING.into_iter().filter(|signal| !is_ignored(*signal)).map(Signal::as_raw));
    // Set directly in the signal handlers to preserve signal order: a CONT cancels a stop that hasn't happened yet.
    let is_wanted = Arc::new(AtomicUsize::new(0));
    let mut signals = Signals::new::<_, i32>([])?;
    signal_hook::flag::register_usize(Signal::CONT.as_raw(), Arc::clone(&is_wanted), 0)?;
    for signal in stopping {
        signal_hook::flag::register_usize(signal, Arc::clone(&is_wanted), 1)?;
        signals.add_signal(signal)?;
    }
    let (runtime, is_wanted) = (tokio::runtime::Handle::current(), move || is_wanted.load(Ordering::SeqCst) == 1);
    // Use a separate thread, because the command's own task may be blocked writing to the terminal or a pipe.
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

//! Output that appears only at a terminal: a question and a progress bar.

use std::io::{IsTerminal as _, Write as _, stderr, stdin, stdout};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};

use crate::failure::Failure;

/// Whether this process has a terminal, even if all its streams are redirected.
pub(crate) fn has_terminal() -> bool {
    stdin().is_terminal() || stdout().is_terminal() || stderr().is_terminal() || std::fs::File::open("/dev/tty").is_ok()
}

/// Whether the keys of a terminal, such as Ctrl-C, send their signals to this process.
pub(crate) fn is_in_foreground() -> bool {
    let foreground = std::fs::File::open("/dev/tty").ok().and_then(|tty| rustix::termios::tcgetpgrp(tty).ok());
    foreground.is_some_and(|group| group.as_raw_pid() == nix::unistd::getpgrp().as_raw())
}

/// Asks at the terminal whether to do `action`, such as "delete 3 keys". Returns `Ok` if the answer is yes.
///
/// # Errors
/// Returns `NotConfirmed` for any other answer, or if there is no terminal, in which case the error includes `advice`.
pub(crate) fn confirm(action: &str, advice: &str) -> Result<(), Failure> {
    let refused = |message| Err(Failure::Refused { kind: "NotConfirmed", message });
    if !stdin().is_terminal() || !stderr().is_terminal() {
        return refused(format!("this would {action}; {advice}"));
    }
    let (action, mut answer) = (kvdb::key_text::visible(action), String::new());
    let asked = write!(stderr(), "This will {action}. Continue? [y/N] ").and_then(|()| stdin().read_line(&mut answer));
    asked.map_err(|error| Failure::Io("cannot ask at the terminal".to_owned(), error))?;
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => refused("not confirmed; nothing was changed".to_owned()),
    }
}

/// A progress bar on stderr, hidden if that is not a terminal. Without a total it only counts.
pub(crate) fn progress_bar(total: Option<u64>, unit: &str) -> ProgressBar {
    let done = if total.is_some() { "{wide_bar} {human_pos}/{human_len}" } else { "{human_pos}" };
    let style = ProgressStyle::with_template(&format!("{{elapsed_precise}} {done} {unit}"));
    let style = style.unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::with_draw_target(total, ProgressDrawTarget::stderr()).with_style(style)
}

/// A counter whose clock keeps running while the command waits for the store. It disappears when it is dropped.
pub(crate) fn ticking(unit: &str) -> ProgressBar {
    let bar = progress_bar(None, unit).with_finish(ProgressFinish::AndClear);
    if !bar.is_hidden() {
        bar.enable_steady_tick(Duration::from_millis(200));
    }
    bar
}

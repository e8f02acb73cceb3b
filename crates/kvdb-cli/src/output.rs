//! What commands print: results on stdout, as text or as JSON, and notes and errors on stderr.

use std::borrow::Cow;
use std::io::{self, IsTerminal as _, Write as _};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use indicatif::HumanCount;
use kvdb::KvPair;
pub(crate) use kvdb::internal::milliseconds;
use kvdb::key_text::visible;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde_json::{Value, json};

use crate::failure::Failure;
use crate::key;

/// Whether `--json` was given. It applies to every note of the process.
pub(crate) static NOTES_ARE_JSON: AtomicBool = AtomicBool::new(false);

/// Stdout, and how to print to it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Output {
    json: bool,
    colors: bool,
}

/// A color of the terminal, by its ANSI code.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Color {
    Red = 31,
    Green = 32,
    Yellow = 33,
    Cyan = 36,
}

impl Output {
    pub(crate) fn new(json: bool) -> Self {
        // https://no-color.org: any non-empty value disables colors.
        let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        Self { json, colors: !no_color && io::stdout().is_terminal() }
    }

    /// Whether `--json` was given.
    pub(crate) const fn is_json(self) -> bool {
        self.json
    }

    /// Prints a result: the JSON document with `--json`, else the text.
    pub(crate) fn print(self, json: impl FnOnce() -> Value, text: impl FnOnce() -> String) -> Result<(), Failure> {
        let line = if self.json { json().to_string() } else { text() };
        self.line(&line)
    }

    /// Prints a list: one document per line with `--json`, else the table.
    pub(crate) fn list(
        self,
        mut json: impl Iterator<Item = Value>,
        table: impl FnOnce() -> String,
    ) -> Result<(), Failure> {
        if self.json { json.try_for_each(|document| self.line(&document.to_string())) } else { self.line(&table()) }
    }

    /// Prints to stderr: the JSON document with `--json`, else the text as a note.
    pub(crate) fn report(self, json: &Value, text: &str) {
        if self.json { print_error(&json.to_string()) } else { note(text) }
    }

    /// A text in color, if stdout is a terminal that should have colors.
    pub(crate) fn color(self, color: Color, text: &str) -> String {
        if self.colors { format!("\x1b[{}m{text}\x1b[0m", color as u8) } else { text.to_owned() }
    }

    /// Formats a key for a line of output.
    pub(crate) fn key(self, key: &str) -> String {
        self.color(Color::Cyan, &key::shown(key))
    }

    /// A pair as a line: the key, a tab, the value.
    pub(crate) fn pair(self, pair: &KvPair) -> String {
        format!("{}\t{}", self.key(&pair.key), inline(&pair.value))
    }

    /// Prints a line and flushes it, because the output of a watch is read while it runs.
    pub(crate) fn line(self, line: &str) -> Result<(), Failure> {
        let line = if self.json { line.into() } else { for_stdout(line) };
        let mut out = io::stdout().lock();
        writeln!(out, "{line}").and_then(|()| out.flush()).map_err(cannot_write)
    }

    /// Prints the bytes of a value and nothing else. At a terminal, text gets a line break at its end.
    ///
    /// # Errors
    /// Fails if stdout is a terminal and the value is binary, because the bytes could change the terminal's settings.
    pub(crate) fn value(self, value: &[u8]) -> Result<(), Failure> {
        let mut out = io::stdout().lock();
        let at_terminal = out.is_terminal();
        if at_terminal && !is_text(value) {
            let message = "the value is binary and could garble the terminal; add `> FILE` to save it, or --json";
            return Err(Failure::Refused { kind: "BinaryValue", message: message.to_owned() });
        }
        let unfinished = at_terminal && !value.ends_with(b"\n");
        out.write_all(value)
            .and_then(|()| if unfinished { out.write_all(b"\n") } else { Ok(()) })
            .and_then(|()| out.flush())
            .map_err(cannot_write)
    }
}

/// Escapes invisible characters if stdout is a terminal. Scripts get the text unchanged.
pub(crate) fn for_stdout(text: &str) -> Cow<'_, str> {
    static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());
    if *IS_TERMINAL { visible(text) } else { text.into() }
}

/// Wraps an error from writing to stdout.
pub(crate) fn cannot_write(error: io::Error) -> Failure {
    Failure::Io("cannot write the output".to_owned(), error)
}

/// Waits for the next item to print. Fails if stdout loses its reader first, as in `kvdb watch k | head -1`.
pub(crate) async fn while_read<T>(next: impl Future<Output = T>) -> Result<T, Failure> {
    tokio::select! {
        biased;
        item = next => Ok(item),
        Some(failure) = until_reader_ends() => Err(failure),
    }
}

/// Waits until stdout is an anonymous pipe without a reader.
///
/// Returns `None` for any other output, including a FIFO, which another reader can open later.
async fn until_reader_ends() -> Option<Failure> {
    const POLL_INTERVAL: Duration = Duration::from_millis(250);
    let target = std::fs::read_link("/proc/self/fd/1").ok()?;
    let stdout = target.to_str()?.starts_with("pipe:").then(io::stdout)?;
    let mut pipe = [PollFd::new(&stdout, PollFlags::empty())];
    while !pipe[0].revents().contains(PollFlags::ERR) {
        tokio::time::sleep(POLL_INTERVAL).await;
        poll(&mut pipe, Some(&Timespec::default())).ok()?;
    }
    Some(cannot_write(io::ErrorKind::BrokenPipe.into()))
}

/// Whether a value is text without control characters other than white space.
fn is_text(value: &[u8]) -> bool {
    std::str::from_utf8(value).is_ok_and(|text| text.chars().all(|c| !c.is_control() || c.is_whitespace()))
}

/// Prints a line to stderr. Errors are ignored, because there is nowhere left to report them.
pub(crate) fn print_error(line: &str) {
    let _ = writeln!(io::stderr().lock(), "{line}");
}

/// Prints a message to stderr.
pub(crate) fn note(text: &str) {
    print_error(&note_line(text));
}

/// Formats a message. Control characters in it are escaped as in keys, so that they cannot reach a terminal.
pub(crate) fn note_line(text: &str) -> String {
    if NOTES_ARE_JSON.load(Ordering::Relaxed) {
        return json!({ "note": text }).to_string();
    }
    let mut line = "kvdb: ".to_owned();
    for char in text.chars() {
        match char {
            // Leave backslashes alone, so that an already escaped key is not escaped twice.
            '\n' | '\\' => line.push(char),
            _ => line.push_str(&kvdb::key_text::escape(char.encode_utf8(&mut [0; 4]))),
        }
    }
    if io::stderr().is_terminal() { visible(&line).into_owned() } else { line }
}

/// A number of keys: `1 key`, `1,204 keys`.
pub(crate) fn count_keys(count: u64) -> String {
    format!("{} {}", HumanCount(count), if count == 1 { "key" } else { "keys" })
}

/// Sets a field of a JSON object.
pub(crate) fn set_field(object: &mut Value, name: &str, value: Value) {
    if let Value::Object(fields) = object {
        fields.insert(name.to_owned(), value);
    }
}

/// A pair as JSON: the value is in `value` if it is UTF-8, else in `value_base64`.
pub(crate) fn pair_json(pair: &KvPair) -> Value {
    let mut json = json!({
        "key": key::shown(&pair.key),
        "action": format!("{:?}", pair.action).to_lowercase(),
        "created_revision": pair.created_index,
        "modified_revision": pair.modified_index,
        "store_revision": pair.kvdb_index,
        "version": pair.version,
    });
    match pair.text() {
        Some(text) => set_field(&mut json, "value", json!(text)),
        None => set_field(&mut json, "value_base64", json!(STANDARD.encode(&pair.value))),
    }
    if let Some(ttl) = pair.ttl {
        set_field(&mut json, "ttl_ms", json!(milliseconds(ttl)));
    }
    if let Some(time) = pair.expires_at {
        set_field(&mut json, "expires_at", json!(humantime::format_rfc3339_millis(time).to_string()));
    }
    if let Some(lease) = &pair.lease {
        set_field(&mut json, "lease", json!(lease.to_string()));
    }
    if let Some(flags) = pair.flags {
        set_field(&mut json, "flags", json!(flags));
    }
    json
}

/// A value alone as JSON: a string, or an object with `base64` if it is not UTF-8.
pub(crate) fn value_json(value: &[u8]) -> Value {
    match std::str::from_utf8(value) {
        Ok(text) => json!(text),
        Err(_) => json!({ "base64": STANDARD.encode(value) }),
    }
}

/// A value within a line: control characters are escaped, and binary values are only described.
pub(crate) fn inline(value: &[u8]) -> Cow<'_, str> {
    match std::str::from_utf8(value) {
        Ok(text) if text.chars().any(char::is_control) => {
            text.chars().flat_map(|c| if c.is_control() { c.escape_default().collect() } else { vec![c] }).collect()
        }
        Ok(text) => text.into(),
        Err(_) => format!("({} bytes, not text)", value.len()).into(),
    }
}

/// Like [`inline`], but truncates a long value so that it does not hide what follows.
pub(crate) fn brief(value: &[u8]) -> String {
    /// Leaves room for a key in a line of a terminal.
    const CHARACTERS: usize = 60;
    let text = inline(value);
    match text.char_indices().nth(CHARACTERS) {
        Some((end, _)) => format!("{}…", text.get(..end).unwrap_or_default()),
        None => text.into_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_binary_value_is_base64_in_json_and_described_in_a_line() {
        let pair = KvPair::new("a", vec![0xff, 0x00]);
        assert_eq!(pair_json(&pair)["value_base64"], "/wA=");
        assert_eq!(pair_json(&pair).get("value"), None);
        assert_eq!(inline(&pair.value), "(2 bytes, not text)");
        assert_eq!(pair_json(&KvPair::new("a", "ü"))["value"], "ü");
    }

    #[test]
    fn a_value_never_breaks_its_line() {
        assert_eq!(inline("a\nb\u{1b}[0m ü".as_bytes()), "a\\nb\\u{1b}[0m ü");
        assert_eq!(brief("ü".repeat(61).as_bytes()), format!("{}…", "ü".repeat(60)));
    }
}

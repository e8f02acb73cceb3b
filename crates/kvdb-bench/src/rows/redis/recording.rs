//! Records the commands of kvdb at the server, so that the raw side sends exactly the same ones.

use redis::aio::MultiplexedConnection;
use redis::{Cmd, Value, cmd};

use super::fixture::Fixture;
use crate::rows::Failure;

const END: &str = "end of the recording";

/// The name of a command, and its arguments.
pub(super) type Words = Vec<Vec<u8>>;

/// Returns the commands that `work` sends, excluding lease renewals. Fails unless there are exactly `round_trips` of
/// them.
pub(super) fn record(
    fixture: &Fixture,
    round_trips: usize,
    work: impl Future<Output = Result<(), Failure>>,
) -> Result<Vec<Words>, Failure> {
    let mut monitor = fixture.client.get_connection()?;
    cmd("MONITOR").exec(&mut monitor)?;
    fixture.runtime.block_on(work)?;
    fixture.runtime.block_on(cmd("ECHO").arg(END).exec_async(&mut fixture.raw.clone()))?;
    let mut commands = Vec::new();
    loop {
        let line: String = redis::from_redis_value(monitor.recv_response()?)?;
        let (sender, command) = line.split_once("] ").ok_or("MONITOR has sent no command")?;
        if command.contains(END) {
            break;
        }
        if !sender.ends_with("lua") && !command.contains("\"keep_alive\"") {
            commands.push(words(command).ok_or("MONITOR has sent a wrong escape")?);
        }
    }
    if commands.len() != round_trips {
        return Err(format!("kvdb has sent {} commands instead of {round_trips}", commands.len()).into());
    }
    Ok(commands)
}

/// Reads the quoted words of a line of MONITOR.
fn words(line: &str) -> Option<Words> {
    let mut bytes = line.bytes();
    let mut words = Vec::new();
    while bytes.any(|byte| byte == b'"') {
        let mut word = Vec::new();
        loop {
            word.push(match bytes.next()? {
                b'"' => break,
                b'\\' => match bytes.next()? {
                    b'x' => u8::from_str_radix(str::from_utf8(&[bytes.next()?, bytes.next()?]).ok()?, 16).ok()?,
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'a' => 7,
                    b'b' => 8,
                    quoted => quoted,
                },
                byte => byte,
            });
        }
        words.push(word);
    }
    Some(words)
}

/// Builds a new command, as a program does for each call.
pub(super) fn command<'a>(words: impl IntoIterator<Item = &'a [u8]>) -> Cmd {
    let mut command = Cmd::with_capacity(48, 1024);
    for word in words {
        command.arg(word);
    }
    command
}

/// Sends a transaction of the store's script. Returns the revision after it, and fails unless its conditions held.
pub(super) async fn send(raw: &mut MultiplexedConnection, command: &Cmd) -> Result<u64, Failure> {
    let reply = raw.send_packed_command(command).await?;
    if let Some([_status, Value::Int(revision), Value::Array(results)]) = reply.as_sequence()
        && results.first() == Some(&Value::Int(1))
    {
        return Ok(revision.cast_unsigned());
    }
    Err(format!("the script has replied {reply:?}").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_words_of_a_monitor_line_lose_their_escapes() {
        let read = words(r#""SET" "" "a \"b\"\\" "\x00\xff\n\r\t\a\b""#).unwrap();
        assert_eq!(read, [&b"SET"[..], b"", b"a \"b\"\\", b"\x00\xff\n\r\t\x07\x08"]);
        assert_eq!(words(r#""cut"#), None);
    }
}

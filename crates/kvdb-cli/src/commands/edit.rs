use std::io::{IsTerminal as _, Write as _, stderr, stdin};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use clap::Args;
use kvdb::prelude::*;
use serde_json::value::RawValue;

use crate::failure::Failure;
use crate::input;
use crate::key;
use crate::output::{note, pair_json, print_error};
use crate::signals::Signals;
use crate::slashes::Subject;
use crate::store::{Context, close};

/// Edit the value of a key in an editor
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb edit config/app.toml
  EDITOR=nano kvdb edit config/app.toml

Opens the value in $VISUAL, $EDITOR or vi, and writes it if it has changed. A key that does not exist is created. The store \
is not open in the meantime, so others can use a file store. If somebody else changes the key, nothing is written: exit \
code 4, and your text stays in a file. The lease of the key is kept.

If the value was a JSON object or array and your text is not valid JSON, you can edit it again or save it as it is. This \
question is asked only at a terminal, and not with --json.

Most editors add a line break at the end. It is removed if the value had none before.")]
pub(crate) struct Edit {
    #[arg(value_parser = key::parse)]
    key: String,
}

impl Edit {
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        context.subject = Some(Subject::Key(self.key.clone()));
        let pair = context.kv().await?.get(&self.key).await?;
        // A file store must not stay open while the editor runs.
        context.close(Ok(())).await?;
        let old = pair.as_ref().map(|pair| pair.value.clone()).unwrap_or_default();
        if std::str::from_utf8(&old).is_err() {
            let message = format!("{} is not text; use `kvdb get` and `kvdb put --file`", key::shown(&self.key));
            return Err(Failure::Refused { kind: "BinaryValue", message });
        }

        let cannot_write = |error| Failure::Io("cannot write a temporary file".to_owned(), error);
        // Keep the key's extension, which editors use to detect the language.
        let extension = Path::new(&self.key).extension().and_then(|extension| extension.to_str());
        let suffix = extension.map(|extension| format!(".{extension}")).unwrap_or_default();
        let mut file =
            tempfile::Builder::new().prefix("kvdb-edit-").suffix(&suffix).tempfile().map_err(cannot_write)?;
        file.write_all(&old).map_err(cannot_write)?;
        let path = file.into_temp_path();
        // Ctrl-C in an editor such as vim reaches all of the terminal's processes, and must not terminate kvdb. Don't
        // use `Signals` for this: it delivers signals later, so one could still interrupt the write below.
        if !crate::signals::is_ignored(rustix::process::Signal::INT) {
            signal_hook::flag::register(signal_hook::consts::SIGINT, Arc::default())
                .map_err(|error| Failure::Io("cannot listen for signals".to_owned(), error))?;
        }
        let new = match edit(&path, &old, context).await {
            Ok(new) => new,
            Err(failure) => {
                if input::read_value_file(&path, old.len()).map_or(path.exists(), |text| text != old)
                    && let Ok(path) = path.keep()
                {
                    note(&format!("your text is in {}", path.display()));
                }
                return Err(failure);
            }
        };
        if new == old {
            note("not changed");
            return Ok(());
        }

        let written = Signals::listen()?.interrupt(self.write(context, pair.as_ref(), new)).await;
        if written.is_err()
            && let Ok(path) = path.keep()
        {
            note(&format!("your text is in {}", path.display()));
        }
        let pair = written?;
        context
            .out
            .print(|| pair_json(&pair), || format!("set {} at revision {}", key::shown(&pair.key), pair.modified_index))
    }

    /// Writes the value unless the key has changed since it was read.
    async fn write(&self, context: &Context, old: Option<&KvPair>, value: Vec<u8>) -> Result<KvPair, Failure> {
        let kv = context.open().await?;
        let mut put = kv.put(&self.key, value);
        put = match old {
            Some(pair) => put.if_unchanged(pair),
            None => put.if_absent(),
        };
        if let Some(lease) = old.and_then(|pair| pair.lease.as_ref()) {
            put = put.lease(lease);
        }
        let written = put.await;
        close(&kv, written.map_err(Failure::from)).await
    }
}

/// Runs the editor until the user has a text to save, and returns that text.
async fn edit(path: &Path, old: &[u8], context: &Context) -> Result<Vec<u8>, Failure> {
    let may_ask = !context.out.is_json() && stdin().is_terminal() && stderr().is_terminal();
    let expects_json = may_ask && parse_json(old).is_ok_and(|json| json.get().starts_with(['{', '[']));
    loop {
        run_editor(path)?;
        let mut new = input::read_value_file(path, old.len().saturating_mul(2))
            .map_err(|error| Failure::Io("cannot read the edited file".into(), error))?;
        if !old.ends_with(b"\n") && new.ends_with(b"\n") {
            new.pop();
        }
        if expects_json && let Err(error) = parse_json(&new) {
            let mut ctrl_c = Signals::for_ctrl_c()?;
            note(&format!("the value is no longer valid JSON: {error}"));
            if ctrl_c.interrupt(wants_to_edit_again()).await.inspect_err(|_| print_error(""))? {
                continue;
            }
        }
        return Ok(new);
    }
}

fn parse_json(text: &[u8]) -> serde_json::Result<&RawValue> {
    serde_json::from_slice(kvdb::internal::text::without_mark(text))
}

async fn wants_to_edit_again() -> Result<bool, Failure> {
    loop {
        let _ = write!(stderr(), "Edit again, or save it as it is? Ctrl-C writes nothing. [E/s] ");
        // With `spawn_blocking`, the runtime's shutdown would wait for this line after Ctrl-C.
        let (sender, line) = tokio::sync::oneshot::channel();
        let _ = std::thread::Builder::new().spawn(move || sender.send(stdin().lines().next()));
        let Ok(Some(Ok(answer))) = line.await else {
            return Err(Failure::Refused { kind: "NotConfirmed", message: "nothing was written".to_owned() });
        };
        match answer.trim().to_lowercase().as_str() {
            "" | "e" | "edit" => return Ok(true),
            "s" | "save" => return Ok(false),
            _ => {}
        }
    }
}

/// Runs the user's editor. The editor setting may include arguments.
fn run_editor(path: &Path) -> Result<(), Failure> {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let editor = variable("VISUAL").or_else(|| variable("EDITOR")).unwrap_or_else(|| "vi".to_owned());
    // With the trap, the shell survives Ctrl-C, too, and the editor still receives it.
    let script = format!("trap : INT; {editor} \"$1\"");
    let status = Command::new("sh").arg("-c").arg(script).arg("sh").arg(path).status();
    match status {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => {
            let message = format!("`{editor}` ended with {status}; nothing was written");
            Err(Failure::Refused { kind: "EditorFailed", message })
        }
        Err(error) => Err(Failure::CannotRun(editor, error)),
    }
}

use std::io::Write as _;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use clap::Args;
use kvdb::prelude::*;

use super::Run;
use crate::failure::Failure;
use crate::key;
use crate::output::{note, pair_json};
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

Most editors add a line break at the end. It is removed if the value had none before.")]
pub(crate) struct Edit {
    #[arg(value_parser = key::parse)]
    key: String,
}

impl Run for Edit {
    fn subject(&self) -> Option<Subject> {
        Some(Subject::Key(self.key.clone()))
    }

    async fn run(self, context: Context) -> Result<(), Failure> {
        let kv = context.open().await?;
        let read = kv.get(&self.key).await;
        let pair = close(&kv, read.map_err(Failure::from)).await?;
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
        if let Err(failure) = run_editor(&path) {
            if std::fs::read(&path).is_ok_and(|text| text != old)
                && let Ok(path) = path.keep()
            {
                note(&format!("your text is in {}", path.display()));
            }
            return Err(failure);
        }
        let mut new = std::fs::read(&path).map_err(|error| Failure::Io("cannot read the edited file".into(), error))?;
        if !old.ends_with(b"\n") && new.ends_with(b"\n") {
            new.pop();
        }
        if new == old {
            note("not changed");
            return Ok(());
        }

        let written = Signals::listen()?.interrupt(self.write(&context, pair.as_ref(), new)).await;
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
}

impl Edit {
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

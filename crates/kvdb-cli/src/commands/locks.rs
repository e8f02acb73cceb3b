use std::time::Duration;

use clap::{Args, Subcommand};
use kvdb::LockHolder;
use kvdb::prelude::*;
use kvdb::recipes::{LockInspector, LockState};
use serde_json::{Value, json};

use super::Run;
use super::cluster::table;
use crate::failure::Failure;
use crate::output::{Output, brief, milliseconds, note, value_json};
use crate::store::Context;
use crate::terminal::confirm_or;
use crate::{arguments, key};

/// Show who holds and waits for locks, or break one
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb locks
  kvdb locks break nightly                     shows the holder, and asks
  kvdb locks break nightly --token 42 --yes    for scripts

Shows locks, elections and semaphores. The age is the time since the holder asked for the lock, by its own clock.

`break` removes exactly the holder that it shows. The next waiter gets the lock at once, and the fenced writes of the old holder \
fail. If the holder is `kvdb lock` or `kvdb elect`, its command is killed. The work of the old holder can go on for a moment, or for \
ever if it hangs. Exits with 3 if the lock is not held, and with 4 if its holder \
has changed.")]
pub(crate) struct Locks {
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Remove the holder of a lock
    Break(Break),
}

#[derive(Debug, Args)]
struct Break {
    #[arg(value_parser = key::parse)]
    name: String,
    /// Only the holder with this token; needed if there are several
    #[arg(long, value_parser = arguments::revision)]
    token: Option<u64>,
    /// Do not ask
    #[arg(long)]
    yes: bool,
}

impl Run for Locks {
    async fn run(self, context: Context) -> Result<(), Failure> {
        context
            .with_store(async |kv, out| {
                let inspector = LockInspector::new(kv);
                let locks = inspector.list().await?;
                match self.action {
                    Some(Action::Break(lock)) => lock.run(kv, &locks, out).await,
                    None if out.is_json() => locks.iter().try_for_each(|lock| out.line(&lock_json(lock).to_string())),
                    None if locks.is_empty() => {
                        note("no lock is held");
                        Ok(())
                    }
                    None => {
                        out.line(&table(["NAME", "KIND", "STATE", "ID", "AGE", "TOKEN"], locks.iter().flat_map(rows)))
                    }
                }
            })
            .await
    }
}

impl Break {
    async fn run(self, kv: &Handle, locks: &[LockState], out: Output) -> Result<(), Failure> {
        let name = kv.info().stored_name(&self.name).into_owned();
        let failed = |kind, message: &'static str| Failure::from(Error::new(kind, message).with_key(&name));
        let holders: Vec<&LockHolder> =
            locks.iter().filter(|lock| lock.name == name).flat_map(|lock| &lock.holders).collect();
        let holder = match (holders.as_slice(), self.token) {
            ([], _) => return Err(failed(ErrorKind::NotFound, "this lock has no holder")),
            ([holder], None) => holder,
            (_, None) => {
                return Err(Failure::Usage("the lock has several holders: choose one with --token".to_owned()));
            }
            (holders, Some(token)) => {
                let holder = holders.iter().find(|holder| holder.token == token);
                holder.ok_or_else(|| {
                    failed(ErrorKind::Modified, "no holder has this token; `kvdb locks` shows the holders")
                })?
            }
        };
        let shown = format!(
            "`{}` from `{}` (token {}, age {})",
            key::shown(&name),
            key::shown(&holder.id),
            holder.token,
            age_text(holder)
        );
        if !self.yes {
            confirm_or(
                &format!("take the lock {shown}, and kill the holder's command if kvdb runs one"),
                "add --yes to do it",
            )?;
        }
        if !LockInspector::new(kv).break_lock(&name, holder.token).await? {
            return Err(failed(
                ErrorKind::Modified,
                "that holder has left, or is no process of kvdb; nothing was removed",
            ));
        }
        out.print(
            || json!({ "name": key::shown(&name), "broken": holder_json(holder) }),
            || format!("took the lock {shown}"),
        )
    }
}

fn age(holder: &LockHolder) -> Option<Duration> {
    holder.since.map(|since| since.elapsed().unwrap_or_default())
}

fn age_text(holder: &LockHolder) -> String {
    age(holder).map_or_else(|| "unknown".to_owned(), |age| format!("{:#}", indicatif::HumanDuration(age)))
}

fn rows(lock: &LockState) -> impl Iterator<Item = [String; 6]> {
    let all =
        lock.holders.iter().map(|holder| ("holds", holder)).chain(lock.waiters.iter().map(|waiter| ("waits", waiter)));
    all.map(|(state, holder)| {
        let value = if holder.value.is_empty() { String::new() } else { format!(" ({})", brief(&holder.value)) };
        let (name, id) = (key::shown(&lock.name).into_owned(), format!("{}{value}", key::shown(&holder.id)));
        [name, lock.kind().to_owned(), state.to_owned(), id, age_text(holder), holder.token.to_string()]
    })
}

fn holder_json(holder: &LockHolder) -> Value {
    json!({ "id": holder.id, "token": holder.token, "age_ms": age(holder).map(milliseconds), "value": value_json(&holder.value) })
}

fn lock_json(lock: &LockState) -> Value {
    let [holders, waiters] = [&lock.holders, &lock.waiters].map(|all| all.iter().map(holder_json).collect::<Value>());
    json!({ "name": key::shown(&lock.name), "kind": lock.kind(), "holders": holders, "waiters": waiters })
}

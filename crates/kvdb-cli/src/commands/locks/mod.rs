mod shards;

use std::time::Duration;

use clap::{Args, Subcommand};
use kvdb::LockHolder;
use kvdb::prelude::*;
use kvdb::recipes::{LockInspector, LockState};
use serde_json::{Value, json};

use crate::failure::Failure;
use crate::layout::table;
use crate::output::{Output, brief, milliseconds, note, value_json};
use crate::store::Context;
use crate::terminal::confirm;
use crate::{arguments, key};

/// The timeout for finding locks in other domains. The search reads the names of all keys.
const SEARCH: Duration = Duration::from_secs(2);

/// Show who holds and waits for locks, or break one
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb locks
  kvdb locks ingest                            a set's shards and their tokens
  kvdb locks break nightly                     shows the holder, and asks
  kvdb locks break nightly --token 42 --yes    for scripts

Shows the locks, elections and semaphores of one domain, and names the domains inside of it that have locks. The idle workers of \
a queue have the kind `worker`. The state `lock delay` means that the holder has lost its session, and Consul is waiting \
before it lets anyone else acquire the lock. The age is the time since the holder asked for the lock, by its own clock.

`break` removes exactly the holder that it shows. The next waiter gets the lock immediately, and the fenced writes of the old holder \
fail. If the holder is `kvdb lock` or `kvdb elect`, its command is killed. The work of the old holder can go on for a moment, or for \
ever if it hangs. Exits with 3 if the lock is not held, and with 4 if its holder \
has changed.")]
pub(crate) struct Locks {
    /// Only this lock, or the single locks of this set of shards
    #[arg(value_parser = key::parse)]
    name: Option<String>,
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

impl Locks {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let kv = context.kv().await?;
        let out = context.out;
        let inspector = LockInspector::new(kv);
        let mut locks = inspector.list().await?;
        if let Some(name) = self.name.as_ref().map(|name| kv.info().stored_name(name)) {
            locks.retain(|lock| lock.name == name || shards::set_of(lock) == Some(&name));
            locks.sort_by_key(shards::number);
        }
        match self.action {
            Some(Action::Break(lock)) => return lock.run(kv, &locks, out).await,
            None if out.is_json() => locks.iter().try_for_each(|lock| out.line(&lock_json(lock).to_string()))?,
            None if locks.is_empty() => note(&match self.name.as_deref().map(key::shown) {
                Some(name) if name == "ls" || name == "list" => {
                    format!("no lock is named `{name}`; `kvdb locks` lists all")
                }
                Some(name) => {
                    format!("no lock found that is named `{name}`; `kvdb locks` lists all: {}", inspector.scope())
                }
                None => format!("no lock found: {}", inspector.scope()),
            }),
            None => {
                let is_folded = |lock: &&LockState| self.name.is_none() && shards::set_of(lock).is_some();
                let (mut sets, single): (Vec<_>, Vec<_>) = locks.iter().partition(is_folded);
                sets.sort_by_key(|lock| shards::set_of(lock));
                let sets = sets.chunk_by(|a, b| shards::set_of(a) == shards::set_of(b)).flat_map(shards::rows);
                let all = single.into_iter().flat_map(rows).chain(sets);
                out.line(&table(["NAME", "KIND", "STATE", "ID", "AGE", "TOKEN"], all))?;
            }
        }
        // With `--json`, skip the search if locks were found, so that scripts don't wait for it.
        if (locks.is_empty() || !out.is_json())
            && let Some(text) = other_domains(&inspector).await
        {
            note(&text);
        }
        Ok(())
    }
}

/// Returns a note about locks in domains nested inside this one, or `None` if there are no such locks.
async fn other_domains(inspector: &LockInspector) -> Option<String> {
    const NAMED: usize = 10;
    let found = match tokio::time::timeout(SEARCH, inspector.other_domains()).await {
        Ok(Ok(domains)) if domains.is_empty() => return None,
        Ok(Ok(domains)) => {
            let named = key::first_of(&domains, NAMED, |name| format!("`{}`", key::shown(name)));
            format!("other domains have locks: {named}")
        }
        Ok(Err(error)) => format!("the search for locks in other domains failed: {}", error.message()),
        Err(_) => format!("the search for locks in other domains was stopped after {SEARCH:?}"),
    };
    Some(format!("{found}; to list them, name their domain with --domain or in the URI"))
}

impl Break {
    async fn run(self, kv: &Handle, locks: &[LockState], out: Output) -> Result<(), Failure> {
        let name = kv.info().stored_name(&self.name).into_owned();
        let failed = |kind, message: &'static str| Failure::from(Error::new(kind, message).with_key(&name));
        let holders: Vec<&LockHolder> =
            locks.iter().filter(|lock| lock.name == name).flat_map(|lock| &lock.holders).collect();
        let holder = match (holders.as_slice(), self.token) {
            ([], _) => {
                let hint = if locks.iter().any(|lock| lock.name == name && !lock.delayed.is_empty()) {
                    "Consul's lock delay keeps it closed for at most 60 s, and cannot be broken".to_owned()
                } else {
                    LockInspector::new(kv).scope()
                };
                let error = Error::new(ErrorKind::NotFound, "this lock has no holder").with_key(&name);
                return Err(Failure::with_hint(&error, &hint));
            }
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
            confirm(
                &format!("take the lock {shown}, and kill the holder's command if kvdb runs one"),
                "add --yes to do it",
            )?;
        }
        if !LockInspector::new(kv).break_lock(&name, holder.token).await? {
            return Err(failed(
                ErrorKind::Modified,
                "that holder has left, or is not a kvdb process; nothing was removed",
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
    let (holds, waits) = if lock.kind() == "worker" { ("idle", "idle") } else { ("holds", "waits") };
    let groups = [(holds, &lock.holders), ("lock delay", &lock.delayed), (waits, &lock.waiters)];
    let all = groups.into_iter().flat_map(|(state, group)| group.iter().map(move |holder| (state, holder)));
    all.map(|(state, holder)| {
        let is_plain = holder.value.is_empty() || lock.kind() == "shard";
        let value = if is_plain { String::new() } else { format!(" ({})", brief(&holder.value)) };
        let (name, id) = (key::shown(&lock.name).into_owned(), format!("{}{value}", key::shown(&holder.id)));
        [name, lock.kind().to_owned(), state.to_owned(), id, age_text(holder), holder.token.to_string()]
    })
}

fn holder_json(holder: &LockHolder) -> Value {
    json!({ "id": holder.id, "token": holder.token, "age_ms": age(holder).map(milliseconds), "value": value_json(&holder.value) })
}

fn lock_json(lock: &LockState) -> Value {
    let [holders, waiters, delayed] =
        [&lock.holders, &lock.waiters, &lock.delayed].map(|all| all.iter().map(holder_json).collect::<Value>());
    json!({ "name": key::shown(&lock.name), "kind": lock.kind(), "holders": holders, "waiters": waiters, "delayed": delayed })
}

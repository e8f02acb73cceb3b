//! Prints a hint if a name exists only without its extra slashes, which is how `trim_slashes=true` stores it.

use std::time::Duration;

use kvdb::internal::Slashes;
use kvdb::prelude::*;
use kvdb::{Handle, ListOptions, Target};

use crate::failure::Failure;
use crate::key;
use crate::store::{Context, has_option, is_file};

const OPTION: &str = "trim_slashes";

/// The maximum time that the check for the hint may delay a command when the server is slow.
const TIMEOUT: Duration = Duration::from_millis(500);

/// A name that a command works on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    Key(String),
    Directory(String),
    Lock(String),
}

impl Subject {
    fn trimmed(&self) -> Self {
        match self {
            Self::Key(name) => Self::Key(trim(name)),
            // One slash at the end names the same directory.
            Self::Directory(name) if key::directory(name) == key::directory(&trim(name)) => self.clone(),
            Self::Directory(name) => Self::Directory(trim(name)),
            Self::Lock(name) => Self::Lock(trim(name)),
        }
    }

    /// Returns `None` if the read fails. The command reports its own errors.
    async fn exists(&self, kv: &Handle) -> Option<bool> {
        let target = match self {
            Self::Key(name) => Target::Key(name),
            Self::Directory(name) => Target::Tree(name),
            Self::Lock(name) => return Some(kv.lock_holder(name).await.ok()?.is_some()),
        };
        let mut options = ListOptions::default();
        options.keys_only = true;
        options.limit = Some(1);
        Some(!kv.list_opts(target, options).await.ok()?.collect().await.ok()?.names.is_empty())
    }

    fn hint(&self, domain: &str) -> String {
        let found = match self {
            Self::Key(name) => format!("the key `{}` exists", key::short(name)),
            Self::Directory(name) if name.is_empty() => "there are keys".to_owned(),
            Self::Directory(name) => format!("there are keys below `{}`", key::short(name)),
            Self::Lock(name) => format!("the separate lock `{}` is held", key::short(name)),
        };
        let place = if domain.is_empty() { String::new() } else { format!(" in the domain `{}`", key::short(domain)) };
        format!(
            "slashes are part of a name, and without the extra ones {found}{place}; leave them out, or add \
             `{OPTION}=true` to the URI of the store"
        )
    }
}

/// Removes leading, trailing and repeated slashes.
fn trim(name: &str) -> String {
    Slashes::Trim.name(name).into_owned()
}

/// Opens the store, and gives the hint if it applies. Names without stray slashes cost no read.
pub(crate) async fn open_with_hint(
    context: &Context,
    open: impl AsyncFn() -> Result<Handle, Failure>,
) -> Result<Handle, Failure> {
    let kv = open().await?;
    let Some(subject) = &context.subject else { return Ok(kv) };
    let (trimmed, domain) = (subject.trimmed(), trim(&kv.info().domain));
    let same_domain = domain == kv.info().domain;
    if has_option(context.uri(), OPTION) || (same_domain && trimmed == *subject) {
        return Ok(kv);
    }
    let mut closed = false;
    let search = async {
        if subject.exists(&kv).await? {
            return None;
        }
        if same_domain {
            return trimmed.exists(&kv).await;
        }
        let mut options = context.options(context.uri()).ok()?.set(OPTION, true);
        if is_file(context.uri()) {
            // A file store allows only one handle at a time, so close this one first.
            closed = true;
            kv.close().await.ok()?;
            options = options.set("create", false);
        }
        let other = kvdb::connect_with(context.uri(), options).await.ok()?;
        let found = trimmed.exists(&other).await;
        let _ = other.close().await;
        found
    };
    // Don't time out on a file store, because a cancelled search could leave the file open.
    let limit = if is_file(context.uri()) { Duration::MAX } else { TIMEOUT };
    if tokio::time::timeout(limit, search).await == Ok(Some(true)) {
        context.advise(&trimmed.hint(&domain));
    }
    if closed { open().await } else { Ok(kv) }
}

//! Finds the data of other programs in a store that hides it by default, such as plain znodes.

use kvdb::backend::registry::ForeignDataOption;
use kvdb::prelude::*;
use kvdb::{ListOptions, Target};

use crate::failure::Failure;
use crate::store::{Context, describe, has_option, parse};

/// Reopens the store with the option that shows other programs' data.
#[derive(Debug)]
pub(crate) struct ForeignData {
    uri: String,
    options: Options,
    /// `None` if the store hides nothing, or the URI has chosen what to show.
    setting: Option<ForeignDataOption>,
}

impl ForeignData {
    /// Prepares to reopen the command's store. Does not connect.
    pub(crate) fn new(context: &Context) -> Result<Self, Failure> {
        Self::at(context, context.uri())
    }

    /// Like [`Self::new`], for a store given as an argument instead of `--store`.
    pub(crate) fn at(context: &Context, uri: &str) -> Result<Self, Failure> {
        let setting = parse(uri)?.conventions().foreign_data.filter(|option| !has_option(uri, option.name));
        Ok(Self { options: context.options(uri)?, setting, uri: uri.to_owned() })
    }

    /// Fails if `kv` shows no key in this directory, but another program has stored data there.
    pub(crate) async fn check_directory(&self, kv: &impl Kvdb, directory: &str) -> Result<(), Failure> {
        if self.setting.is_some() && kv.list(directory).limit(1).names().await.is_ok_and(|names| names.is_empty()) {
            return self.refuse(Target::Tree(directory)).await;
        }
        Ok(())
    }

    /// Fails if `kv` lacks the key, but another program has stored data under its name.
    pub(crate) async fn check_key(&self, kv: &Handle, key: &str) -> Result<(), Failure> {
        if self.setting.is_some() && kv.get(key).await.is_ok_and(|pair| pair.is_none()) {
            return self.refuse(Target::Key(key)).await;
        }
        Ok(())
    }

    async fn refuse(&self, target: Target<'_>) -> Result<(), Failure> {
        let Some(ForeignDataOption { name, hides, .. }) = self.setting else { return Ok(()) };
        let Some(advice) = self.advice(target).await else { return Ok(()) };
        let message =
            format!("no key found in {}, but {advice}, or `{name}={hides}` to ignore it", describe(&self.uri));
        Err(Failure::Refused { kind: "ForeignData", message })
    }

    /// Returns advice if other programs stored data at `target`. It reconnects, so call it only if nothing was found.
    pub(crate) async fn advice(&self, target: Target<'_>) -> Option<String> {
        let ForeignDataOption { name, shows, .. } = self.setting?;
        let plain = kvdb::connect_with(&self.uri, self.options.clone().set(name, shows)).await.ok()?;
        let found = async { plain.list_opts(target, ListOptions::default()).await?.collect().await }.await;
        // The command reports the errors of its own connection.
        let _ = plain.close().await;
        // The plain layout of ZooKeeper also shows kvdb's own value nodes, whose names end with `=`.
        let has_data = found.ok()?.pairs.iter().any(|pair| !pair.value.is_empty() && !pair.key.ends_with('='));
        let joint = if self.uri.contains('?') { '&' } else { '?' };
        let cure = format!("add `{joint}{name}={shows}` to the URI of the store to use it");
        has_data.then(|| format!("another program stored data there: {cure}"))
    }
}

use clap::Args;
use kvdb::prelude::*;
use kvdb::{ListOptions, ListPage};
use serde_json::json;

use crate::empty_directory::{self, USE_GET};
use crate::failure::Failure;
use crate::foreign_data::ForeignData;
use crate::key;
use crate::output::{self, Output, note};
use crate::slashes::Subject;
use crate::store::Context;

/// List the keys below a directory with their values
#[derive(Debug, Args)]
#[command(
    visible_alias = "list",
    after_help = "\
Examples:
  kvdb ls                  all keys, each with a tab and its value
  kvdb ls --prefix vol-    the keys that begin with `vol-`
  kvdb ls config --keys    only the keys
  kvdb ls config --long    also revision, version, size and lease
  kvdb ls config --json    one document per line

A directory without keys is not an error."
)]
pub(crate) struct Ls {
    /// The directory; with --prefix, the text [default: all keys]
    #[arg(default_value = "", hide_default_value = true, value_parser = key::parse)]
    directory: String,
    /// List the keys that begin with the text, not those below a directory
    #[arg(long)]
    prefix: bool,
    /// Print only the keys
    #[arg(long, conflicts_with = "long")]
    keys: bool,
    /// Print also the revision, the version, the size and the lease
    #[arg(long)]
    long: bool,
    /// Print at most this many keys
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
}

impl Ls {
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        context.reads_once = true;
        context.subject = (!self.prefix).then(|| Subject::Directory(self.directory.clone()));
        let foreign = ForeignData::new(context)?;
        let kv = context.kv().await?;
        let out = context.out;
        let mut options = ListOptions::default();
        options.keys_only = self.keys;
        options.limit = self.limit;
        let mut pages = kv.list_opts(self.target(), options).await?;
        if self.long && !out.is_json() {
            out.line(&format!("{:>16} {:>7} {:>9} {:<16} KEY", "REVISION", "VERSION", "BYTES", "LEASE"))?;
        }
        let mut count = 0;
        while let Some(page) = pages.next().await {
            let page = page?;
            count += page.count;
            self.print(&page, out)?;
        }
        if count == 0 && self.directory.contains(['*', '?']) {
            note("no key found, and `*` and `?` are not wildcards here: use `kvdb ls --prefix TEXT` or `kvdb find`");
        } else if count == 0
            && let Some(advice) = foreign.advice(self.target()).await
        {
            note(&advice);
        } else if count == 0 && !self.prefix && self.limit != Some(0) {
            empty_directory::explain(context, &[kv], &self.directory, USE_GET).await;
        }
        Ok(())
    }

    fn target(&self) -> Target<'_> {
        if self.prefix { Target::TextPrefix(&self.directory) } else { Target::Tree(&self.directory) }
    }

    fn print(&self, page: &ListPage, out: Output) -> Result<(), Failure> {
        for name in &page.names {
            out.print(|| json!({ "key": key::shown(name) }), || out.key(name))?;
        }
        for pair in &page.pairs {
            out.print(|| output::pair_json(pair), || if self.long { long_line(pair, out) } else { out.pair(pair) })?;
        }
        Ok(())
    }
}

fn long_line(pair: &KvPair, out: Output) -> String {
    let version = pair.version.map_or_else(|| "-".to_owned(), |version| version.to_string());
    let lease = pair.lease.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string);
    let (revision, bytes, key) = (pair.modified_index, pair.value.len(), out.key(&pair.key));
    format!("{revision:>16} {version:>7} {bytes:>9} {lease:<16} {key}")
}

use std::collections::HashSet;
use std::path::Path;

use clap::Args;
use kvdb::StoreUri;
use kvdb::backend::details;
use kvdb::prelude::*;
use kvdb::recipes::{Diff as Comparison, Difference, Dump};
use serde_json::{Value, json};

use crate::empty_directory::{self, USE_GET};
use crate::failure::Failure;
use crate::files::remark_if_ignored;
use crate::foreign_data::ForeignData;
use crate::formats::{Limits, read_snapshot};
use crate::key;
use crate::output::{self, Color, Output};
use crate::signals::Signals;
use crate::store::{Context, SCRATCH_STORE};
use crate::terminal::ticking;
use crate::two_stores::TwoStores;

/// Print the differences between two stores or snapshots
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb diff redb:a.redb redb:b.redb
  kvdb diff backup.json etcd://h1/app
  kvdb diff etcd://h1/app zk://h2/app --prefix config --keys
  kvdb diff redb:a.redb redb:b.redb > /dev/null && echo the same

A line has a sign, the key, a tab and the value:
  -  only the first store has the key
  +  only the second store has the key
  ~  both have it with different values, which are both printed

Long values are cut. Keys are relative to the domain of their store. Revisions, leases and TTLs are not compared. \
With a file of `kvdb snapshot`, only the directories that it has are compared. \
Names are compared as they are stored, so use `kvdb mirror --dry-run` to check a copy whose slashes were trimmed.

Exit codes: 0 no difference, 1 differences or an error, 2 wrong usage. --store is not used. --domain applies to both stores, \
and a domain in a URI to its own.")]
pub(crate) struct Diff {
    /// The URI of the first store, or a snapshot file
    #[arg(value_name = "A")]
    first: String,
    /// The URI of the second store, or a snapshot file
    #[arg(value_name = "B")]
    second: String,
    /// Only the keys below this directory
    #[arg(long, value_name = "PREFIX", default_value = "", hide_default_value = true, value_parser = key::parse)]
    prefix: String,
    /// Print only the keys
    #[arg(long)]
    keys: bool,
}

impl Diff {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        remark_if_ignored(context.store_is_argument, "--store", "commands that use one store");
        let mut signals = Signals::listen()?;
        let first = Operand::read(&self.first)?;
        let second = Operand::read(&self.second)?;
        let directories = second.narrow(first.narrow(vec![self.prefix.clone()])?)?;
        let stores = TwoStores::new(first.uri, second.uri)?;
        let foreign_in_first = ForeignData::at(context, &stores.first)?;
        let foreign_in_second = ForeignData::at(context, &stores.second)?;
        let [left, right] = context.two_stores(&stores).await?;
        let out = context.out;
        let diff = async {
            first.load(left).await?;
            second.load(right).await?;
            foreign_in_first.check_directory(left, &self.prefix).await?;
            foreign_in_second.check_directory(right, &self.prefix).await?;
            let mut is_same = true;
            let mut compared = 0;
            for directory in &directories {
                let progress = ticking("keys");
                let counter = progress.clone();
                let mut comparison =
                    Comparison::new(left, right, directory)?.on_progress(move |keys| counter.inc(keys));
                while let Some(difference) = comparison.next().await? {
                    let key = difference.key();
                    if first.describes(key) && second.describes(key) && !is_unlisted(&difference, left, right).await {
                        is_same = false;
                        progress.suspend(|| out.print(|| self.json(&difference), || self.line(&difference, out)))?;
                    }
                }
                compared += comparison.compared();
            }
            if compared == 0 {
                empty_directory::explain(context, &[left, right], &self.prefix, USE_GET).await;
            }
            if is_same { Ok(()) } else { Err(Failure::Exit(1)) }
        };
        signals.interrupt(diff).await
    }
}

/// One side of the comparison. A snapshot is loaded into a store in memory.
struct Operand<'a> {
    uri: &'a str,
    snapshot: Option<Dump>,
    /// The only keys that the snapshot describes, if it is the safety copy of a restore.
    keys: Option<HashSet<String>>,
}

impl<'a> Operand<'a> {
    fn read(argument: &'a str) -> Result<Self, Failure> {
        let path = Path::new(argument);
        let is_file =
            argument == "-" || (StoreUri::parse(argument).is_err() && (path.exists() || !argument.contains(':')));
        if !is_file {
            return Ok(Self { uri: argument, snapshot: None, keys: None });
        }
        let mut snapshot = read_snapshot(path, Limits::default(), "compare")?;
        let keys = snapshot.keys.take().map(HashSet::from_iter);
        Ok(Self { uri: SCRATCH_STORE, snapshot: Some(snapshot), keys })
    }

    fn describes(&self, key: &str) -> bool {
        self.keys.as_ref().is_none_or(|keys| keys.contains(key))
    }

    /// Returns the parts of the directories that this side knows.
    fn narrow(&self, directories: Vec<String>) -> Result<Vec<String>, Failure> {
        let Some(known) =
            self.snapshot.as_ref().and_then(|dump| dump.directories.as_ref()).filter(|_| self.keys.is_none())
        else {
            return Ok(directories);
        };
        let mut shared = Vec::new();
        for name in directories {
            let directory = key::directory(&name);
            if known.iter().any(|known| directory.starts_with(known)) {
                shared.push(name);
            } else {
                shared.extend(known.iter().filter(|known| known.starts_with(&*directory)).cloned());
            }
        }
        shared.sort();
        shared.dedup_by(|next, kept| next.starts_with(&*key::directory(kept)));
        if shared.is_empty() {
            let known = key::examples(known).unwrap_or_default();
            return Err(Failure::Usage(format!("the snapshot has only the keys below {known}; compare those")));
        }
        Ok(shared)
    }

    async fn load(&self, kv: &Handle) -> Result<(), Failure> {
        if let Some(dump) = &self.snapshot {
            kv.put_many(dump.pairs.iter().map(|pair| (&pair.key, &pair.value))).await?;
        }
        Ok(())
    }
}

/// Returns whether the side that seems to lack a key has it as an empty znode that lists omit.
async fn is_unlisted(difference: &Difference, left: &Handle, right: &Handle) -> bool {
    let (pair, other) = match difference {
        Difference::OnlyLeft(pair) => (pair, right),
        Difference::OnlyRight(pair) => (pair, left),
        Difference::Changed { .. } => return false,
    };
    let may_be = pair.value.is_empty() && other.info().has_detail(details::KEYS_FORM_TREE);
    may_be && other.get(&pair.key).await.ok().flatten().is_some_and(|found| found.value.is_empty())
}

impl Diff {
    fn line(&self, difference: &Difference, out: Output) -> String {
        let key = key::shown(difference.key());
        let (sign, color, values) = match difference {
            Difference::OnlyLeft(pair) => ('-', Color::Red, vec![&pair.value]),
            Difference::OnlyRight(pair) => ('+', Color::Green, vec![&pair.value]),
            Difference::Changed { left, right } => ('~', Color::Yellow, vec![&left.value, &right.value]),
        };
        let mut line = out.color(color, &format!("{sign} {key}"));
        for value in values.iter().filter(|_| !self.keys) {
            line.push('\t');
            line.push_str(&output::brief(value));
        }
        line
    }

    fn json(&self, difference: &Difference) -> Value {
        let (change, first, second) = match difference {
            Difference::OnlyLeft(pair) => ("removed", Some(pair), None),
            Difference::OnlyRight(pair) => ("added", None, Some(pair)),
            Difference::Changed { left, right } => ("changed", Some(left), Some(right)),
        };
        let mut json = json!({ "change": change, "key": key::shown(difference.key()) });
        for (name, pair) in [("a", first), ("b", second)] {
            if let Some(pair) = pair.filter(|_| !self.keys) {
                output::set_field(&mut json, name, output::value_json(&pair.value));
            }
        }
        json
    }
}

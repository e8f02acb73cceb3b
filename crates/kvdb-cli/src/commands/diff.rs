use clap::Args;
use kvdb::prelude::*;
use kvdb::recipes::{Diff as Comparison, Difference};
use serde_json::{Value, json};

use super::Run;
use crate::empty_directory::{self, USE_GET};
use crate::failure::Failure;
use crate::files::remark_if_ignored;
use crate::key;
use crate::output::{self, Color, Output};
use crate::signals::Signals;
use crate::store::{Context, ForeignData};

/// Print the differences between two stores
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb diff redb:a.redb redb:b.redb
  kvdb diff etcd://h1/app zk://h2/app --prefix config --keys
  kvdb diff redb:a.redb redb:b.redb > /dev/null && echo the same

A line has a sign, the key, a tab and the value:
  -  only the first store has the key
  +  only the second store has the key
  ~  both have it with different values, which are both printed

Long values are cut. Keys are relative to the domain of their store. Revisions, leases and TTLs are not compared. \
Names are compared as they are stored, so use `kvdb mirror --dry-run` to check a copy whose slashes were trimmed.

Exit codes: 0 no difference, 1 differences or an error, 2 wrong usage. --store is not used. --domain applies to both stores, \
and a domain in a URI to its own.")]
pub(crate) struct Diff {
    /// The URI of the first store
    #[arg(value_name = "A")]
    first: String,
    /// The URI of the second store
    #[arg(value_name = "B")]
    second: String,
    /// Only the keys below this directory
    #[arg(long, value_name = "PREFIX", default_value = "", hide_default_value = true, value_parser = key::parse)]
    prefix: String,
    /// Print only the keys
    #[arg(long)]
    keys: bool,
}

impl Run for Diff {
    async fn run(self, context: Context) -> Result<(), Failure> {
        remark_if_ignored(context.store_is_argument, "--store", "commands that use one store");
        let mut signals = Signals::listen()?;
        let stores = (self.first.as_str(), self.second.as_str());
        let foreign_in_first = ForeignData::at(&context, &self.first)?;
        let foreign_in_second = ForeignData::at(&context, &self.second)?;
        let diff = async |first: &Handle, second: &Handle, out| {
            let mut comparison = Comparison::new(first, second, &self.prefix)?;
            let is_same = self.diff(&mut comparison, out).await?;
            let first_hides = foreign_in_first.note_if_hidden(first, &self.prefix).await;
            let second_hides = foreign_in_second.note_if_hidden(second, &self.prefix).await;
            if comparison.compared() == 0 && !first_hides && !second_hides {
                empty_directory::explain(&context, &[first, second], &self.prefix, USE_GET).await;
            }
            if is_same { Ok(()) } else { Err(Failure::Exit(1)) }
        };
        context
            .with_two_stores(stores, async |first, second, out| signals.interrupt(diff(first, second, out)).await)
            .await
    }
}

impl Diff {
    /// Prints the differences. Returns whether there were none.
    async fn diff(&self, comparison: &mut Comparison<'_>, out: Output) -> Result<bool, Failure> {
        let mut same = true;
        while let Some(difference) = comparison.next().await? {
            same = false;
            out.print(|| self.json(&difference), || self.line(&difference, out))?;
        }
        Ok(same)
    }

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
        if let Some(object) = json.as_object_mut().filter(|_| !self.keys) {
            for (name, pair) in [("a", first), ("b", second)] {
                object.extend(pair.map(|pair| (name.to_owned(), output::value_json(&pair.value))));
            }
        }
        json
    }
}

use clap::{ArgGroup, Args};
use glob::Pattern;
use kvdb::prelude::*;
use kvdb::{ListOptions, Target};
use serde_json::json;

use crate::empty_directory::{self, USE_GET};
use crate::failure::Failure;
use crate::store::Context;
use crate::{key, output};

/// Find keys by name or value
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("what").required(true).multiple(true), after_help = "\
Examples:
  kvdb find --name timeout
  kvdb find services --name '*/db/*host'
  kvdb find --value 10.0.0.7 -i

Prints the keys, and with --value their values. It reads the whole directory. Exits with 3 if nothing was found.")]
pub(crate) struct Find {
    /// The directory [default: all keys]
    #[arg(default_value = "", hide_default_value = true, value_parser = key::parse)]
    directory: String,
    /// A part of the key; with * or ?, a pattern for the whole key
    #[arg(long, group = "what", value_name = "TEXT", value_parser = key::parse)]
    name: Option<String>,
    /// A part of the value
    #[arg(long, group = "what", value_name = "TEXT", allow_hyphen_values = true)]
    value: Option<String>,
    /// Treat upper and lower case alike
    #[arg(short, long)]
    ignore_case: bool,
}

impl Find {
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        context.reads_once = true;
        let fold = |text: &str| if self.ignore_case { text.to_lowercase() } else { text.to_owned() };
        let (name, value) = (fold(self.name.as_deref().unwrap_or_default()), self.value.as_deref().map(fold));
        let pattern = name.contains(['*', '?']).then(|| Pattern::new(&name)).transpose();
        let pattern =
            pattern.map_err(|error| Failure::Usage(format!("--name is not a valid pattern: {}", error.msg)))?;
        let has_name = |key: &str| {
            pattern.as_ref().map_or_else(|| fold(key).contains(&name), |pattern| pattern.matches(&fold(key)))
        };
        let has_value = |pair: &KvPair| {
            value.as_ref().is_none_or(|value| fold(&String::from_utf8_lossy(&pair.value)).contains(value))
        };
        let kv = context.kv().await?;
        let out = context.out;
        let mut options = ListOptions::default();
        options.keys_only = value.is_none();
        let (mut pages, mut is_found) = (kv.list_opts(Target::Tree(&self.directory), options).await?, false);
        let mut is_empty = true;
        while let Some(page) = pages.next().await.transpose()? {
            is_empty &= page.names.is_empty() && page.pairs.is_empty();
            for name in page.names.iter().filter(|name| has_name(name)) {
                is_found = true;
                out.print(|| json!({ "key": key::shown(name) }), || out.key(name))?;
            }
            for pair in page.pairs.iter().filter(|pair| has_name(&pair.key) && has_value(pair)) {
                is_found = true;
                out.print(|| output::pair_json(pair), || out.pair(pair))?;
            }
        }
        if is_empty {
            empty_directory::explain(context, &[kv], &self.directory, USE_GET).await;
        }
        if is_found { Ok(()) } else { Err(Failure::Exit(3)) }
    }
}

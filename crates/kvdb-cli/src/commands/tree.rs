use std::collections::BTreeMap;

use clap::Args;
use kvdb::prelude::*;
use serde_json::{Map, Value};

use super::Run;
use crate::failure::Failure;
use crate::key;
use crate::output::{self, Output};
use crate::slashes::Subject;
use crate::store::Context;

/// Draw the keys below a directory as a tree
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb tree
  kvdb tree config
  kvdb tree config --full    whole keys, to copy them
  kvdb tree --json           nested objects

A name that ends with a slash is a directory. Join the names on the path to a value to get its key. In JSON, the value \
of a key that itself ends with the slash is under \"\" in the object of its directory. On level 1,000 the rest of a \
key is one name.")]
pub(crate) struct Tree {
    /// The directory [default: all keys]
    #[arg(default_value = "", hide_default_value = true, value_parser = key::parse)]
    directory: String,
    /// Print whole keys, not only their last parts
    #[arg(long)]
    full: bool,
}

impl Run for Tree {
    const READS_ONCE: bool = true;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::Directory(self.directory.clone()))
    }

    async fn run(self, context: Context) -> Result<(), Failure> {
        context
            .with_store(async |kv, out| {
                let pairs = kv.list(&self.directory).await?;
                let prefix = key::directory(&kv.info().stored_name(&self.directory));
                let mut root = Node::default();
                for pair in &pairs {
                    root.add(pair.key.strip_prefix(&prefix).unwrap_or(&pair.key), pair);
                }
                if out.is_json() {
                    return out.line(&root.json().to_string());
                }
                let mut lines = vec![root.line(if prefix.is_empty() { "." } else { &prefix }, out)];
                root.draw(self.full.then_some(&prefix), "", out, &mut lines);
                lines.iter().try_for_each(|line| out.line(line))
            })
            .await
    }
}

/// The most levels of a tree. They bound the stack of its recursion.
const LEVELS: usize = 1_000;

/// A key with its value, or a directory. The name of a directory ends with a slash, so `a` and `a/` are two nodes.
#[derive(Debug, Default)]
struct Node<'a> {
    pair: Option<&'a KvPair>,
    children: BTreeMap<&'a str, Node<'a>>,
}

impl<'a> Node<'a> {
    /// Adds a key; `name` is its part below this node.
    fn add(&mut self, name: &'a str, pair: &'a KvPair) {
        let (mut node, mut rest) = (self, name);
        for level in (1..=LEVELS).take_while(|_| !name.is_empty()) {
            // A leading slash belongs to the first name: `/a/b` is `b` in `/a/`.
            let first = rest.chars().next().map_or(0, char::len_utf8);
            let end = rest.get(first..).and_then(|rest| rest.find('/')).map_or(rest.len(), |at| first + at + 1);
            let (name, left) = rest.split_at_checked(end).filter(|_| level < LEVELS).unwrap_or((rest, ""));
            (node, rest) = (node.children.entry(name).or_default(), left);
            if rest.is_empty() {
                break;
            }
        }
        node.pair = Some(pair);
    }

    fn line(&self, name: &str, out: Output) -> String {
        match self.pair {
            Some(pair) => format!("{} = {}", out.key(name), output::brief(&pair.value)),
            None => key::shown(name).into_owned(),
        }
    }

    /// Draws the children. `prefix` is that of their keys if whole keys are printed.
    fn draw(&self, prefix: Option<&String>, indent: &str, out: Output, lines: &mut Vec<String>) {
        let mut left = self.children.len();
        for (name, node) in &self.children {
            left -= 1;
            let (branch, line) = if left == 0 { ("└── ", "    ") } else { ("├── ", "│   ") };
            let key = prefix.map(|prefix| format!("{prefix}{name}"));
            lines.push(format!("{indent}{branch}{}", node.line(key.as_deref().unwrap_or(name), out)));
            node.draw(key.as_ref(), &format!("{indent}{line}"), out, lines);
        }
    }

    fn json(&self) -> Value {
        match self.pair {
            Some(pair) if self.children.is_empty() => output::value_json(&pair.value),
            pair => {
                let own = pair.map(|pair| (String::new(), output::value_json(&pair.value)));
                let children = self.children.iter().map(|(name, node)| (key::shown(name).into_owned(), node.json()));
                Value::Object(own.into_iter().chain(children).collect::<Map<_, _>>())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_joined_names_on_the_path_to_a_value_are_its_key() {
        let keys = ["a", "a/b/c", "a/d", "e", "a/", "/a/x", "a//y", "/", "//"];
        let pairs = keys.map(|key| KvPair::new(key, key));
        let mut root = Node::default();
        for pair in &pairs {
            root.add(&pair.key, pair);
        }
        let mut lines = Vec::new();
        root.draw(None, "", Output::PLAIN, &mut lines);
        assert_eq!(
            lines,
            [
                "├── / = /",
                "├── // = //",
                "├── /a/",
                "│   └── x = /a/x",
                "├── a = a",
                "├── a/ = a/",
                "│   ├── /y = a//y",
                "│   ├── b/",
                "│   │   └── c = a/b/c",
                "│   └── d = a/d",
                "└── e = e",
            ]
        );
        lines.clear();
        root.draw(Some(&String::new()), "", Output::PLAIN, &mut lines);
        let named = |key: &&str| lines.iter().any(|line| line.ends_with(&format!("── {key} = {key}")));
        assert!(keys.iter().all(named), "{lines:?}");
        let json = root.json();
        assert_eq!(json["a"], "a");
        assert_eq!(json["a/"][""], "a/");
        assert_eq!(json["a/"]["b/"]["c"], "a/b/c");
    }
}

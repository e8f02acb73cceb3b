use std::borrow::Cow;
use std::io::{self, BufWriter, Write};

use clap::Args;
use clap::builder::RangedU64ValueParser;
use kvdb::prelude::*;
use serde_json::json;

use crate::empty_directory::{self, USE_GET};
use crate::failure::Failure;
use crate::files::{Expiry, Item, Spool};
use crate::key;
use crate::output::{self, Output, cannot_write};
use crate::slashes::Subject;
use crate::store::Context;

/// Draw the keys below a directory as a tree
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb tree
  kvdb tree config
  kvdb tree config --full    whole keys, to copy them
  kvdb tree --depth 2        only the first two levels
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
    /// Draw only this many levels; a directory on the last one is shown without its content
    #[arg(long, value_name = "N", value_parser = RangedU64ValueParser::<usize>::new().range(1..))]
    depth: Option<usize>,
}

impl Tree {
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        context.reads_once = true;
        context.subject = Some(Subject::Directory(self.directory.clone()));
        let kv = context.kv().await?;
        let prefix = key::directory(&kv.info().stored_name(&self.directory)).into_owned();
        let mut drawing = Drawing::new(prefix, self.depth.unwrap_or(LEVELS), context.out);
        let mut pages = kv.list(&self.directory).pages().await?;
        let mut is_empty = true;
        while let Some(page) = pages.next().await.transpose()? {
            is_empty &= page.pairs.is_empty();
            page.pairs.iter().for_each(|pair| drawing.add(pair));
        }
        if is_empty {
            empty_directory::explain(context, &[kv], &self.directory, USE_GET).await;
        }
        // Close the store first, because a slow reader of the output must not keep it open.
        drop(pages);
        context.close(Ok(())).await?;
        let mut to = BufWriter::new(io::stdout().lock());
        if drawing.out.is_json() {
            drawing.json(&mut to)?;
        } else {
            drawing.text(self.full, &mut to)?;
        }
        to.flush().map_err(cannot_write)
    }
}

/// The maximum depth of a tree, which bounds the length of its lines.
const LEVELS: usize = 1_000;

/// Splits the part of a key below the root into its names. The name of a directory ends with a slash, so `a` and `a/` are
/// two nodes.
fn names(mut rest: &str) -> Vec<&str> {
    let mut names = Vec::new();
    while !rest.is_empty() {
        // A leading slash belongs to the first name: `/a/b` is `b` in `/a/`.
        let first = rest.chars().next().map_or(0, char::len_utf8);
        let end = rest.get(first..).and_then(|rest| rest.find('/')).map_or(rest.len(), |at| first + at + 1);
        let (name, left) = rest.split_at_checked(end).filter(|_| names.len() + 1 < LEVELS).unwrap_or((rest, ""));
        names.push(name);
        rest = left;
    }
    names
}

/// How many names two paths have in common.
fn shared_levels(one: &[&str], other: &[&str]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
}

/// The keys of a tree. Sorting the keys gives the order in which their nodes are drawn.
struct Drawing {
    prefix: String,
    depth: usize,
    out: Output,
    /// The part of each key below the prefix, with its value as it is printed.
    leaves: Spool,
    /// The last directory whose content was left out.
    cut: String,
}

impl Drawing {
    fn new(prefix: String, depth: usize, out: Output) -> Self {
        Self { prefix, depth, out, leaves: Spool::sorted(), cut: String::new() }
    }

    fn add(&mut self, pair: &KvPair) {
        let mut names = names(pair.key.strip_prefix(&self.prefix).unwrap_or(&pair.key));
        let is_too_deep = names.len() > self.depth;
        names.truncate(self.depth);
        // JSON fields are sorted by their escaped names.
        let shown = |name| if self.out.is_json() { key::shown(name) } else { Cow::Borrowed(name) };
        let path: String = names.into_iter().map(shown).collect();
        if !is_too_deep {
            let value = if self.out.is_json() {
                output::value_json(&pair.value).to_string()
            } else {
                output::brief(&pair.value)
            };
            self.leaves.push(Item::new(path, value.into(), Expiry::Never));
        } else if self.cut != path {
            // One placeholder leaf below the last level represents all deeper keys. It is not drawn.
            self.leaves.push(Item::new(format!("{path}."), Bytes::new(), Expiry::Never));
            self.cut = path;
        }
    }

    /// For each node in the order of drawing, whether it is the last one in its directory.
    fn last_nodes(&mut self) -> Result<Vec<bool>, Failure> {
        let (mut is_last, mut open, mut previous) = (Vec::new(), Vec::new(), String::new());
        for leaf in self.leaves.items() {
            let path = leaf?.key;
            let names = names(&path);
            let shared = shared_levels(&names, &self::names(&previous));
            if let Some(sibling) = open.get(shared).and_then(|node: &usize| is_last.get_mut(*node)) {
                *sibling = false;
            }
            open.truncate(shared);
            for _ in shared..names.len().min(self.depth) {
                open.push(is_last.len());
                is_last.push(true);
            }
            previous = path;
        }
        Ok(is_last)
    }

    /// Draws the tree. If `full` is set, labels each node with its whole key.
    fn text(&mut self, full: bool, to: &mut impl Write) -> Result<(), Failure> {
        let mut is_last = self.last_nodes()?.into_iter();
        let out = self.out;
        let label = |name: &str, leaf: Option<&Item>| match leaf {
            Some(leaf) => Ok(format!("{} = {}", out.key(name), String::from_utf8_lossy(&leaf.value()?))),
            None => Ok::<_, Failure>(key::shown(name).into_owned()),
        };
        let mut leaves = self.leaves.items().peekable();
        let own = leaves.next_if(|leaf| leaf.as_ref().is_ok_and(|leaf| leaf.key.is_empty())).transpose()?;
        let root = label(if self.prefix.is_empty() { "." } else { &self.prefix }, own.as_ref())?;
        writeln!(to, "{}", output::for_stdout(&root)).map_err(cannot_write)?;
        let (mut indents, mut previous) = (Vec::new(), String::new());
        for leaf in leaves {
            let leaf = leaf?;
            let names = names(&leaf.key);
            let shared = shared_levels(&names, &self::names(&previous));
            indents.truncate(shared);
            for (level, name) in names.iter().enumerate().take(self.depth).skip(shared) {
                let (branch, indent) =
                    if is_last.next() == Some(true) { ("└── ", "    ") } else { ("├── ", "│   ") };
                let whole = full.then(|| self.prefix.clone() + &names.split_at(level + 1).0.concat());
                let label = label(whole.as_deref().unwrap_or(name), (level + 1 == names.len()).then_some(&leaf))?;
                writeln!(to, "{}{branch}{}", indents.concat(), output::for_stdout(&label)).map_err(cannot_write)?;
                indents.push(indent);
            }
            previous = leaf.key;
        }
        Ok(())
    }

    /// Writes the tree as nested objects.
    fn json(&mut self, to: &mut impl Write) -> Result<(), Failure> {
        let mut leaves = self.leaves.items().peekable();
        // `open` counts the objects that are not closed yet, including the root.
        let (mut text, mut open, mut previous) = (String::new(), 0_usize, String::new());
        if leaves.peek().is_none() {
            text += "{}";
        }
        while let Some(leaf) = leaves.next().transpose()? {
            let names = names(&leaf.key);
            let shared = shared_levels(&names, &self::names(&previous));
            let is_cut = names.len() > self.depth;
            if open > 0 {
                text += &"}".repeat(open.saturating_sub(shared + 1));
                open = open.min(shared + 1);
                // No comma at the depth limit: a directory with a value is already open, and its content is omitted.
                text += if shared < self.depth { "," } else { "" };
            }
            for (level, name) in names.iter().enumerate().skip(shared) {
                if level == open {
                    text += "{";
                    open += 1;
                }
                if level < self.depth {
                    text += &format!("{}:", json!(name));
                }
            }
            let next = leaves.peek().and_then(|next| next.as_ref().ok());
            if next.is_some_and(|next| shared_levels(&names, &self::names(&next.key)) == names.len()) {
                text += r#"{"":"#;
                open += 1;
            }
            if !is_cut {
                text += &String::from_utf8_lossy(&leaf.value()?);
            }
            to.write_all(text.as_bytes()).map_err(cannot_write)?;
            text.clear();
            previous = leaf.key;
        }
        writeln!(to, "{text}{}", "}".repeat(open)).map_err(cannot_write)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_joined_names_on_the_path_to_a_value_are_its_key() {
        let keys = ["a", "a/b/c", "a/d", "e", "a/", "/a/x", "a//y", "/", "//"];
        let mut drawing = Drawing::new(String::new(), LEVELS, Output::default());
        for key in keys {
            drawing.add(&KvPair::new(key, key));
        }
        let mut draw = |full| {
            let mut text = Vec::new();
            drawing.text(full, &mut text).unwrap();
            String::from_utf8(text).unwrap()
        };
        assert_eq!(
            Vec::from_iter(draw(false).lines()),
            [
                ".",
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
        let text = draw(true);
        assert!(keys.iter().all(|key| text.contains(&format!("── {key} = {key}\n"))), "{text}");
    }
}

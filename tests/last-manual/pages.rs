//! Finds the code in the manual's pages.

use std::path::{Path, PathBuf};

use pulldown_cmark::{CodeBlockKind, Event, Options, Parser, Tag};
use walkdir::WalkDir;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Kind {
    RustBlock,
    /// A shell script, a session, a crontab or any other block.
    OtherBlock,
    Inline,
}

pub(crate) struct Code {
    /// The page and the line, such as `docs/locks.md:12`.
    pub(crate) place: String,
    pub(crate) kind: Kind,
    pub(crate) text: String,
}

/// Returns the files below `root` that have this extension, in order and relative to `root`.
pub(crate) fn files(root: &Path, extension: &str) -> Vec<PathBuf> {
    let all = WalkDir::new(root).sort_by_file_name().into_iter().map(|entry| entry.unwrap().into_path());
    let matching = all.filter(|path| path.extension().is_some_and(|found| found == extension));
    matching.map(|path| path.strip_prefix(root).unwrap().to_owned()).collect()
}

pub(crate) fn read(root: &Path) -> Vec<Code> {
    let read = |page: &PathBuf| code_in(page, &std::fs::read_to_string(root.join(page)).unwrap());
    files(root, "md").iter().flat_map(read).collect()
}

pub(crate) fn code_in(page: &Path, markdown: &str) -> Vec<Code> {
    let mut found = Vec::new();
    let mut events = Parser::new_ext(markdown, Options::ENABLE_TABLES).into_offset_iter();
    while let Some((event, range)) = events.next() {
        let (kind, text) = match event {
            Event::Code(text) => (Kind::Inline, text.into_string()),
            Event::Start(Tag::CodeBlock(block)) => {
                let is_rust = matches!(block, CodeBlockKind::Fenced(language) if language.starts_with("rust"));
                let parts = events.by_ref().map_while(|(event, _)| match event {
                    Event::Text(part) => Some(part.into_string()),
                    _ => None,
                });
                (if is_rust { Kind::RustBlock } else { Kind::OtherBlock }, parts.collect())
            }
            _ => continue,
        };
        let line = markdown[..range.start].matches('\n').count() + 1;
        found.push(Code { place: format!("{}:{line}", page.display()), kind, text });
    }
    found
}

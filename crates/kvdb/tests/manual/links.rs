//! Checks the relative links of all Markdown files.

use std::fs;
use std::path::{Path, PathBuf};

use pulldown_cmark::{BrokenLink, Event, LinkType, Options, Parser, Tag, TagEnd};

pub(crate) const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

pub(crate) fn pages(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.file_type().unwrap().is_dir()
            && !["target", "node_modules"].contains(&name.as_str())
            && !name.starts_with('.')
        {
            found.extend(pages(&entry.path()));
        } else if name.ends_with(".md") {
            found.push(entry.path());
        }
    }
    found
}

/// Returns the targets without a scheme. The target of a label that is not defined is `[label]`.
fn relative_links(text: &str) -> Vec<String> {
    let undefined = |link: BrokenLink<'_>| {
        (link.link_type == LinkType::Reference).then(|| (format!("[{}]", link.reference).into(), "".into()))
    };
    let events = Parser::new_with_broken_link_callback(text, Options::ENABLE_TABLES, Some(undefined));
    let targets = events.filter_map(|event| match event {
        Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => Some(dest_url.into_string()),
        _ => None,
    });
    targets.filter(|target| !target.contains(':')).collect()
}

fn has_anchor(text: &str, anchor: &str) -> bool {
    let mut slug = String::new();
    for event in Parser::new(text) {
        match event {
            Event::Start(Tag::Heading { .. }) => slug.clear(),
            Event::Text(part) | Event::Code(part) => {
                slug.extend(
                    part.to_lowercase().replace(' ', "-").chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)),
                );
            }
            Event::End(TagEnd::Heading(_)) if slug == anchor => return true,
            _ => {}
        }
    }
    text.contains(&format!("id=\"{anchor}\""))
}

fn broken_links(page: &Path) -> Vec<String> {
    let mut links = relative_links(&fs::read_to_string(page).unwrap());
    links.retain(|link| {
        let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
        let target = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
        !target.exists() || !(anchor.is_empty() || has_anchor(&fs::read_to_string(target).unwrap(), anchor))
    });
    links
}

#[test]
fn every_link_resolves() {
    let checked = pages(Path::new(ROOT)).into_iter().map(|page| (broken_links(&page), page));
    let broken: Vec<_> = checked.filter(|(links, _)| !links.is_empty()).collect();
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn a_missing_file_anchor_or_label_is_found() {
    let directory = tempfile::tempdir().unwrap();
    let page = directory.path().join("a.md");
    fs::write(&page, "# The `a`, b\n\n[x](a.md#the-a-b) `[x](code.md)` [x](b.md) [x](#b) [x][c]").unwrap();
    assert_eq!(broken_links(&page), ["b.md", "#b", "[c]"]);
}

#[test]
fn every_page_is_in_the_index_and_works_in_rustdoc() {
    let docs = Path::new(ROOT).join("docs");
    let index = relative_links(&fs::read_to_string(docs.join("README.md")).unwrap());
    for page in pages(&docs).iter().filter(|page| !page.ends_with("README.md")) {
        let name = page.strip_prefix(&docs).unwrap().to_str().unwrap();
        assert!(index.iter().any(|link| link == name), "docs/README.md lacks {name}");
        assert!(include_str!("../../src/guide.rs").contains(&format!("{name:?}")), "guide.rs lacks {name}");
        let text = format!("{}\n{}", include_str!("../../src/guide_links.txt"), fs::read_to_string(page).unwrap());
        for link in relative_links(&text) {
            assert!(link.starts_with('#'), "{name}: link to {link} by a label, and add that to guide_links.txt");
        }
    }
}

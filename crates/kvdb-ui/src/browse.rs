//! Paginated browsing and searching of the key tree. Both read only key names.

use std::ops::Bound;

use axum::Json;
use axum::extract::{Query, State};
use kvdb::internal::directory_end;
use kvdb::key_text::{escape, to_bytes};
use kvdb::prelude::*;
use kvdb::{ListOptions, Target};
use serde::Deserialize;
use serde_json::json;

use crate::page::AppState;
use crate::reply::{Name, Reply};

/// The number of entries per page.
const PAGE: usize = 50;

/// How many names one request to the store returns.
const NAMES: usize = 1_000;

/// The maximum store requests per page. Each large directory costs one, and etcd counts the whole remaining range.
const REQUESTS: usize = 20;

#[derive(Debug, Deserialize)]
pub(crate) struct Browse {
    /// The directory, including its trailing slash. Empty for the whole domain.
    #[serde(default)]
    directory: Name,
    /// The first key of the page.
    from: Option<Name>,
    /// Returns the keys that contain this text, at any depth.
    search: Option<Name>,
}

/// Returns `keys` and the start of the `next` page. Except in a search, entries that end with a slash are directories.
pub(crate) async fn keys(State(app): AppState, Query(browse): Query<Browse>) -> Reply {
    let directory = browse.directory.0;
    let from = browse.from.map_or_else(|| directory.clone(), |from| from.0);
    let search = browse.search.map(|text| text.0.to_lowercase());
    let (entries, next) = entries(&app.kv, &directory, from, search.as_deref()).await?;
    let keys: Vec<_> = entries.iter().map(|key| escape(key)).collect();
    Ok(Json(json!({ "keys": keys, "next": next.as_deref().map(escape) })))
}

/// Returns the entries of a page, and the first one of the next page.
async fn entries(
    kv: &Handle,
    directory: &str,
    mut from: String,
    search: Option<&str>,
) -> Result<(Vec<String>, Option<String>)> {
    // A store without past revisions reads all names for every listing, so send it only one request.
    let can_skip = search.is_none() && kv.capabilities().contains(Capabilities::REVISION_READS);
    let end = directory_end(directory);
    let mut entries = Vec::<String>::new();
    for _ in 0..REQUESTS {
        let mut options = ListOptions::default();
        (options.keys_only, options.limit) = (true, can_skip.then_some(NAMES));
        let range = Target::Range(Bound::Included(&from), end.as_deref().map_or(Bound::Unbounded, Bound::Excluded));
        let target =
            if kv.capabilities().contains(Capabilities::REVISION_READS) { range } else { Target::Tree(directory) };
        let (mut pages, start) = (kv.list_opts(target, options).await?, to_bytes(&from)?.into_owned());
        let (mut read, mut last) = (0, None);
        while let Some(page) = pages.next().await {
            for key in page?.names {
                read += 1;
                let entry = match search {
                    Some(text) => Some(key.as_str()).filter(|key| key.to_lowercase().contains(text)),
                    None => Some(entry_of(directory, &key)),
                };
                if let Some(entry) = entry.filter(|entry| entries.last().is_none_or(|last| last != entry))
                    && *to_bytes(&key)? >= *start
                {
                    entries.push(entry.to_owned());
                }
                if entries.len() > PAGE {
                    let next = entries.pop();
                    return Ok((entries, next));
                }
                last = Some(key);
            }
        }
        let Some(last) = last.filter(|_| can_skip && read >= NAMES) else { return Ok((entries, None)) };
        // Skip the rest of a large directory.
        from = directory_end(entry_of(directory, &last)).unwrap_or(last);
    }
    let next = entries.pop();
    Ok((entries, next))
}

/// Returns the entry of `directory` that is this key or contains it.
fn entry_of<'k>(directory: &str, key: &'k str) -> &'k str {
    let slash = key.strip_prefix(directory).and_then(|rest| rest.find('/'));
    slash.and_then(|slash| key.get(..=directory.len() + slash)).unwrap_or(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn pages_have_each_entry_once_also_behind_a_large_directory() {
        let kv = kvdb::connect("mem:").await.unwrap();
        let large = (0..2_500).map(|number| format!("a/big/{number}"));
        let small: Vec<String> = (0..70).map(|number| format!("a/k{number:02}")).collect();
        for key in large.chain(small.clone()).chain(["/x", "a", "a/", "a/big", "a/big0", "b"].map(str::to_owned)) {
            kv.put(&key, "").await.unwrap();
        }
        assert_eq!(entries(&kv, "", String::new(), None).await.unwrap().0, ["/", "a", "a/", "b"]);
        let (mut all, next) = entries(&kv, "a/", "a/".to_owned(), None).await.unwrap();
        all.extend(entries(&kv, "a/", next.unwrap(), None).await.unwrap().0);
        assert_eq!(all, [&["a/", "a/big", "a/big/", "a/big0"].map(str::to_owned)[..], &small].concat());
        assert_eq!(entries(&kv, "", String::new(), Some("g/2499")).await.unwrap().0, ["a/big/2499"]);
    }

    #[tokio::test]
    async fn a_page_of_large_directories_is_shorter_and_the_next_one_continues_it() {
        let kv = kvdb::connect("mem:").await.unwrap();
        let directories: Vec<String> = (0..REQUESTS + 2).map(|number| format!("d{number:02}/")).collect();
        for directory in &directories {
            let puts = (0..NAMES).map(|number| txn::put(format!("{directory}{number}"), ""));
            puts.fold(kv.txn(), |all, put| all.then(put)).await.unwrap().or_err().unwrap();
        }
        let (first, next) = entries(&kv, "", String::new(), None).await.unwrap();
        let (second, end) = entries(&kv, "", next.unwrap(), None).await.unwrap();
        assert_eq!(([first, second].concat(), end), (directories, None));
    }
}

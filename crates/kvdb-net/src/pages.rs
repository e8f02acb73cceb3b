//! Pagination for stores that return a whole range in one reply.

use futures_core::stream::BoxStream;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use kvdb_core::{Entry, Key, Page, Result, Revision, Scan};

/// Splits the contents of a range into the pages that `scan` requests. Pass either `entries` or, if only the keys were
/// read, `names`. Both must be in key order.
#[must_use]
pub fn pages(revision: Revision, entries: Vec<Entry>, names: Vec<Key>, scan: &Scan) -> Vec<Page> {
    let count = entries.len() + names.len();
    let count = (scan.total || scan.count_only).then_some(count as u64);
    let blank = Page { count, revision, ..Page::default() };
    if scan.count_only {
        return vec![blank];
    }
    let entry_size = |entry: &Entry| entry.key.len() + entry.value.len();
    let entries = split(entries, scan, entry_size).into_iter().map(|entries| Page { entries, ..blank.clone() });
    let names = split(names, scan, Key::len).into_iter().map(|names| Page { names, ..blank.clone() });
    let pages: Vec<Page> = entries.chain(names).collect();
    if pages.is_empty() { vec![blank] } else { pages }
}

/// Applies the order and limit of `scan`, and splits the rows into chunks of about `page_bytes`.
fn split<T>(mut rows: Vec<T>, scan: &Scan, size: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    if scan.reverse {
        rows.reverse();
    }
    rows.truncate(scan.limit.unwrap_or(usize::MAX));
    let (mut pieces, mut bytes) = (Vec::<Vec<T>>::new(), 0);
    for row in rows {
        // One byte is added, so that an empty row also has a size.
        let size = size(&row) + 1;
        match pieces.last_mut() {
            Some(piece) if bytes < scan.page_bytes.max(1) => piece.push(row),
            _ => {
                pieces.push(vec![row]);
                bytes = 0;
            }
        }
        bytes += size;
    }
    pieces
}

/// Converts a future of pages into a stream. Nothing is read until the stream is first polled.
pub fn list(pages: impl Future<Output = Result<Vec<Page>>> + Send + 'static) -> BoxStream<'static, Result<Page>> {
    stream::once(pages).map_ok(|pages| stream::iter(pages).map(Ok)).try_flatten().boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scan(change: impl FnOnce(&mut Scan)) -> Scan {
        let mut scan = Scan::default();
        change(&mut scan);
        scan
    }

    fn shown(scan: &Scan) -> String {
        let names = ["a", "b", "c", "d", "e"].map(Key::from).into();
        let pages = pages(Revision::new(7), Vec::new(), names, scan);
        assert!(pages.iter().all(|page| page.revision == Revision::new(7)));
        let page = |page: &Page| page.names.iter().map(Key::to_string).collect::<String>();
        pages.iter().map(page).collect::<Vec<_>>().join("|")
    }

    #[test]
    fn a_list_has_the_order_the_limit_and_the_page_size_that_were_asked_for() {
        assert_eq!(shown(&scan(|_| {})), "abcde");
        assert_eq!(shown(&scan(|scan| scan.page_bytes = 4)), "ab|cd|e");
        assert_eq!(shown(&scan(|scan| scan.page_bytes = 0)), "a|b|c|d|e");
        assert_eq!(shown(&scan(|scan| (scan.reverse, scan.limit) = (true, Some(2)))), "ed");
        assert_eq!(shown(&scan(|scan| scan.limit = Some(0))), "");
    }

    #[test]
    fn the_count_is_of_the_whole_range() {
        let count = |scan: &Scan| pages(Revision::ZERO, Vec::new(), vec!["a".into(), "b".into()], scan)[0].count;
        assert_eq!(count(&scan(|scan| (scan.total, scan.limit) = (true, Some(1)))), Some(2));
        assert_eq!(count(&scan(|scan| scan.count_only = true)), Some(2));
        assert_eq!(count(&scan(|_| {})), None);
    }
}

//! Tests that a diff and a preview continue after an error, and how a diff trims its prefix.

use kvdb_copy::{Diff, Mirror};
use kvdb_core::Options;
use kvdb_core::prelude::*;

use crate::harness::in_memory::{backend, open, simulated, store};

#[tokio::test(start_paused = true)]
async fn a_diff_and_a_preview_continue_after_an_error() {
    let (sim, from) = simulated(&Options::new());
    let to = store();
    from.put_many([("both", "1"), ("new", "1")]).await.unwrap();
    to.put("both", "1").await.unwrap();
    let mirror = Mirror::new(&from, &to);
    let mut preview = mirror.preview().await.unwrap();
    let mut diff = Diff::new(&from, &to, "").unwrap();
    sim.outage();
    for _ in 0..2 {
        diff.next().await.unwrap_err();
        preview.next().await.unwrap_err();
    }
    sim.recover();
    assert_eq!(diff.next().await.unwrap().unwrap().key(), "new");
    assert_eq!(diff.next().await.unwrap(), None);
    assert_eq!(preview.next().await.unwrap().unwrap().key, "new");
    assert_eq!(preview.next().await.unwrap(), None);
}

#[tokio::test]
async fn a_prefix_is_trimmed_for_both_stores_unless_that_would_hide_keys() {
    let plain = store();
    let trimming = open(backend(), &Options::new().set("trim_slashes", true));
    for kv in [&plain, &trimming] {
        kv.put("config/a", "1").await.unwrap();
    }
    for [left, right] in [[&plain, &trimming], [&trimming, &plain]] {
        let mut diff = Diff::new(left, right, "/config").unwrap();
        assert_eq!(diff.next().await.unwrap(), None);
        assert_eq!(diff.compared(), 1);

        plain.put("/config/b", "1").await.unwrap();
        let mut diff = Diff::new(left, right, "/config").unwrap();
        for _ in 0..2 {
            assert_eq!(diff.next().await.unwrap_err(), ErrorKind::InvalidArgument);
        }
        plain.delete("/config/b").await.unwrap();
    }
}

//! Tests of the engine's watches.

mod callback;
mod from_snapshot;
mod readers;

use crate::harness::tables::Group;

pub(crate) const TABLES: &[&[Group]] = &[TESTS];

tests! {
    EveryStore {
        "7.3 a watch from an inconsistent snapshot has no gap and no repetition" => from_snapshot::inconsistent;
        "7.7 a current state whose list breaks off continues after its last page", needs(REVISION_READS) => readers::broken_list;
        "7.10 a watch outlives the call's deadline and quiet times" => readers::outlives_deadline;
        "7.12 a hundred readers of one range share one upstream watch" => readers::share_one;
        "7.13 the callback gets changes in order, with its prefix and opaque value" => callback::reports;
    }
    EachKind {
        "7.10 drop ends the server's watch" => readers::drop_ends;
        "7.10 close ends the stream with a reason" => readers::close_ends;
        "7.13 a callback's error stops the watch, and one last call says WatchStopped" => callback::stops_once;
        "7.13 cancel is idempotent, also from inside, and nothing is called after it", tags(NeedsThreads) => callback::cancel;
        "7.13 a watch that ends by itself calls the callback with the reason, once" => callback::ends;
    }
}

//! Chapter 2: revisions and pairs.

mod pairs;
mod rising;

use crate::tests;

tests! {
    "2.1 every write gets a greater revision, for all clients and keys" => rising::rising;
    "2.1 revisions of racing writers are all different" => rising::of_racing_writers;
    "2.1 the empty store is at 1 and each changing commit takes exactly the next one" => rising::counted_exactly;
    "2.1 a call that changes nothing takes no revision" => rising::nothing_else_takes_any;
    "2.1 revisions are kept over a restart", needs(DURABLE) => rising::kept_over_a_restart;
    "2.2 created, modified and version show a key's creation, last write and number of writes" => pairs::revisions;
    "2.2 version is unknown where the store does not count", lacks(KEY_VERSION) => pairs::revisions;
    "2.2 kvdb_index covers every write that was acknowledged before" => pairs::kvdb_index;
    "2.3 a write returns the new pair, and the previous one on request" => pairs::reply_of_a_write;
    "2.3 under racing writers every previous pair is the one right before" => pairs::previous_under_race;
    "2.3 compare verbs and deletions always return the previous pair" => pairs::previous_of_compare_verbs;
    "2.4 a deleted pair has its old value and created revision and the deletion's revision", tags(ImplicitParents) => pairs::deleted;
    "2.5 an equal value is still a write" => pairs::equal_value;
}

//! Chapter 10: calls in general.

mod cancel;
mod close;
mod compact;
mod errors;
mod hostile;

use crate::tests;

tests! {
    "10.2 a write dropped at any await is applied completely or not at all" => cancel::writes;
    "10.2 a delete_tree dropped at any await removed all or nothing", needs(DELETE_RANGE) => cancel::delete_tree;
    "10.2 a put with a TTL dropped at any await leaves no lease without its key", needs(TTL) => cancel::put_with_ttl;
    "10.2 reads and watches dropped at any await leave nothing" => cancel::reads;
    "10.5 close releases leases", needs(LEASES) => close::leases;
    "10.5 close releases locks", needs(LEASES) => close::locks;
    "10.5 close ends watches with a reason" => close::watches;
    "10.5 after close every call is Closed, on every clone" => close::later_calls;
    "10.5 close does not touch other handles" => close::other_handles;
    "10.5 close while calls run loses no acknowledged write" => close::while_busy;
    "10.6 errors carry kind, retry class, operation, key and backend" => errors::carry;
    "10.6 the source of an error is kept" => errors::source;
    "10.6 no value or secret shows in an error, Debug or log" => errors::canary;
    "10.7 no verb panics on any text", tags(Heavy, NotSimulated) => @alone hostile::texts;
    "10.7 no verb panics on any options", tags(Heavy, NotSimulated) => @alone hostile::options;
    "10.7 the backend never panics, whatever the bytes, ranges, batches or leases are", tags(NotWrapped) => @alone hostile::backend;
    "10.8 compacting a revision twice is Ok, a future one is FutureRevision", needs(COMPACT) => compact::compact;
    "10.8 compaction keeps the present state", needs(COMPACT) => compact::keeps_what_is_live;
    "10.8 unsupported: compact", lacks(COMPACT) => compact::unsupported;
}

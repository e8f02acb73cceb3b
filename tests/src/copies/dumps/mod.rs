//! Tests writing, reading and importing dumps.

pub mod across_stores;
mod dump;
mod go_dump;
mod import;

tests! {
    EveryStore {
        "9.7 a dump is JSON with a format version and base64 values" => dump::format;
        "9.8 what serialize writes reads back the same" => dump::round_trip;
        "9.9 import keeps values, but not revisions or versions" => import::values;
        "9.10 the same history in two stores serializes to the same pairs", needs(ATOMIC_LIST) => dump::same_history;
    }
    EachKind {
        "9.7 a failed read is an error, never an empty or a short dump" => dump::failed_read;
        "9.8 a newer format, another JSON and damaged dumps are Serialization" => dump::damaged;
        "9.8 the array that portworx/kvdb writes reads" => go_dump::reads;
        "9.8 a damaged array is Serialization" => go_dump::damaged;
        "9.8 an array of another shape is refused, not misread" => go_dump::other_shapes;
        "9.11 an import can make leased keys permanent", needs(TTL|LEASES|SHARED_LEASES) => import::permanent;
        "9.9 import keeps to the limits, each part whole" => import::parts;
    }
}

//! Tests the recipes.

mod busy_shards;
mod edited_jobs;
mod persistent_lease;
mod prefix_state;
mod schedules;
mod wait_for;
mod watch_readers;

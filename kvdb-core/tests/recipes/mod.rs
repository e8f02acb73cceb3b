mod diff;
mod mirror;
mod mirror_names;
mod persistent_lease;
mod prefix_state;
mod readers;
mod schedules;
mod wait_for;

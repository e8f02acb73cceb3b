mod mirror;
mod persistent_lease;
mod prefix_state;
mod wait_for;

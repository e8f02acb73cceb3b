//! Tests what all calls share: deadlines, bursts, shared requests and runtimes.

mod bursts;
mod deadlines;
mod runtimes;
mod shared_requests;

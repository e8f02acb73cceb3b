//! Tests the faults of a cluster.

mod cluster_faults;

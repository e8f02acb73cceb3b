//! Tests the etcd backend against real servers: backend calls, routing, TLS, authentication and connection failures.

#![cfg(test)]

mod backend_checks;
mod batching;
mod certificates;
mod deployments;
mod environment;
mod errors;
mod gateways;
mod helpers;
mod leases;
mod lists;
mod member_failures;
mod one_store;
mod options;
mod past_revisions;
mod previous_entries;
mod routing;
mod shared_server;
mod single_node;
mod size_limits;
mod transactions;
mod typed_config;
mod unhealthy_members;
mod users;
mod watches;
mod writes;

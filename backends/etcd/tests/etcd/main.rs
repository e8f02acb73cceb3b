//! Tests of the etcd store on real servers: routing, TLS, users, the errors when a connection fails, and the calls.

#![cfg(test)]

mod batching;
mod certificates;
mod cluster;
mod data;
mod deployments;
mod environment;
mod errors;
mod failures;
mod gateways;
mod help;
mod leases;
mod members;
mod options;
mod pages;
mod past;
mod previous;
mod routes;
mod sizes;
mod tenants;
mod txns;
mod users;
mod watches;
mod writes;

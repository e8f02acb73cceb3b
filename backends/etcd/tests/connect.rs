//! Tests how the etcd store connects to real servers: routing, TLS, users, and the errors when it fails.

#[cfg(test)]
#[path = "connect_parts/certificates.rs"]
mod certificates;

#[cfg(test)]
#[path = "connect_parts/errors.rs"]
mod errors;

#[cfg(test)]
#[path = "connect_parts/failures.rs"]
mod failures;

#[cfg(test)]
#[path = "connect_parts/help.rs"]
mod help;

#[cfg(test)]
#[path = "connect_parts/options.rs"]
mod options;

#[cfg(test)]
#[path = "connect_parts/routes.rs"]
mod routes;

#[cfg(test)]
#[path = "connect_parts/users.rs"]
mod users;

#[cfg(test)]
mod tenants;

#[cfg(test)]
mod deployments;

#[cfg(test)]
mod gateways;

#[cfg(test)]
mod environment;

#[cfg(test)]
mod sizes;

//! Slow scenarios, run by `./test deployments`.

mod grpc_proxy;
mod idle;
mod restores;
mod rewrites;

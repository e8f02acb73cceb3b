//! Slow scenarios, run by `./test deployments`.

mod grpc_proxy;
mod restores;

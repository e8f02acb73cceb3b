//! Maps admin requests to etcd calls.

mod address;
mod members;
mod status;
mod users;

use std::time::Duration;

use kvdb_core::{AdminReply, AdminRequest, Error, ErrorKind, Options, Result};
use kvdb_net::Call;
use tokio::time::timeout;

use crate::config::EtcdConfig;
use crate::connection::client::{Client, unanswered};
use crate::error::messages;

/// How long to wait for a member's status if the request sets no limit. The engine always sets one.
const WITHIN: Duration = Duration::from_secs(2);

/// Runs an admin request. Except for adding a user, each request is a single etcd write or several idempotent writes.
///
/// # Cancel safety
/// A cancelled request is applied completely or not at all. The exceptions are adding and removing a user, which can
/// stop halfway. Repeat the call to complete them.
pub(crate) async fn admin(client: &Client, request: &AdminRequest) -> Result<AdminReply> {
    if !matches!(request, AdminRequest::Endpoints | AdminRequest::SetEndpoints(_)) {
        client.router.check_endpoints().await?;
    }
    match request {
        AdminRequest::AddUser { name, password } => users::add(client, name, password).await.map(done),
        AdminRequest::RemoveUser { name } => users::remove(client, name).await.map(done),
        AdminRequest::GrantUserAccess { name, permission, subtree } => {
            users::grant(client, name, *permission, subtree).await.map(done)
        }
        AdminRequest::RevokeUserAccess { name, subtree } => users::revoke(client, name, subtree).await.map(done),
        AdminRequest::ListUsers => users::list(client).await.map(AdminReply::Users),
        AdminRequest::AddMember { host, port, name } => {
            members::add(client, host, *port, name, false).await.map(AdminReply::PeerUrls)
        }
        AdminRequest::AddLearner { host, port, name } => {
            members::add(client, host, *port, name, true).await.map(AdminReply::PeerUrls)
        }
        AdminRequest::PromoteMember { id } => members::promote(client, *id).await.map(done),
        AdminRequest::UpdateMember { host, port, name } => {
            members::update(client, host, *port, name).await.map(AdminReply::PeerUrls)
        }
        AdminRequest::RemoveMember { name, host } => members::remove(client, name, host).await.map(done),
        AdminRequest::RemoveMemberById { id } => members::remove_by_id(client, *id).await.map(done),
        AdminRequest::ListMembers { within } => {
            status::list(client, within.unwrap_or(WITHIN)).await.map(AdminReply::Members)
        }
        AdminRequest::Endpoints => Ok(AdminReply::Endpoints(client.router.endpoints())),
        AdminRequest::SetEndpoints(endpoints) => set_endpoints(client, endpoints).map(done),
        AdminRequest::Defragment { endpoint, .. } => defragment(client, endpoint).await.map(done),
        other => Err(Error::unsupported(other.needs())),
    }
}

fn done((): ()) -> AdminReply {
    AdminReply::Done
}

fn set_endpoints(client: &Client, endpoints: &[String]) -> Result<()> {
    if endpoints.is_empty() {
        return Err(Error::invalid("the list of endpoints is empty; name at least one"));
    }
    endpoints.iter().try_for_each(|endpoint| address::check_endpoint(endpoint))?;
    client.set_endpoints(endpoints)
}

async fn defragment(client: &Client, endpoint: &str) -> Result<()> {
    address::check_endpoint(endpoint)?;
    let one = client.alone(endpoint).await?;
    one.maintenance_client().defragment().await.map(drop).map_err(read)
}

/// Returns the version of the server at `endpoint`, or of the local one if it is empty.
///
/// # Errors
/// Fails like [`Client::connect`], or with `Timeout` if the server does not reply within the `timeout` option.
///
/// # Cancel safety
/// This function is cancel safe.
pub(crate) async fn version(endpoint: String, options: Options) -> Result<String> {
    let config = EtcdConfig::read(&options)?;
    let endpoints: Vec<String> = Some(endpoint).filter(|endpoint| !endpoint.is_empty()).into_iter().collect();
    let client = Client::connect(&endpoints, &config).await?;
    let status = async { client.among(&endpoints).await?.maintenance_client().status().await.map_err(read) };
    let status = with_lookups_within(config.timeout, status);
    let status = timeout(config.timeout, status).await.map_err(|_| unanswered(config.timeout))??;
    Ok(status.version().to_owned())
}

/// Makes `call` report an unanswered name shortly before `limit`, at which its caller gives up.
fn with_lookups_within<F: Future>(limit: Duration, call: F) -> impl Future<Output = F::Output> {
    kvdb_core::backend::Gate::with_queue_deadline(tokio::time::Instant::now().checked_add(limit - limit / 10), call)
}

fn error(call: Call, source: etcd_client::Error) -> Error {
    let error = crate::error::error(call, source);
    match error.kind() {
        ErrorKind::PermissionDenied => {
            Error::new(ErrorKind::PermissionDenied, "only the user `root` may do this").with_source(error)
        }
        _ => error,
    }
}

fn read(source: etcd_client::Error) -> Error {
    error(Call::Read, source)
}

fn write(source: etcd_client::Error) -> Error {
    error(Call::Write, source)
}

/// Returns the reply to a write, or `None` if etcd refused it with the message `expected`.
fn unless<T>(expected: &str, response: Result<T, etcd_client::Error>) -> Result<Option<T>> {
    match response {
        Ok(response) => Ok(Some(response)),
        Err(source) if messages::is(&source, expected) => Ok(None),
        Err(source) => Err(error(Call::Write, source)),
    }
}

/// Returns whether authentication or authorization failed. Every other member would return the same error.
fn is_refusal(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::Unauthenticated)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::messages::{ROLE_EXISTS, USER_EXISTS};

    #[test]
    fn only_the_expected_refusal_is_none() {
        let refusal = |text: &str| {
            let status = tonic::Status::failed_precondition(format!("etcdserver: {text}"));
            Err(etcd_client::Error::GRpcStatus(status))
        };
        assert!(unless::<()>(USER_EXISTS, refusal(USER_EXISTS)).unwrap().is_none());
        let other = unless::<()>(USER_EXISTS, refusal(ROLE_EXISTS)).unwrap_err();
        assert_eq!(*other.kind(), ErrorKind::AlreadyExists);
        assert_eq!(unless(USER_EXISTS, Ok(1)).unwrap(), Some(1));
    }
}

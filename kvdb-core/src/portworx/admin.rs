//! Users and members, as in the Go library.

use std::collections::BTreeMap;
use std::time::Duration;

use super::dialect::Dialect;
use crate::{
    AdminReply, AdminRequest, CallOptions, Error, ErrorKind, Kvdb, MemberInfo, PermissionType, Result, Secret,
};

/// The methods of the Go library for users. They need a store with USERS, which is etcd; others return `Unsupported`.
///
/// ```no_run
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::portworx::*; let kv = kvdb::connect("etcd://root@h1:2379").await?;
/// kv.add_user("node", "password").await?;
/// kv.grant_user_access("node", ReadWritePermission, "volume/*").await?;
/// kv.revoke_users_access("node", ReadWritePermission, "volume/*").await?;
/// kv.remove_user("node").await?;
/// # Ok(()) }
/// ```
pub trait Users: Kvdb {
    /// Adds a user, and a role with the same name that holds the permissions. If it fails halfway, call it again.
    ///
    /// # Errors
    /// `AlreadyExists` if the user exists, or a role with this name and permissions; `InvalidArgument` for an empty name or
    /// password;
    /// `PermissionDenied` if our user may not administer.
    fn add_user(&self, username: &str, password: &str) -> impl Future<Output = Result<()>> + Send {
        done(self, AdminRequest::AddUser { name: username.to_owned(), password: Secret::new(password) })
    }

    /// Removes a user and the role with the same name. If it fails halfway, call it again.
    ///
    /// # Errors
    /// `NotFound` if neither exists; `PermissionDenied` if our user may not administer.
    fn remove_user(&self, username: &str) -> impl Future<Output = Result<()>> + Send {
        done(self, AdminRequest::RemoveUser { name: username.to_owned() })
    }

    /// Allows a user to access the keys below `subtree`, and the locks named `subtree` or below it. `a/*` means the same as
    /// `a`, and `""` the whole domain. The key `subtree` itself is not included. A subtree has one grant; a new one replaces
    /// it. If it fails halfway, call it again.
    ///
    /// # Errors
    /// `InvalidArgument` for an invalid subtree; `PermissionDenied` if our user may not administer.
    fn grant_user_access(
        &self,
        username: &str,
        perm_type: PermissionType,
        subtree: &str,
    ) -> impl Future<Output = Result<()>> + Send {
        let request = AdminRequest::GrantUserAccess {
            name: username.to_owned(),
            permission: perm_type,
            subtree: subtree.to_owned(),
        };
        done(self, request)
    }

    /// Revokes the access of a user to a subtree, whatever the permission is. The Go library ignores `perm_type`, too.
    ///
    /// # Errors
    /// `InvalidArgument` for an invalid subtree; `PermissionDenied` if our user may not administer.
    fn revoke_users_access(
        &self,
        username: &str,
        _perm_type: PermissionType,
        subtree: &str,
    ) -> impl Future<Output = Result<()>> + Send {
        done(self, AdminRequest::RevokeUserAccess { name: username.to_owned(), subtree: subtree.to_owned() })
    }
}

impl<K: Kvdb + ?Sized> Users for K {}

/// The methods of the Go library for cluster members. They need a store with MEMBERS; others return `Unsupported`, like
/// `ControllerNotSupported` in the Go library. etcd has all of them, Consul and ZooKeeper only a few.
///
/// ```no_run
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::portworx::*; let kv = kvdb::connect("etcd://h1:2379").await?;
/// for (id, member) in kv.list_members().await? {
///     println!("{id:x} {} is healthy: {}", member.name, member.healthy);
/// }
/// # Ok(()) }
/// ```
///
/// Replaces a member:
///
/// ```no_run
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::portworx::*; let kv = kvdb::connect("etcd://h1:2379").await?;
/// let members = kv.add_learner("10.0.0.4", "2380", "etcd-4").await?;
/// println!("start etcd-4 now, with these members: {members:?}");
/// # let id = 4;
/// kv.promote_member(id).await?; // the id is in `list_members`
/// kv.remove_member("etcd-1", "10.0.0.1").await?;
/// for endpoint in kv.get_endpoints().await? {
///     kv.defragment(&endpoint, 0).await?;
/// }
/// # Ok(()) }
/// ```
pub trait Controller: Kvdb {
    /// Adds a voting member that will be started next. Returns the peer URLs of all members by name.
    ///
    /// # Errors
    /// `InvalidArgument` for an invalid port.
    fn add_member(
        &self,
        node_ip: &str,
        node_peer_port: &str,
        node_name: &str,
    ) -> impl Future<Output = Result<BTreeMap<String, Vec<String>>>> + Send {
        let (host, name, port) = (node_ip.to_owned(), node_name.to_owned(), port(node_peer_port));
        async move { peer_urls(self, AdminRequest::AddMember { host, port: port?, name }).await }
    }

    /// Adds a member that does not vote until it is promoted. Returns the peer URLs of all members by name.
    ///
    /// # Errors
    /// `InvalidArgument` for an invalid port.
    fn add_learner(
        &self,
        node_ip: &str,
        node_peer_port: &str,
        node_name: &str,
    ) -> impl Future<Output = Result<BTreeMap<String, Vec<String>>>> + Send {
        let (host, name, port) = (node_ip.to_owned(), node_name.to_owned(), port(node_peer_port));
        async move { peer_urls(self, AdminRequest::AddLearner { host, port: port?, name }).await }
    }

    /// Makes a learner a voting member when it is in sync. It is Ok if it votes already. The Go library has no such call.
    ///
    /// # Errors
    /// `MemberNotFound` if there is no such member; `Unavailable` if it was not in sync within the timeout. Then it is safe
    /// to call it again.
    fn promote_member(&self, member_id: u64) -> impl Future<Output = Result<()>> + Send {
        done(self, AdminRequest::PromoteMember { id: member_id })
    }

    /// Removes the member with this name, or a member that never started and was added with this host (or host and port). It
    /// is Ok if there is none.
    ///
    /// # Errors
    /// `InvalidArgument` if several members match; `NoQuorum` if too few members would be left.
    fn remove_member(&self, node_name: &str, node_ip: &str) -> impl Future<Output = Result<()>> + Send {
        done(self, AdminRequest::RemoveMember { name: node_name.to_owned(), host: node_ip.to_owned() })
    }

    /// Removes the member with this id. It is Ok if there is none.
    fn remove_member_by_id(&self, member_id: u64) -> impl Future<Output = Result<()>> + Send {
        done(self, AdminRequest::RemoveMemberById { id: member_id })
    }

    /// Changes the address where other members reach a member. Returns the peer URLs of all members by name.
    ///
    /// # Errors
    /// `MemberNotFound` if no member has this name; `InvalidArgument` for an invalid port.
    fn update_member(
        &self,
        node_ip: &str,
        node_peer_port: &str,
        node_name: &str,
    ) -> impl Future<Output = Result<BTreeMap<String, Vec<String>>>> + Send {
        let (host, name, port) = (node_ip.to_owned(), node_name.to_owned(), port(node_peer_port));
        async move { peer_urls(self, AdminRequest::UpdateMember { host, port: port?, name }).await }
    }

    /// Returns the members by id, with their health. With `compat=portworx` a dead member has no client URLs, as in Go.
    fn list_members(&self) -> impl Future<Output = Result<BTreeMap<u64, MemberInfo>>> + Send {
        async move {
            let AdminReply::Members(mut members) = ask(self, AdminRequest::ListMembers { within: None }).await? else {
                return Err(unexpected());
            };
            if Dialect::of(self).is_go() {
                // A member that replies keeps its URLs in Go, even if it has an alarm or no leader.
                let dead = members.values_mut().filter(|member| !member.healthy && member.latency.is_none());
                dead.for_each(|member| member.client_urls.clear());
            }
            Ok(members)
        }
    }

    /// Sets the endpoints that this handle uses.
    fn set_endpoints(&self, endpoints: &[&str]) -> impl Future<Output = Result<()>> + Send {
        done(self, AdminRequest::SetEndpoints(endpoints.iter().map(|endpoint| (*endpoint).to_owned()).collect()))
    }

    /// Returns the endpoints that this handle uses.
    fn get_endpoints(&self) -> impl Future<Output = Result<Vec<String>>> + Send {
        async move {
            match ask(self, AdminRequest::Endpoints).await? {
                AdminReply::Endpoints(endpoints) => Ok(endpoints),
                _ => Err(unexpected()),
            }
        }
    }

    /// Defragments the database file of one endpoint. `timeout` is in seconds; 0 means 60.
    ///
    /// # Errors
    /// `Timeout` if it takes longer; `InvalidArgument` for an invalid endpoint; `Unavailable` if it cannot be reached.
    fn defragment(&self, endpoint: &str, timeout: u64) -> impl Future<Output = Result<()>> + Send {
        let timeout = Duration::from_secs(timeout);
        done(self, AdminRequest::Defragment { endpoint: endpoint.to_owned(), timeout })
    }
}

impl<K: Kvdb + ?Sized> Controller for K {}

async fn ask<K: Kvdb + ?Sized>(kv: &K, request: AdminRequest) -> Result<AdminReply> {
    kv.admin_opts(request, CallOptions::default()).await
}

async fn done<K: Kvdb + ?Sized>(kv: &K, request: AdminRequest) -> Result<()> {
    ask(kv, request).await.map(drop)
}

async fn peer_urls<K: Kvdb + ?Sized>(kv: &K, request: AdminRequest) -> Result<BTreeMap<String, Vec<String>>> {
    match ask(kv, request).await? {
        AdminReply::PeerUrls(urls) => Ok(urls),
        _ => Err(unexpected()),
    }
}

fn unexpected() -> Error {
    Error::new(ErrorKind::Internal, "the store sent the reply to another request; please report this")
}

fn port(text: &str) -> Result<u16> {
    let port = text.parse().ok().filter(|port| *port > 0);
    port.ok_or_else(|| {
        Error::invalid(format!("`{}` is not a port; the port of a member is usually 2380", text.escape_debug()))
    })
}

//! Users and members, as in the Go library.

use std::collections::BTreeMap;
use std::time::Duration;

use super::dialect::Dialect;
use crate::{
    AdminReply, AdminRequest, Error, ErrorKind, Kvdb, KvdbExt as _, MemberInfo, PermissionType, Result, Secret,
};

/// The Go library's methods for managing users.
///
/// They require the `USERS` capability, which only etcd has. Other stores return `Unsupported`. If authentication is
/// enabled, every method returns `PermissionDenied` unless you are an administrator. See also the
/// [common errors](crate::Kvdb#errors).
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
    /// Adds a user, and a role with the same name to hold the user's permissions. If this fails partway, call it again.
    ///
    /// If the user already exists but has no roles, this method **replaces the user's password** and assigns the role.
    ///
    /// # Errors
    /// Returns `AlreadyExists` if the user already exists and has a role, or if a role with this name already has
    /// permissions. Returns `InvalidArgument` if the name or password is empty. See [`Users`] for other errors.
    fn add_user(&self, username: &str, password: &str) -> impl Future<Output = Result<()>> + Send {
        done(self, AdminRequest::AddUser { name: username.to_owned(), password: Secret::new(password) })
    }

    /// Removes a user, and the role with the same name unless other users have it. If this fails partway, call it
    /// again.
    ///
    /// # Errors
    /// Returns `NotFound` if there is neither a user nor a role to remove. Returns `InvalidArgument` if the name is
    /// empty, or if it is `root` and authentication is enabled. See [`Users`] for other errors.
    fn remove_user(&self, username: &str) -> impl Future<Output = Result<()>> + Send {
        done(self, AdminRequest::RemoveUser { name: username.to_owned() })
    }

    /// Grants a user access to the keys and locks below `subtree`.
    ///
    /// The grant includes the lock named `subtree`, but not the key with that name. `a/*` is the same as `a`, and `""`
    /// means the whole domain. A new grant replaces the user's previous grant for the same subtree. If this method
    /// fails partway, call it again.
    ///
    /// # Errors
    /// Returns `NotFound` if the user's role does not exist, or `InvalidArgument` if the name is empty or the subtree
    /// is invalid. See [`Users`] for other errors.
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

    /// Revokes a user's grant for a subtree. As in the Go library, `perm_type` is ignored. If another grant still gives
    /// the user access to some of those keys, kvdb only logs a warning.
    ///
    /// # Errors
    /// Returns the same errors as [`Users::grant_user_access`]. Revoking a grant that does not exist is not an error.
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

/// The Go library's methods for managing cluster members.
///
/// They require the `MEMBERS` capability. Stores without it return `Unsupported`, like the Go library's
/// `ControllerNotSupported`. etcd supports every method, while Consul and ZooKeeper can only list members and get or
/// set endpoints. See also the [common errors](crate::Kvdb#errors).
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
/// To replace a member:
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
    /// Adds a voting member, which you should start afterwards. Returns all members' peer URLs, keyed by name.
    ///
    /// # Errors
    /// Returns `AlreadyExists` if a member already has this name or address, `InvalidArgument` if the name is empty or
    /// the address is invalid, or `NoQuorum` if too few members have started. See [`Controller`] for other errors.
    fn add_member(
        &self,
        node_ip: &str,
        node_peer_port: &str,
        node_name: &str,
    ) -> impl Future<Output = Result<BTreeMap<String, Vec<String>>>> + Send {
        let with_port = |port| AdminRequest::AddMember { host: node_ip.to_owned(), port, name: node_name.to_owned() };
        peer_urls(self, port(node_peer_port).map(with_port))
    }

    /// Adds a member that does not vote until it is promoted. Returns all members' peer URLs, keyed by name.
    ///
    /// # Errors
    /// Fails like [`Controller::add_member`], or with `InvalidArgument` if the cluster cannot accept more learners.
    fn add_learner(
        &self,
        node_ip: &str,
        node_peer_port: &str,
        node_name: &str,
    ) -> impl Future<Output = Result<BTreeMap<String, Vec<String>>>> + Send {
        let with_port = |port| AdminRequest::AddLearner { host: node_ip.to_owned(), port, name: node_name.to_owned() };
        peer_urls(self, port(node_peer_port).map(with_port))
    }

    /// Promotes a learner to a voting member once it has caught up. This succeeds even if it is already a voting
    /// member. The Go library has no equivalent method.
    ///
    /// # Errors
    /// Returns `MemberNotFound` if there is no such member. Returns `Unavailable` if the learner does not catch up
    /// before the timeout, in which case it is safe to retry. See [`Controller`] for other errors.
    fn promote_member(&self, member_id: u64) -> impl Future<Output = Result<()>> + Send {
        done(self, AdminRequest::PromoteMember { id: member_id })
    }

    /// Removes the member named `node_name`. A member that has never started has no name, so it is matched by
    /// `node_ip`, which is a host with an optional port. This succeeds even if no member matches.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if `node_ip` is invalid, if several members match, or if the name and host belong to
    /// different members. Returns `NoQuorum` if too few started members would remain. See [`Controller`] for other
    /// errors.
    fn remove_member(&self, node_name: &str, node_ip: &str) -> impl Future<Output = Result<()>> + Send {
        done(self, AdminRequest::RemoveMember { name: node_name.to_owned(), host: node_ip.to_owned() })
    }

    /// Removes the member with this id. This succeeds even if there is no such member.
    fn remove_member_by_id(&self, member_id: u64) -> impl Future<Output = Result<()>> + Send {
        done(self, AdminRequest::RemoveMemberById { id: member_id })
    }

    /// Changes a member's peer address. Returns all members' peer URLs, keyed by name.
    ///
    /// # Errors
    /// Returns `MemberNotFound` if no member has this name, or `AlreadyExists` if the address is taken. Returns
    /// `InvalidArgument` if the address is invalid or several members have this name. See [`Controller`] for other
    /// errors.
    fn update_member(
        &self,
        node_ip: &str,
        node_peer_port: &str,
        node_name: &str,
    ) -> impl Future<Output = Result<BTreeMap<String, Vec<String>>>> + Send {
        let with_port =
            |port| AdminRequest::UpdateMember { host: node_ip.to_owned(), port, name: node_name.to_owned() };
        peer_urls(self, port(node_peer_port).map(with_port))
    }

    /// Returns the members and their health, keyed by id. With `compat=portworx`, an unreachable member has no client
    /// URLs, as in Go.
    fn list_members(&self) -> impl Future<Output = Result<BTreeMap<u64, MemberInfo>>> + Send {
        async move {
            let AdminReply::Members(mut members) = self.admin(AdminRequest::ListMembers { within: None }).await? else {
                return Err(unexpected());
            };
            if Dialect::of(self).is_go() {
                // In Go, a member that responds keeps its URLs, even if it has an alarm or no leader.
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
            match self.admin(AdminRequest::Endpoints).await? {
                AdminReply::Endpoints(endpoints) => Ok(endpoints),
                _ => Err(unexpected()),
            }
        }
    }

    /// Defragments the database file of one endpoint. `timeout` is in seconds; 0 means 60.
    ///
    /// # Errors
    /// Returns `Timeout` if defragmentation takes longer than `timeout`, `InvalidArgument` if the endpoint is invalid,
    /// or `Unavailable` if it cannot be reached. See [`Controller`] for other errors.
    fn defragment(&self, endpoint: &str, timeout: u64) -> impl Future<Output = Result<()>> + Send {
        let timeout = Duration::from_secs(timeout);
        done(self, AdminRequest::Defragment { endpoint: endpoint.to_owned(), timeout })
    }
}

impl<K: Kvdb + ?Sized> Controller for K {}

async fn done<K: Kvdb + ?Sized>(kv: &K, request: AdminRequest) -> Result<()> {
    kv.admin(request).await.map(drop)
}

async fn peer_urls<K: Kvdb + ?Sized>(kv: &K, request: Result<AdminRequest>) -> Result<BTreeMap<String, Vec<String>>> {
    match kv.admin(request?).await? {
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

//! Tests that a user with access to only one prefix cannot make administrative calls (contract 11.3).

use std::time::Duration;

use kvdb::portworx::Users as _;
use kvdb::prelude::*;
use kvdb::{AdminReply, AdminRequest, ErrorKind, PermissionType, Secret};
use kvdb_testsuite::{Proof, ensure, ensure_eq, fail};

use super::Fixture;

pub(super) async fn every_call(on: Fixture) -> Proof {
    let root = on.root().await?;
    root.add_user("me", "word").await?;
    root.grant_user_access("me", PermissionType::ReadWrite, "").await?;
    let me = on.open_as("me", "word").await?;
    me.put("k", "1").await?;
    let endpoint = on.cluster.endpoints().swap_remove(0);
    let id = on.cluster.member(0)?.id()?;
    let (name, subtree) = ("you".to_owned(), "tree".to_owned());
    let (host, port) = ("127.0.0.1".to_owned(), 2380);
    let permission = PermissionType::Read;
    for request in [
        AdminRequest::AddUser { name: name.clone(), password: Secret::new("word") },
        AdminRequest::RemoveUser { name: "me".to_owned() },
        AdminRequest::GrantUserAccess { name: "me".to_owned(), permission, subtree: subtree.clone() },
        AdminRequest::RevokeUserAccess { name: "me".to_owned(), subtree },
        AdminRequest::ListUsers,
        AdminRequest::AddMember { host: host.clone(), port, name: name.clone() },
        AdminRequest::AddLearner { host: host.clone(), port, name: name.clone() },
        AdminRequest::PromoteMember { id },
        AdminRequest::UpdateMember { host: host.clone(), port, name: name.clone() },
        AdminRequest::RemoveMember { name, host },
        AdminRequest::RemoveMemberById { id },
        AdminRequest::Defragment { endpoint: endpoint.clone(), timeout: Duration::from_secs(10) },
    ] {
        let named = format!("{request:?}");
        match me.admin(request).await {
            Err(error) if *error.kind() == ErrorKind::PermissionDenied => {
                ensure!(!format!("{error} {error:?}").contains("word"), "{named} shows a secret: {error:?}");
            }
            other => fail!("{named}: {other:?}"),
        }
    }
    // The list includes each member's status, which only some versions of etcd show to such a user:
    // https://github.com/etcd-io/etcd/pull/21666
    let (may_read_status, _) = on.etcdctl(&["--user=me:word", "endpoint", "status"]).await?;
    match me.admin(AdminRequest::ListMembers { within: Some(Duration::from_secs(60)) }).await {
        Ok(AdminReply::Members(members)) if may_read_status => ensure_eq!(Vec::from_iter(members.into_keys()), [id]),
        Err(error) if error == ErrorKind::PermissionDenied && !may_read_status => {}
        other => fail!("ListMembers, while may_read_status is {may_read_status}: {other:?}"),
    }
    // These calls do not need the server.
    ensure_eq!(me.admin(AdminRequest::Endpoints).await?, AdminReply::Endpoints(vec![endpoint.clone()]));
    me.admin(AdminRequest::SetEndpoints(vec![endpoint])).await?;
    me.put("k", "2").await?;
    Ok(())
}

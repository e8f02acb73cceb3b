//! Tests adding, listing and removing users and their roles (contract 11.1, 11.8).

use kvdb::portworx::Users as _;
use kvdb::prelude::*;
use kvdb::{AdminReply, AdminRequest, ErrorKind, PermissionType};
use kvdb_servers::ROOT;
use kvdb_testsuite::help::expect_kind;
use kvdb_testsuite::{Proof, ensure, ensure_eq, fail};

use super::{Fixture, blocking};
use crate::harness::command::command;

pub(super) async fn added(on: Fixture) -> Proof {
    let root = on.root().await?;
    root.add_user("me", "word").await?;
    // The user exists, but may do nothing yet.
    let me = on.open_as("me", "word").await?;
    expect_kind(me.get("k").await, &ErrorKind::PermissionDenied)?;
    expect_kind(logged_in(&on, "me", "wrong").await, &ErrorKind::Unauthenticated)?;
    expect_kind(root.add_user("me", "word").await, &ErrorKind::AlreadyExists)?;
    let (known, text) = on.etcdctl(&["user", "get", "me"]).await?;
    ensure!(known && text.contains("Roles: me"), "{text}");

    root.remove_user("me").await?;
    ensure!(!on.etcdctl(&["user", "get", "me"]).await?.0, "the user is there still");
    ensure!(!on.etcdctl(&["role", "get", "me"]).await?.0, "the role is there still");
    expect_kind(logged_in(&on, "me", "word").await, &ErrorKind::Unauthenticated)?;
    expect_kind(root.remove_user("me").await, &ErrorKind::NotFound)?;
    root.add_user("me", "other").await?;
    logged_in(&on, "me", "other").await?;
    expect_kind(root.add_user("", "word").await, &ErrorKind::InvalidArgument)?;
    expect_kind(root.add_user("you", "").await, &ErrorKind::InvalidArgument)?;
    ensure!(!on.etcdctl(&["role", "get", "you"]).await?.0, "what is refused leaves nothing");
    Ok(())
}

/// Opens the store as this user and makes a call. A missing right is no error here.
async fn logged_in(on: &Fixture, user: &str, password: &str) -> kvdb::Result<()> {
    match on.open_as(user, password).await?.get("k").await {
        Err(error) if *error.kind() != ErrorKind::PermissionDenied => Err(error),
        _ => Ok(()),
    }
}

pub(super) async fn listed(on: Fixture) -> Proof {
    let root = on.root().await?;
    root.add_user("me", "word").await?;
    root.add_user("you", "word").await?;
    root.grant_user_access("me", PermissionType::Read, "config").await?;
    root.grant_user_access("me", PermissionType::ReadWrite, "a/b").await?;
    on.must(&["role", "grant-permission", "you", "write", "--prefix", "app"]).await?;
    on.must(&["role", "grant-permission", "you", "read", "--prefix", "other/"]).await?;
    let AdminReply::Users(users) = root.admin(AdminRequest::ListUsers).await? else { fail!("no users") };
    let users: Vec<_> = users
        .iter()
        .map(|(name, grants)| {
            let grants = grants.iter().map(|grant| (grant.permission, grant.subtree.as_str()));
            (name.as_str(), grants.collect::<Vec<_>>())
        })
        .collect();
    let expected = [
        ("me", vec![(PermissionType::ReadWrite, "a/b"), (PermissionType::Read, "config")]),
        ("root", vec![(PermissionType::ReadWrite, "")]),
        ("you", vec![(PermissionType::Write, "")]),
    ];
    ensure_eq!(users, expected);

    let store = format!("etcd://{}@{}/app", ROOT.0, on.cluster.endpoints().swap_remove(0).replace("http://", ""));
    let mut command = command(&["--store", &store, "users", "list"])?;
    let output = blocking(move || command.env("KVDB_PASSWORD", ROOT.1).output()).await?;
    let table = String::from_utf8_lossy(&output.stdout).into_owned();
    let row = |cells: [&str; 3]| table.lines().any(|line| cells.iter().all(|cell| line.contains(cell)));
    ensure!(row(["me", "read and write", "all keys below a/b"]), "{output:?}");
    ensure!(row(["you", "write", "all keys"]), "{output:?}");
    Ok(())
}

pub(super) async fn half_way(on: Fixture) -> Proof {
    let root = on.root().await?;
    on.must(&["role", "add", "one"]).await?;
    root.add_user("one", "word").await?;
    logged_in(&on, "one", "word").await?;

    on.must(&["role", "add", "two"]).await?;
    on.must(&["user", "add", "two:first"]).await?;
    root.add_user("two", "second").await?;
    logged_in(&on, "two", "second").await?;
    expect_kind(logged_in(&on, "two", "first").await, &ErrorKind::Unauthenticated)?;
    let (_, text) = on.etcdctl(&["user", "get", "two"]).await?;
    ensure!(text.contains("Roles: two"), "{text}");

    on.must(&["user", "delete", "two"]).await?;
    root.remove_user("two").await?;
    ensure!(!on.etcdctl(&["role", "get", "two"]).await?.0, "the role is there still");
    on.must(&["role", "delete", "one"]).await?;
    root.remove_user("one").await?;
    ensure!(!on.etcdctl(&["user", "get", "one"]).await?.0, "the user is there still");
    Ok(())
}

pub(super) async fn shared_role(on: Fixture) -> Proof {
    let root = on.root().await?;
    root.add_user("team", "word").await?;
    on.must(&["user", "add", "colleague:word"]).await?;
    on.must(&["user", "grant-role", "colleague", "team"]).await?;
    root.remove_user("team").await?;
    ensure!(!on.etcdctl(&["user", "get", "team"]).await?.0, "the user is there still");
    let (_, text) = on.etcdctl(&["user", "get", "colleague"]).await?;
    ensure!(text.contains("Roles: team"), "another user lost its role: {text}");
    expect_kind(root.remove_user("team").await, &ErrorKind::NotFound)?;
    Ok(())
}

pub(super) async fn taken(on: Fixture) -> Proof {
    let root = on.root().await?;
    // A new user with this name would get the rights of the existing role.
    on.must(&["role", "add", "mighty"]).await?;
    on.must(&["role", "grant-permission", "mighty", "readwrite", "k"]).await?;
    expect_kind(root.add_user("mighty", "word").await, &ErrorKind::AlreadyExists)?;
    ensure!(!on.etcdctl(&["user", "get", "mighty"]).await?.0, "a user got the rights of a role that was there");

    on.must(&["role", "add", "other"]).await?;
    on.must(&["user", "add", "you:yours"]).await?;
    on.must(&["user", "grant-role", "you", "other"]).await?;
    expect_kind(root.add_user("you", "mine").await, &ErrorKind::AlreadyExists)?;
    logged_in(&on, "you", "yours").await?;
    // `root` cannot be removed while authentication is on.
    expect_kind(root.remove_user("root").await, &ErrorKind::InvalidArgument)?;
    root.put("k", "1").await?;
    Ok(())
}

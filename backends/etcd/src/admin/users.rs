//! Manages users. A user's permissions are stored in a role of the same name.

use std::collections::BTreeMap;
use std::time::Duration;

use etcd_client::{Permission, PermissionType as Kind, RoleRevokePermissionOptions};
use kvdb_core::{Error, ErrorKind, PermissionType, Result, Secret, UserGrant};

use super::{read, unless, write};
use crate::connection::client::Client;
use crate::error::messages::{NOT_GRANTED, ROLE_EXISTS, ROLE_NOT_FOUND, USER_EXISTS, USER_NOT_FOUND};

/// Limits the check for overlapping grants, so that most of the default timeout is left for the revocation itself.
const OVERLAP_CHECK_TIMEOUT: Duration = Duration::from_secs(4);

/// Adds a role and a user, and grants the role to the user, in three etcd writes. An existing role without permissions or
/// user without roles is treated as a leftover of an earlier attempt and is reused. A reused user gets the new password.
pub(crate) async fn add(client: &Client, name: &str, password: &Secret) -> Result<()> {
    named(name)?;
    if password.reveal().is_empty() {
        return Err(Error::invalid("the password is empty; nobody could log in with it"));
    }
    let mut auth = client.etcd.auth_client();
    if unless(ROLE_EXISTS, auth.role_add(name).await)?.is_none() {
        let role = auth.role_get(name).await.map_err(read)?;
        if !role.permissions().is_empty() {
            return Err(there("the user, or a role with this name and with permissions, exists already"));
        }
    }
    if unless(USER_EXISTS, auth.user_add(name, password.reveal(), None).await)?.is_none() {
        let user = auth.user_get(name).await.map_err(read)?;
        if !user.roles().is_empty() {
            return Err(there("the user exists already"));
        }
        auth.user_change_password(name, password.reveal()).await.map_err(write)?;
    }
    auth.user_grant_role(name, name).await.map(drop).map_err(write)
}

/// Removes the user and then its role. The role is kept if other users have it too. Returns `NotFound` only if neither
/// exists, so a retry can finish an interrupted removal.
pub(crate) async fn remove(client: &Client, name: &str) -> Result<()> {
    named(name)?;
    let mut auth = client.etcd.auth_client();
    let user = unless(USER_NOT_FOUND, auth.user_delete(name).await)?;
    let mut shared = false;
    for other in auth.user_list().await.map_err(read)?.users() {
        let other = unless(USER_NOT_FOUND, auth.user_get(other.as_str()).await)?;
        shared |= other.is_some_and(|other| other.roles().iter().any(|role| role == name));
    }
    let role = if shared { None } else { unless(ROLE_NOT_FOUND, auth.role_delete(name).await)? };
    if user.is_none() && role.is_none() {
        return Err(Error::new(ErrorKind::NotFound, "there is no user of this name"));
    }
    Ok(())
}

/// Grants access to all keys that begin with `prefix`. Replaces an earlier grant for the same prefix.
pub(crate) async fn grant(client: &Client, name: &str, permission: PermissionType, prefix: &str) -> Result<()> {
    named(name)?;
    let kind = match permission {
        PermissionType::Read => Kind::Read,
        PermissionType::Write => Kind::Write,
        PermissionType::ReadWrite => Kind::Readwrite,
        other => return Err(Error::invalid(format!("etcd has no permission {other:?}"))),
    };
    let granted = Permission::new(kind, prefix);
    let granted = if prefix.is_empty() { granted.with_all_keys() } else { granted.with_prefix() };
    client.etcd.auth_client().role_grant_permission(name, granted).await.map(drop).map_err(write)
}

/// Revokes the grant for `prefix`, if there is one. Logs a warning if the user still has access to keys with that prefix.
pub(crate) async fn revoke(client: &Client, name: &str, prefix: &str) -> Result<()> {
    named(name)?;
    let range = RoleRevokePermissionOptions::new();
    let range = if prefix.is_empty() { range.with_all_keys() } else { range.with_prefix() };
    unless(NOT_GRANTED, client.etcd.auth_client().role_revoke_permission(name, prefix, Some(range)).await)?;
    if !is_for_locks(prefix.as_bytes())
        && !matches!(
            tokio::time::timeout(OVERLAP_CHECK_TIMEOUT, warn_of_overlaps(client, name, prefix)).await,
            Ok(Ok(()))
        )
    {
        let name = name.escape_debug();
        tracing::warn!(target: "kvdb::notice", "cannot check whether `{name}` still has access; list the user's grants");
    }
    Ok(())
}

/// Returns whether `prefix` lies under `_kvdb`, like the extra grant for locks that accompanies a directory grant.
fn is_for_locks(prefix: &[u8]) -> bool {
    prefix.split(|byte| *byte == b'/').any(|segment| segment == b"_kvdb")
}

/// Logs each permission of the user's roles that covers a key with this prefix, including those that `list` leaves out.
async fn warn_of_overlaps(client: &Client, name: &str, prefix: &str) -> Result<()> {
    let mut auth = client.etcd.auth_client();
    let Some(user) = found(auth.user_get(name).await)? else { return Ok(()) };
    for role in user.roles() {
        let permissions = match role.as_str() {
            "root" => vec![Permission::read_write("").with_all_keys()],
            role => found(auth.role_get(role).await)?.map(|role| role.permissions()).unwrap_or_default(),
        };
        for granted in permissions.iter().filter(|granted| overlaps(granted, prefix) && !is_for_locks(granted.key())) {
            tracing::warn!(
                target: "kvdb::notice",
                "`{}` can still {}, through the role `{}`",
                name.escape_debug(),
                describe(granted),
                role.escape_debug()
            );
        }
    }
    Ok(())
}

fn overlaps(granted: &Permission, prefix: &str) -> bool {
    let prefix = prefix.as_bytes();
    granted.key().starts_with(prefix)
        || (granted.key() < prefix && (granted.is_from_key() || granted.range_end() > prefix))
}

fn describe(granted: &Permission) -> String {
    let verb = match Kind::try_from(granted.get_type()) {
        Ok(Kind::Read) => "read",
        Ok(Kind::Write) => "write",
        Ok(Kind::Readwrite) | Err(_) => "read and write",
    };
    let key = granted.key().escape_ascii();
    match granted.key() {
        b"" | b"\0" if granted.is_from_key() => format!("{verb} all keys"),
        _ if granted.is_from_key() => format!("{verb} all keys from `{key}` on"),
        _ if granted.is_prefix() => format!("{verb} the keys that begin with `{key}`"),
        _ if granted.range_end().is_empty() => format!("{verb} the key `{key}`"),
        _ => format!("{verb} the keys from `{key}` up to `{}`", granted.range_end().escape_ascii()),
    }
}

/// Lists the users and the prefix grants of their roles. Skips users and roles that are removed concurrently.
pub(crate) async fn list(client: &Client) -> Result<BTreeMap<String, Vec<UserGrant>>> {
    let mut auth = client.etcd.auth_client();
    let mut roles = BTreeMap::new();
    for name in auth.role_list().await.map_err(read)?.roles() {
        if let Some(role) = found(auth.role_get(name.as_str()).await)? {
            roles.insert(name.clone(), role.permissions().iter().filter_map(user_grant).collect::<Vec<_>>());
        }
    }
    // The `root` role has all permissions, but etcd lists none for it.
    let all = UserGrant { permission: PermissionType::ReadWrite, subtree: String::new() };
    roles.insert("root".to_owned(), vec![all]);
    let mut users = BTreeMap::new();
    for name in auth.user_list().await.map_err(read)?.users() {
        if let Some(user) = found(auth.user_get(name.as_str()).await)? {
            let grants = user.roles().iter().filter_map(|role| roles.get(role)).flatten().cloned();
            users.insert(name.clone(), grants.collect());
        }
    }
    Ok(users)
}

/// Returns `None` for a permission that is not for a prefix.
fn user_grant(granted: &Permission) -> Option<UserGrant> {
    let permission = match Kind::try_from(granted.get_type()).ok()? {
        Kind::Read => PermissionType::Read,
        Kind::Write => PermissionType::Write,
        Kind::Readwrite => PermissionType::ReadWrite,
    };
    let subtree = match granted.key_str().ok()? {
        "" | "\0" if granted.is_from_key() => "",
        prefix if granted.is_prefix() => prefix,
        _ => return None,
    };
    Some(UserGrant { permission, subtree: subtree.to_owned() })
}

/// Returns `None` for a user or role that does not exist.
fn found<T>(response: std::result::Result<T, etcd_client::Error>) -> Result<Option<T>> {
    match response.map_err(read) {
        Err(error) if error.is_not_found() => Ok(None),
        response => response.map(Some),
    }
}

fn named(name: &str) -> Result<()> {
    if name.is_empty() { Err(Error::invalid("the user's name is empty")) } else { Ok(()) }
}

fn there(text: &'static str) -> Error {
    Error::new(ErrorKind::AlreadyExists, text)
}

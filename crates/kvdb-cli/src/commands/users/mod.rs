mod password;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use kvdb::prelude::*;
use kvdb::{AdminReply, AdminRequest, PermissionType, UserGrant};
use serde_json::json;

use super::cluster::unexpected;
use crate::failure::Failure;
use crate::key;
use crate::layout::table;
use crate::output::{Output, inline};
use crate::store::{Context, MissingFile};

/// Add users, and set which keys they can read and write
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb users add app --password-file app.pw
  pass show etcd/app | kvdb users add app
  kvdb users grant app config --read    read the keys below config/
  kvdb users grant app jobs             read, write and lock below jobs/
  kvdb users grant app                  read and write all keys of the domain
  kvdb users revoke app jobs
  kvdb users list                       all users and their permissions
  kvdb users remove app

Only root can do this, and only on etcd. A password is never an argument, because other users could see it by `ps`. If a \
command fails halfway, run it again.")]
pub(crate) struct Users {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Add a user without permissions; exits with 4 if it exists
    #[command(after_help = "\
The password is read from --password-file, else from the environment variable KVDB_NEW_PASSWORD, else from stdin. A byte order mark, \
and line breaks and blank lines at the end of a file or stdin are removed.")]
    Add {
        name: String,
        /// The file that holds the password; - is stdin
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
    },
    /// Print all users and their permissions in the domain
    #[command(after_help = "\
Permissions that do not apply to a whole directory, such as those of `etcdctl` for a single key, are not listed.")]
    #[command(visible_alias = "ls")]
    List,
    /// Remove a user and its permissions; exits with 3 if it does not exist
    Remove { name: String },
    /// Let a user read, write and lock below a directory
    #[command(after_help = "\
The key that has the name of the directory is not included. A new grant for a directory replaces the old one. Locks need \
both permissions, and so do writes that return the previous value.")]
    Grant {
        name: String,
        /// The directory [default: all keys of the domain]
        #[arg(default_value = "", hide_default_value = true)]
        #[arg(value_parser = key::parse)]
        directory: String,
        /// Only allow reads
        #[arg(long, conflicts_with = "write")]
        read: bool,
        /// Only allow writes
        #[arg(long)]
        write: bool,
    },
    /// Remove the grant for one directory; no error if it does not exist
    #[command(after_help = "\
Grants for directories above or below this one remain, and so do the grants of the user's other roles. The command warns \
of each one that still gives access to the directory. To take away all access, remove the user.")]
    Revoke {
        name: String,
        /// The directory, as it was granted [default: all keys of the domain]
        #[arg(default_value = "", hide_default_value = true)]
        #[arg(value_parser = key::parse)]
        directory: String,
    },
}

impl Users {
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        // A file store has no users, so report that rather than a missing file.
        context.missing_file = MissingFile::Empty;
        let admin = async |request| Ok::<_, Failure>(context.kv().await?.admin(request).await?);
        let out = context.out;
        match self.action {
            Action::List => list(context.kv().await?, out).await,
            Action::Add { name, password_file } => {
                let password = password::read_password(password_file)?;
                admin(AdminRequest::AddUser { name: name.clone(), password }).await?;
                out.print(|| json!({ "user": name, "added": true }), || format!("added {name}"))
            }
            Action::Remove { name } => {
                admin(AdminRequest::RemoveUser { name: name.clone() }).await?;
                out.print(|| json!({ "user": name, "removed": true }), || format!("removed {name}"))
            }
            Action::Grant { name, directory, read, write } => {
                let permission = match (read, write) {
                    (true, _) => PermissionType::Read,
                    (_, true) => PermissionType::Write,
                    _ => PermissionType::ReadWrite,
                };
                let (granted, can) = words(permission);
                let json = json!({ "user": name, "directory": directory, "granted": granted });
                let text = format!("{name} can {can} {}", below(&directory));
                admin(AdminRequest::GrantUserAccess { name, permission, subtree: directory }).await?;
                out.print(|| json, || text)
            }
            Action::Revoke { name, directory } => revoke(context.kv().await?, &name, &directory, out).await,
        }
    }
}

async fn revoke(kv: &Handle, name: &str, directory: &str, out: Output) -> Result<(), Failure> {
    // The grant lists are only used for the report, so a failure to read them must not prevent the revocation.
    let grants = async || match kv.admin(AdminRequest::ListUsers).await {
        Ok(AdminReply::Users(mut users)) => Some(users.remove(name).unwrap_or_default()),
        _ => None,
    };
    let before = grants().await;
    kv.admin(AdminRequest::RevokeUserAccess { name: name.to_owned(), subtree: directory.to_owned() }).await?;
    let removed = before.zip(grants().await).map(|(mut before, after)| {
        // Two roles can have identical grants, so each remaining grant cancels out only one earlier grant.
        for kept in after {
            if let Some(index) = before.iter().position(|grant| *grant == kept) {
                before.remove(index);
            }
        }
        before
    });
    let keys = below(directory);
    let text = match removed.as_deref() {
        Some([]) => format!("revoked nothing: {name} has no direct grant for {keys}"),
        Some([grant]) => format!("revoked from {name}: the grant to {} {keys}", words(grant.permission).1),
        _ => format!("revoked from {name}: the grant for {keys}, if there was one"),
    };
    let removed = removed.as_deref().map(grants_json);
    out.print(|| json!({ "user": name, "directory": directory, "revoked": true, "removed_grants": removed }), || text)
}

fn grants_json(grants: &[UserGrant]) -> serde_json::Value {
    grants.iter().map(|grant| json!({ "directory": grant.subtree, "granted": words(grant.permission).0 })).collect()
}

async fn list(kv: &Handle, out: Output) -> Result<(), Failure> {
    let AdminReply::Users(users) = kv.admin(AdminRequest::ListUsers).await? else { return Err(unexpected()) };
    let json = users.iter().map(|(user, grants)| json!({ "user": user, "grants": grants_json(grants) }));
    let rows = users.iter().flat_map(|(user, grants)| {
        let row = |can: &str, keys: String| [inline(user.as_bytes()).into_owned(), can.to_owned(), keys];
        let rows = grants.iter().map(|grant| row(words(grant.permission).1, below(&grant.subtree)));
        let nothing = grants.is_empty().then(|| row("-", "-".to_owned()));
        rows.chain(nothing).collect::<Vec<_>>()
    });
    out.list(json, || table(["USER", "CAN", "KEYS"], rows))
}

/// Returns a permission's name in JSON and its wording in a sentence.
fn words(permission: PermissionType) -> (&'static str, &'static str) {
    match permission {
        PermissionType::Read => ("read", "read"),
        PermissionType::Write => ("write", "write"),
        _ => ("readwrite", "read and write"),
    }
}

fn below(directory: &str) -> String {
    if directory.is_empty() { "all keys".to_owned() } else { format!("all keys below {}", key::shown(directory)) }
}

//! The commands, one file each.
//!
//! To add `kvdb NAME`:
//! 1. Write `commands/NAME.rs`: a struct with `#[derive(clap::Args)]`, whose doc comments are the help text, and a `run`
//!    method. That method first sets the fields of the [`Context`] that decide how the store is opened, and then calls
//!    `context.kv()`. The store is closed for you. `get.rs` is a short example.
//! 2. Add it here twice: as a module, and to its group in `commands!`. The parser, the help and the dispatch are made
//!    from that list. If the command needs no store, also list it in `Command::uses_store`.
//! 3. Test it in `tests/cli/` (and add the file to its `main.rs`), and add a row to `docs/command_line.md`.

use clap::Subcommand;

use crate::failure::Failure;
use crate::store::Context;

mod backends;
mod backup;
mod bench;
mod cluster;
mod compact;
mod completions;
mod cp;
mod del;
mod demo;
mod diff;
mod edit;
mod elect;
mod export;
mod find;
mod get;
mod group;
mod history;
mod import;
mod lease;
mod lock;
mod locks;
mod ls;
mod mirror;
mod mv;
mod put;
mod queue;
mod restore;
mod snapshot;
mod status;
mod temp;
mod tree;
mod txn;
mod ui;
mod users;
mod version;
mod wait;
mod watch;

macro_rules! commands {
    ($($group:literal: $($module:ident::$name:ident),+;)+) => {
        #[derive(Debug, Subcommand)]
        pub(crate) enum Command {
            $($($name($module::$name),)+)+
        }

        /// The headings of the main help text, each with the names of its commands.
        pub(crate) const GROUPS: &[(&str, &[&str])] = &[$(($group, &[$(stringify!($module)),+])),+];

        impl Command {
            pub(crate) async fn run(self, context: &mut Context) -> Result<(), Failure> {
                match self {
                    $($(Self::$name(command) => command.run(context).await,)+)+
                }
            }
        }
    };
}

commands! {
    "Keys": get::Get, put::Put, edit::Edit, del::Del, cp::Cp, mv::Mv, ls::Ls, tree::Tree, find::Find, history::History, watch::Watch, wait::Wait, txn::Txn, ui::Ui;
    "Coordination": lock::Lock, locks::Locks, elect::Elect, queue::Queue, temp::Temp, group::Group, lease::Lease;
    "Copy and backup": snapshot::Snapshot, restore::Restore, export::Export, import::Import, backup::Backup, mirror::Mirror, diff::Diff;
    "Cluster and store": status::Status, cluster::Cluster, users::Users, compact::Compact, bench::Bench;
    "Help": demo::Demo, backends::Backends, version::Version, completions::Completions;
}

impl Command {
    /// Returns whether the command needs the store that `--store` or KVDB_URL names.
    pub(crate) const fn uses_store(&self) -> bool {
        !matches!(self, Self::Backends(_) | Self::Completions(_) | Self::Diff(_) | Self::Mirror(_) | Self::Version(_))
    }
}

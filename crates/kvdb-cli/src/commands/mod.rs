//! The commands, one file each.
//!
//! To add `kvdb NAME`:
//! 1. Write `commands/NAME.rs`: a struct with `#[derive(clap::Args)]`, whose doc comments are the help text, and
//!    [`Run`] for it. `get.rs` is a short example.
//! 2. Add it here twice: as a module, and to its group in `commands!`. The parser, the help and the dispatch are made
//!    from that list.
//! 3. Test it in `tests/cli/` (and add the file to its `main.rs`), and add a row to `docs/command_line.md`.

use clap::Subcommand;

use crate::failure::Failure;
use crate::slashes::Subject;
use crate::store::{Context, MissingFile};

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

/// A command with its arguments.
pub(crate) trait Run {
    /// Whether the command keeps running indefinitely while the store is unreachable.
    const OUTLASTS_OUTAGES: bool = false;

    /// Whether the command exists to notify other processes, so that it reports the creation of the default file.
    const COORDINATES: bool = false;

    /// Whether the command works on the store that `--store` or KVDB_URL names.
    const USES_STORE: bool = true;

    /// Whether the command only reads the current state and exits, so that it also works on a copy of a file store.
    const READS_ONCE: bool = false;

    /// What to do if the store is a file that does not exist.
    fn missing_file(&self) -> MissingFile {
        MissingFile::Refuse
    }

    /// The name to check for stray slashes.
    fn subject(&self) -> Option<Subject> {
        None
    }

    async fn run(self, context: Context) -> Result<(), Failure>;
}

macro_rules! commands {
    ($($group:literal: $($module:ident::$name:ident),+;)+) => {
        #[derive(Debug, Subcommand)]
        pub(crate) enum Command {
            $($($name($module::$name),)+)+
        }

        /// The headings of the main help text, each with the names of its commands.
        pub(crate) const GROUPS: &[(&str, &[&str])] = &[$(($group, &[$(stringify!($module)),+])),+];

        impl Command {
            pub(crate) const fn outlasts_outages(&self) -> bool {
                match self {
                    $($(Self::$name(_) => $module::$name::OUTLASTS_OUTAGES,)+)+
                }
            }

            pub(crate) const fn coordinates(&self) -> bool {
                match self {
                    $($(Self::$name(_) => $module::$name::COORDINATES,)+)+
                }
            }

            pub(crate) const fn uses_store(&self) -> bool {
                match self {
                    $($(Self::$name(_) => $module::$name::USES_STORE,)+)+
                }
            }

            pub(crate) const fn reads_once(&self) -> bool {
                match self {
                    $($(Self::$name(_) => $module::$name::READS_ONCE,)+)+
                }
            }

            pub(crate) fn missing_file(&self) -> MissingFile {
                match self {
                    $($(Self::$name(command) => command.missing_file(),)+)+
                }
            }

            pub(crate) fn subject(&self) -> Option<Subject> {
                match self {
                    $($(Self::$name(command) => command.subject(),)+)+
                }
            }

            pub(crate) async fn run(self, context: Context) -> Result<(), Failure> {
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

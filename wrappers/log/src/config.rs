use std::path::PathBuf;

use serde::Deserialize;

/// Options for the `log` wrapper.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct LogConfig {
    /// The file to append JSON lines to. On Unix, only its owner can read it (mode 0600). Use `/dev/stderr` to write to
    /// the process's standard error. portworx/kvdb calls this option `LogPathOption`.
    ///
    /// If the file is renamed or removed, for example by logrotate, the wrapper reopens the path. It checks for this
    /// before writing a line, at most once per second.
    pub log_path: Option<PathBuf>,
}

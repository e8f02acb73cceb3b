use std::path::PathBuf;

use serde::Deserialize;

/// The options of the log wrapper.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct LogConfig {
    /// A file to which lines are appended as JSON. Only its owner can read it (mode 0600). `/dev/stderr` means the stderr of
    /// this process. In portworx/kvdb the option is `LogPathOption`.
    ///
    /// If the file is renamed or removed, as by logrotate, the wrapper reopens the path within a second.
    pub log_path: Option<PathBuf>,
}

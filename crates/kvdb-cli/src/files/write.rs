//! Writes a snapshot as one file or as a directory with one file per key.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;
use kvdb::prelude::*;

use super::exclude::looks_internal;
use super::name::path_of;
use super::parents;
use super::spelling::Spelling;
use super::staging::{Staging, cannot_write};
use crate::failure::Failure;
use crate::formats::{Export, Writer};
use crate::key;
use crate::output::{self, Output, note};

/// The longest path, including the NUL at its end.
const MAX_PATH: usize = if cfg!(target_os = "linux") { 4096 } else { 1024 };

/// Writes a snapshot to a file, with gzip if its name ends in `.gz`. Returns the number of keys and the size of the file.
///
/// # Errors
/// Fails without reading the snapshot if the file exists and may not be replaced.
pub(crate) async fn write_file(
    source: &mut Export<'_>,
    path: &Path,
    writer: Writer,
    mut staging: Staging,
) -> Result<(u64, u64), Failure> {
    staging.check(path)?;
    let file = staging.create(path)?;
    let failed = |error| cannot_write(path, error);
    let keys = if path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("gz")) {
        let mut packed = GzEncoder::new(&file, Compression::default());
        let keys = writer.write(source, &mut packed, &failed).await?;
        packed.finish().map_err(failed)?;
        keys
    } else {
        writer.write(source, &file, &failed).await?
    };
    let bytes = file.metadata().map_err(failed)?.len();
    staging.publish(|_| Ok(()))?;
    Ok((keys, bytes))
}

/// Writes a snapshot to stdout.
pub(crate) async fn write_stdout(source: &mut Export<'_>, writer: Writer, out: Output) -> Result<(), Failure> {
    if !io::stdout().is_terminal() {
        return writer.write(source, io::stdout(), &output::cannot_write).await.map(drop);
    }
    // Buffer the output, so that all of it is checked before any reaches the terminal.
    let mut content = Vec::new();
    writer.write(source, &mut content, &output::cannot_write).await?;
    source.progress.finish_and_clear();
    out.value(&content)
}

/// Writes every key of a snapshot as a file below `root`, either all or none. Returns the number of keys and bytes.
///
/// # Errors
/// Fails without writing anything if a file exists and may not be replaced, a key is too long for a path, or the file
/// system treats two names as the same.
pub(crate) async fn write_tree(
    source: &mut Export<'_>,
    root: &Path,
    mut staging: Staging,
) -> Result<(u64, u64), Failure> {
    let mut names = Vec::new();
    let collect = |pairs: Vec<KvPair>, _| {
        names.extend(pairs.into_iter().map(|pair| pair.key));
        Ok(())
    };
    source.rehearsal().each_page(collect).await?;
    let directories: BTreeSet<&str> = names.iter().flat_map(|name| parents(name)).collect();
    let path = |key: &str| path_of(key, directories.contains(key));

    let mut spelling = Spelling::default();
    let mut parents: BTreeSet<PathBuf> = BTreeSet::new();
    for name in &names {
        let file = root.join(path(name));
        if file.as_os_str().len() >= MAX_PATH {
            let message = format!("the key {} is too long for a file; export to a JSON file instead", key::short(name));
            return Err(Failure::Refused { kind: "BadNames", message });
        }
        spelling.check(&file)?;
        staging.check(&file)?;
        parents.extend(file.parent().map(Path::to_owned));
    }
    if !root.is_dir() {
        staging.directory(root)?;
    }
    // Checking a directory again after creating it would read its whole parent.
    let mut checked = BTreeSet::from([root]);
    for directory in &parents {
        directory.ancestors().take_while(|above| checked.insert(above)).try_for_each(|above| spelling.check(above))?;
        staging.directory(directory)?;
    }

    let (mut keys, mut bytes) = (0, 0);
    let write = |pairs: Vec<KvPair>, _| {
        for pair in pairs {
            staging.file(&root.join(path(&pair.key)), &pair.value)?;
            keys += 1;
            bytes += pair.value.len() as u64;
        }
        Ok(())
    };
    source.each_page(write).await?;
    staging.publish(|path| spelling.check(path))?;
    if let Some(name) = names.iter().find(|name| looks_internal(name)) {
        note(&format!("to read keys such as `{}` back, `kvdb import` needs --all", key::short(name)));
    }
    Ok((keys, bytes))
}

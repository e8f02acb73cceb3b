//! Reads the fixtures, and compares stores with their listings.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::{Value, json};
use tempfile::TempDir;

/// Key, value in base64, created, modified, version, and whether the key has a lease.
pub(crate) type Row = (String, String, u64, u64, u64, bool);

pub(crate) fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/released").join(name)
}

pub(crate) fn names(kind: &str) -> Vec<String> {
    let entries = |directory: PathBuf| directory.read_dir().unwrap().map(|entry| entry.unwrap().path());
    let files = entries(path("")).filter(|entry| entry.is_dir()).flat_map(entries);
    let mut names: Vec<String> = files
        .filter_map(|file| Some(file.strip_prefix(path("")).ok()?.to_str()?.strip_suffix(".expected")?.to_owned()))
        .filter(|name| name.ends_with(kind))
        .collect();
    assert!(!names.is_empty(), "no fixture ends with {kind}");
    names.sort();
    names
}

pub(crate) fn bytes(name: &str) -> Vec<u8> {
    stdout(Command::new("gzip").arg("-dc").arg(path(&format!("{name}.gz"))).output().unwrap())
}

pub(crate) fn expected(name: &str) -> Vec<Row> {
    let listing = fs::read_to_string(path(&format!("{name}.expected"))).unwrap();
    listing.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Returns the output of a process that must succeed.
pub(crate) fn stdout(output: Output) -> Vec<u8> {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

/// A store, and a directory in which the command runs.
pub(crate) struct Store {
    pub(crate) directory: TempDir,
    pub(crate) uri: String,
}

impl Store {
    /// A file store with this content; a new one for no bytes.
    pub(crate) fn in_file(content: &[u8]) -> Self {
        let mut store = Self::at(String::new());
        fs::write(store.file(), content).unwrap();
        store.uri = format!("redb:{}", store.file().display());
        store
    }

    pub(crate) fn at(uri: String) -> Self {
        Self { directory: tempfile::tempdir().unwrap(), uri }
    }

    pub(crate) fn file(&self) -> PathBuf {
        self.directory.path().join("store.redb")
    }

    pub(crate) fn try_run(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.env_clear().env("KVDB_TEST_COMMAND", "1").current_dir(&self.directory);
        command.args(["--store", &self.uri]).args(arguments).output().unwrap()
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Vec<u8> {
        stdout(self.try_run(arguments))
    }

    pub(crate) fn rows(&self) -> Vec<Row> {
        let dump: Value = serde_json::from_slice(&self.run(&["snapshot"])).unwrap();
        let row = |pair: &Value| {
            let (created, modified) = (&pair["created_revision"], &pair["modified_revision"]);
            json!([pair["key"], pair["value"], created, modified, pair["version"], pair["lease"].is_string()])
        };
        dump["pairs"].as_array().unwrap().iter().map(|pair| serde_json::from_value(row(pair)).unwrap()).collect()
    }

    /// Checks that the store has the keys of a fixture, and keeps them after a write with a newer revision.
    pub(crate) fn assert_whole(&self, name: &str) {
        let expected = expected(name);
        assert_eq!(self.rows(), expected);
        self.run(&["put", "upgraded", "yes"]);
        let (new, old): (Vec<_>, Vec<_>) = self.rows().into_iter().partition(|row| row.0 == "upgraded");
        assert_eq!(old, expected);
        assert!(old.iter().all(|row| row.3 < new[0].3), "the revision went back: {new:?}");
    }
}

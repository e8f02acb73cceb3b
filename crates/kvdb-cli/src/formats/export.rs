//! Writes a snapshot in one of the formats.

use std::io::{self, BufWriter, Write};

use indicatif::ProgressBar;
use kvdb::prelude::*;
use kvdb::recipes::{DumpWriter, LeasedKeys, read_expiries};
use kvdb::{ListOptions, Revision};

use super::{Format, Unfit, consul, env, etcdctl, json, ls, properties, toml, tree, yaml};
use crate::failure::Failure;
use crate::files::{Leased, cannot_expire};
use crate::key;
use crate::output::note;

/// How `export` writes a file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Writer {
    pub(crate) format: Format,
    /// The value of `--lists`.
    pub(crate) lists: bool,
}

impl Writer {
    /// Writes all pairs of a snapshot, and returns their number. A dump is written page by page. `failed` describes an
    /// error of the writer.
    ///
    /// # Errors
    /// Fails without writing anything at the first pair that the format cannot represent.
    pub(crate) async fn write(
        self,
        source: &mut Export<'_>,
        to: impl Write,
        failed: &impl Fn(io::Error) -> Failure,
    ) -> Result<u64, Failure> {
        let snapshot = source.snapshot;
        let mut to = BufWriter::with_capacity(BUFFER_BYTES, to);
        let unfit = |Unfit { key, why }| {
            let message = format!(
                "the format {} cannot hold the key `{key}`: {why}; nothing was written. Choose other keys with --prefix, \
                 or use --format kvdb",
                self.format.name()
            );
            Failure::Refused { kind: "BadNames", message }
        };
        let keys = if self.format == Format::Kvdb {
            let mut dump = DumpWriter::of(snapshot, &mut to, snapshot.revision()).map_err(failed)?;
            let write = |pairs: Vec<KvPair>, _| pairs.into_iter().try_for_each(|pair| dump.write(pair)).map_err(failed);
            let keys = source.each_page(write).await?;
            dump.finish().map_err(failed)?;
            keys
        } else if self.format.is_document() {
            let mut pairs = Vec::new();
            let collect = |page, _| {
                pairs.extend::<Vec<KvPair>>(page);
                Ok(())
            };
            source.each_page(collect).await?;
            let (text, notes) = self.document(&mut pairs).map_err(unfit)?;
            to.write_all(text.as_bytes()).map_err(failed)?;
            notes.iter().for_each(|text| note(text));
            pairs.len()
        } else {
            if self.format != Format::Ls {
                // Output to stdout cannot be undone, so check all keys first.
                let is_consul = self.format == Format::Consul;
                let check =
                    |pairs: Vec<KvPair>, before| if is_consul { self.body(&pairs, before).map(drop) } else { Ok(()) };
                source.rehearsal().each_page(|pairs, before| check(pairs, before).map_err(unfit)).await?;
            }
            let mut write = |text: String| to.write_all(text.as_bytes()).map_err(failed);
            write(self.head(snapshot.revision()))?;
            let keys = source.each_page(|pairs, before| write(self.body(&pairs, before).map_err(unfit)?)).await?;
            write(self.tail(keys))?;
            keys
        };
        to.flush().map_err(failed)?;
        Ok(keys as u64)
    }

    /// Returns the text of a settings file, and notes for the user. Omitted pairs are removed from `pairs`.
    pub(super) fn document(self, pairs: &mut Vec<KvPair>) -> Result<(String, Vec<String>), Unfit> {
        let is_folder = |pair: &mut KvPair| pair.key.ends_with('/') && pair.value.is_empty();
        let folders: Vec<String> = pairs.extract_if(.., is_folder).map(|pair| pair.key).collect();
        let mut notes = Vec::from_iter(
            key::examples(&folders).map(|keys| format!("empty keys that only mark a folder are left out: {keys}")),
        );
        let mut nested = || tree::nest(pairs, self.lists, &mut notes);
        let text = match self.format {
            Format::Json => json::write(&nested()?)?,
            Format::Yaml => yaml::write(&nested()?),
            Format::Toml => toml::write(&nested()?)?,
            Format::Properties => properties::write(pairs)?,
            _ => env::write(pairs)?,
        };
        Ok((text, notes))
    }

    /// The text before the first pair of a dump.
    pub(super) fn head(self, revision: Revision) -> String {
        match self.format {
            Format::Consul => consul::HEAD.to_owned(),
            Format::Etcdctl => etcdctl::head(revision),
            _ => String::new(),
        }
    }

    /// Formats `pairs` for a dump. `before` is the number of pairs that were already written.
    pub(super) fn body(self, pairs: &[KvPair], before: usize) -> Result<String, Unfit> {
        match self.format {
            Format::Consul => consul::write(pairs, before),
            Format::Etcdctl => etcdctl::write(pairs, before),
            // The library writes kvdb's dump, so only `ls` gets here.
            _ => Ok(ls::write(pairs)),
        }
    }

    /// The text after the last pair of a dump.
    pub(super) fn tail(self, keys: usize) -> String {
        match self.format {
            Format::Consul => consul::TAIL.to_owned(),
            Format::Etcdctl => etcdctl::tail(keys),
            _ => String::new(),
        }
    }
}

const BUFFER_BYTES: usize = 64 << 10;

/// The keys that an export writes.
#[derive(Debug)]
pub(crate) struct Export<'a> {
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) leased: Leased,
    /// Whether the destination can record when a key expires.
    pub(crate) records_expiry: bool,
    /// Whether the destination is a list of keys, rather than settings or a directory.
    pub(crate) is_dump: bool,
    pub(crate) progress: ProgressBar,
}

impl Export<'_> {
    /// Returns a copy for a pass that only checks the keys.
    pub(crate) fn rehearsal(&self) -> Self {
        Self { leased: self.leased.clone(), progress: ProgressBar::hidden(), ..*self }
    }

    /// Calls `each` with every page's pairs and the number of pairs before that page. Returns the total number of pairs.
    ///
    /// # Errors
    /// Fails at the first leased key if the destination cannot record its expiry.
    pub(crate) async fn each_page(
        &mut self,
        mut each: impl FnMut(Vec<KvPair>, usize) -> Result<(), Failure>,
    ) -> Result<usize, Failure> {
        let mut options = ListOptions::default();
        options.for_backup = self.is_dump;
        let mut pages = self.snapshot.list_opts(Target::Tree(""), options).await?;
        let mut keys = 0;
        while let Some(mut page) = pages.next().await.transpose()? {
            if self.records_expiry && self.leased.choice == LeasedKeys::Expire {
                read_expiries(self.snapshot, &mut page.pairs).await?;
            } else {
                self.leased.apply(&mut page.pairs);
            }
            if let Some(pair) = page.pairs.iter().find(|pair| pair.is_leased() && !self.records_expiry) {
                return Err(cannot_expire(&pair.key, "only the formats `kvdb` and `ls` record that"));
            }
            let count = page.pairs.len();
            each(page.pairs, keys)?;
            keys += count;
            self.progress.inc(count as u64);
            // Yield between pages, so that signals are handled.
            tokio::task::yield_now().await;
        }
        Ok(keys)
    }
}

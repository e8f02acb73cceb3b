//! Detects a stale journal: one whose file was later written by a program that ignores journals.
//!
//! If a killed process leaves a journal behind, such a program treats it as free pages and leaves its header intact. It then
//! commits to the file, and may overwrite or truncate the journal. Replaying the journal would undo those commits.
//!
//! We detect this from redb's header, which records the database's length and its last two commits:
//! <https://docs.rs/crate/redb/4.4.0/source/src/tree_store/page_store/header.rs>.

use std::io;

use crate::error::CORRUPT;

/// The offset of the header's flags, and their bits.
const FLAGS: usize = 9;
const SECOND_IS_CURRENT: u8 = 1;
const RECOVERY_REQUIRED: u8 = 2;
const TWO_PHASE_COMMIT: u8 = 4;

/// The offset of the header's two commits.
const COMMITS: usize = 64;

/// redb's header at the start of the file.
#[derive(Clone, Copy)]
pub(crate) struct Header<'a>(pub(crate) &'a [u8]);

impl<'a> Header<'a> {
    /// The length of the database in bytes.
    pub(crate) fn length(self) -> Option<u64> {
        let field = |at: usize| Some(u128::from(u32::from_le_bytes(*self.0.get(at..)?.first_chunk()?)));
        let (page, head, data, regions, rest) = (field(12)?, field(16)?, field(20)?, field(24)?, field(28)?);
        let last_region = if rest > 0 { head + rest } else { 0 };
        u64::try_from(page * (1 + regions * (head + data) + last_region)).ok()
    }

    /// Whether the file was closed, or its last commit had two phases. Only a program that ignores the journal writes keys
    /// in such commits.
    fn is_settled(self) -> bool {
        self.0.get(FLAGS).is_some_and(|flags| flags & RECOVERY_REQUIRED == 0 || flags & TWO_PHASE_COMMIT != 0)
    }

    /// Whether the file was closed after a two-phase commit, so that redb accepts no other commit than the current one.
    pub(crate) fn is_closed(self) -> bool {
        self.0.get(FLAGS).is_some_and(|flags| flags & (RECOVERY_REQUIRED | TWO_PHASE_COMMIT) == TWO_PHASE_COMMIT)
    }

    fn commits(self) -> impl Iterator<Item = &'a [u8]> {
        self.0.get(COMMITS..320).unwrap_or_default().chunks(128)
    }

    fn last_transaction(self) -> Option<u64> {
        self.commits().filter_map(transaction).max()
    }

    fn current_commit(self) -> Option<&'a [u8]> {
        self.commits().nth(usize::from(self.0.get(FLAGS)? & SECOND_IS_CURRENT))
    }

    pub(crate) fn current_transaction(self) -> Option<u64> {
        transaction(self.current_commit()?)
    }

    /// Returns a header that makes redb verify the current commit, and that has no other commit to fall back to.
    pub(crate) fn without_fallback(self) -> Option<Vec<u8>> {
        let commit = self.current_commit()?;
        let mut header = [self.0.get(..COMMITS)?, commit, commit].concat();
        *header.get_mut(FLAGS)? = RECOVERY_REQUIRED;
        Some(header)
    }

    /// Checks that redb itself resized the file to `length`. Called when that length does not match the journal at `begin`.
    pub(crate) fn check_resized(self, begin: u64, length: u64) -> Result<(), Refusal> {
        // The lengths also match if the file was truncated exactly at the journal, so that case needs `is_settled` too.
        let is_resized = self.length() == Some(length) && (length != begin || self.is_settled());
        if is_resized { Ok(()) } else { Err(Refusal::WrongLength) }
    }

    /// Returns whether the file has commits that bypassed the journal. `recorded` holds the redb headers in the journal's
    /// records.
    ///
    /// A process that uses the journal is at most one commit ahead of or behind its records, so one of the header's two
    /// commits appears in them. A program that ignores the journal replaces both commits when it opens the file: one
    /// repairs the database, and the other increments the open count.
    pub(crate) fn has_overtaken(self, recorded: &[Vec<u8>]) -> Result<bool, Refusal> {
        let recorded = || recorded.iter().map(|header| Header(header));
        if recorded().flat_map(Header::commits).any(|known| self.commits().any(|commit| commit == known)) {
            return Ok(false);
        }
        let is_newer = self.last_transaction() > recorded().filter_map(Header::last_transaction).max();
        if is_newer { Ok(true) } else { Err(Refusal::Diverged) }
    }
}

fn transaction(commit: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(*commit.get(104..)?.first_chunk()?))
}

/// Why a file cannot be opened either with or without its journal. The file is left unchanged.
#[derive(Clone, Copy, Debug, derive_more::Display)]
pub(crate) enum Refusal {
    #[display("the file does not end where its journal or its database ends")]
    WrongLength,
    #[display("the journal and the database have different commits")]
    Diverged,
    #[display("a record in the journal is corrupt")]
    DamagedRecord,
    #[display("the database has no intact commit")]
    DamagedPages,
    #[display("the write at revision {revision} is corrupt")]
    LostWrite { revision: u64 },
}

impl Refusal {
    pub(crate) fn advice(self) -> &'static str {
        match self {
            Self::WrongLength => {
                "the file may lack its newest writes: keep it; if it is a copy, copy it again; if an older release had \
                 it open last, export the keys with that release; otherwise restore a backup"
            }
            Self::Diverged => {
                "an older release opened the file after a power cut and missed its newest writes: keep it; export the \
                 remaining keys with that release, or restore a backup"
            }
            Self::DamagedRecord | Self::LostWrite { .. } => {
                "the newest writes in the file are corrupt: keep it, and restore a backup"
            }
            Self::DamagedPages => CORRUPT,
        }
    }
}

impl std::error::Error for Refusal {}

impl From<Refusal> for io::Error {
    fn from(refusal: Refusal) -> Self {
        Self::new(io::ErrorKind::InvalidData, refusal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The header is not part of redb's API. If this fails after an update of redb, adapt this module and `journal.rs`.
    #[test]
    fn redb_writes_the_header_that_we_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let database = redb::Database::create(file.path()).unwrap();
        let commit = |has_two_phases| {
            let mut write = database.begin_write().unwrap();
            write.set_two_phase_commit(has_two_phases);
            write.open_table(redb::TableDefinition::<u8, u8>::new("rows")).unwrap().insert(1, 1).unwrap();
            write.commit().unwrap();
            std::fs::read(file.path()).unwrap()
        };
        let settled = commit(true);
        let open = commit(false);
        assert!(Header(&settled).is_settled() && !Header(&open).is_settled());
        assert!(Header(&open).last_transaction() > Header(&settled).last_transaction());
        assert!(Header(&open).last_transaction() < Some(100));
        for header in [Header(&settled), Header(&open)] {
            assert_eq!(header.current_transaction(), header.last_transaction());
        }
        assert!(!Header(&open).has_overtaken(std::slice::from_ref(&settled)).unwrap());
        assert!(Header(&commit(false)).has_overtaken(&[settled]).unwrap());
        drop(database);

        let closed = std::fs::read(file.path()).unwrap();
        assert!(closed.starts_with(b"redb") && Header(&closed).is_settled());
        assert!(Header(&closed).is_closed() && !Header(&open).is_closed());
        assert_eq!(Header(&closed).length(), Some(closed.len() as u64));
        assert!(Header(&closed).commits().all(|commit| commit[0] == 3), "the version of the file format");
        assert!(closed[320..4096].iter().all(|byte| *byte == 0), "the journal's header needs the rest of the page");
    }
}

//! Preconditions: how one is sent to the store, and whether it holds for an entry.

use bytes::Bytes;

use crate::{Entry, Error, ErrorKind, Guard, Key, Precondition, Result, Revision};

/// How a precondition is sent to the store.
#[derive(Clone, Debug)]
pub(crate) enum Plan {
    /// No condition on the key.
    Free,
    /// The key must be absent.
    Absent,
    /// The key must be present.
    Present,
    /// The key must have this modification revision, which a single guard can check.
    Unchanged(Revision),
    /// No single guard can check the condition. Read the key, check it, and guard the commit with the revision that was
    /// read.
    Examine,
}

impl Plan {
    /// The plan for a precondition.
    ///
    /// # Errors
    /// `InvalidArgument` for conditions that contradict each other.
    pub(crate) fn of(when: &mut Precondition) -> Result<Self> {
        if when.modified == Some(Revision::ZERO) {
            when.modified = None;
            if when.exists.replace(false) == Some(true) {
                return Err(contradiction());
            }
        }
        let needs_presence = when.modified.is_some() || when.created.is_some() || when.value.is_some();
        match when.exists {
            Some(false) if needs_presence => return Err(contradiction()),
            Some(false) => return Ok(Self::Absent),
            Some(true) if !needs_presence => return Ok(Self::Present),
            _ => {}
        }
        Ok(match (when.modified, &when.created, &when.value) {
            (None, None, None) => Self::Free,
            (Some(modified), None, None) => Self::Unchanged(modified),
            _ => Self::Examine,
        })
    }

    /// Returns the key's guard. [`Plan::Free`] needs none, and [`Plan::Examine`] has none until the key has been read.
    pub(crate) fn guard(&self, key: &Key) -> Option<Guard> {
        match self {
            Self::Free | Self::Examine => None,
            Self::Absent => Some(Guard::Absent(key.clone())),
            Self::Present => Some(Guard::Present(key.clone())),
            Self::Unchanged(revision) => Some(Guard::Unchanged(key.clone(), *revision)),
        }
    }
}

fn contradiction() -> Error {
    Error::invalid("the conditions require the key to be both absent and present")
}

/// Checks the conditions against the present entry; the error names the one that does not hold.
pub(crate) fn check(when: &Precondition, entry: Option<&Entry>) -> Result<()> {
    if when.is_none() {
        return Ok(());
    }
    let Some(entry) = entry else {
        return match when.exists {
            Some(false) => Ok(()),
            Some(true) => Err(Error::new(
                ErrorKind::NotFound,
                "nothing is there to update; create it, or check the key and the domain",
            )),
            None => Err(not_found()),
        };
    };
    if when.exists == Some(false) {
        return Err(Error::new(
            ErrorKind::AlreadyExists,
            format!("it is there since revision {}; use put or update", entry.created),
        ));
    }
    for (which, wanted, found) in
        [("modified", when.modified, entry.modified), ("created", when.created, entry.created)]
    {
        if let Some(wanted) = wanted.filter(|wanted| *wanted != found) {
            return Err(Error::new(
                ErrorKind::Modified,
                format!("its {which} revision is {found}, not {wanted}; read it again"),
            ));
        }
    }
    match &when.value {
        Some(value) if *value != entry.value => Err(mismatch(value, &entry.value)),
        _ => Ok(()),
    }
}

pub(crate) fn not_found() -> Error {
    Error::new(ErrorKind::NotFound, "nothing is stored under it; check the key and the domain")
}

/// Reports only the sizes, because errors must never contain values.
fn mismatch(wanted: &Bytes, found: &Bytes) -> Error {
    Error::new(
        ErrorKind::ValueMismatch,
        format!("the stored value ({} bytes) is not the expected one ({} bytes)", found.len(), wanted.len()),
    )
}

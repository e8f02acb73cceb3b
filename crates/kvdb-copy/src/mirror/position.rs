//! The position: how much of the source is in the target. It is stored in the target.

use kvdb_core::backend::details;
use kvdb_core::for_recipes::{Compat, stable_hash};
use kvdb_core::{Bytes, Event, Info, KvPair, Result, Revision};
use serde::{Deserialize, Serialize};

use super::revisions::Revisions;

/// The newest format that this version reads, and the one that it writes.
const FORM: u32 = 1;

/// How much of the source is in the target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) form: u32,
    /// The identity of the source.
    pub(super) source: String,
    /// During a copy, the revision that is copied. Later, the revision up to which all changes are in the target.
    pub(super) revision: Revision,
    /// The last copied key. `None` after the copy is complete.
    pub(super) copied: Option<String>,
    /// What the mirror copies. A stored position may lack this field and the following ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) selection: Option<Selection>,
    /// In a position without `own`, the target's revision up to which its keys are copies. `None` stands for the revision
    /// at which the position was written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) committed: Option<Revision>,
    /// The target's `trim_slashes` option.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) trim_slashes: Option<bool>,
    /// A description of the proof that the source has lost data since `revision`. It is saved because the evidence
    /// disappears once the source's revisions catch up. A comparison from the first key clears it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) loss: Option<String>,
    /// An old key of the source that had no copy, for a reason that neither store could tell. It is saved because the key
    /// may change. A comparison from the first key clears it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) unexplained: Option<String>,
    /// The target's revisions at which its copies were written, apart from the revision of this position.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) own: Option<Revisions>,
    /// The target's revision up to which no other writer is known to have changed a copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) intact: Option<Revision>,
    /// A copy that is written after this position, because the two don't fit in one commit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) announced: Option<Announced>,
    /// The source's newest change up to `revision`. During a copy, it is the newest among the keys up to `copied`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) newest: Option<Witness>,
    /// Whether a comparison that may delete is under way. Until it ends, `own` includes other writers' keys.
    #[serde(rename = "unsurveyed", default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_unassessed: bool,
    /// Set if leased keys may have no copy, or one that expires. `false` means that the source had no such keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) omits_leased: Option<bool>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Announced {
    pub(super) key: String,
    /// The value's [`fingerprint`].
    pub(super) value: u32,
}

/// A change in the source, by which the mirror recognizes that source's history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Witness {
    pub(super) key: String,
    pub(super) revision: Revision,
    /// The value's [`fingerprint`], or `None` for a deletion.
    pub(super) value: Option<u32>,
}

impl Witness {
    pub(super) fn of_put(pair: &KvPair) -> Self {
        Self { key: pair.key.clone(), revision: pair.modified_index, value: Some(fingerprint(&pair.value)) }
    }

    pub(super) fn of(event: &Event) -> Option<Self> {
        match event {
            Event::Put(pair) => Some(Self::of_put(pair)),
            _ => event.pair().map(|pair| Self { key: pair.key.clone(), revision: pair.modified_index, value: None }),
        }
    }
}

/// Returns a hash that is the same in every release, and that any JSON parser reads exactly.
pub(super) fn fingerprint(value: &[u8]) -> u32 {
    u32::try_from(stable_hash(value) % (1 << 32)).unwrap_or_default()
}

/// Everything that selects the keys of a source, apart from its identity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Selection {
    /// The backend's options that select keys, such as a database.
    keyspace: String,
    compat: String,
    /// The mirrored directory. It is needed because, with `trim_slashes`, the positions for `/a` and `a` share a key.
    directory: String,
}

impl Selection {
    pub(super) fn new(info: &Info, directory: String) -> Self {
        let compat = match info.compat {
            Compat::None => "none",
            Compat::Portworx => "portworx",
        };
        Self {
            keyspace: info.detail(details::KEYSPACE).unwrap_or_default().to_owned(),
            compat: compat.to_owned(),
            directory,
        }
    }
}

impl Position {
    /// Returns the position before the first key of a copy.
    pub(super) fn begin(source: &str, selection: Selection, revision: Revision) -> Self {
        Self {
            form: FORM,
            source: source.to_owned(),
            revision,
            copied: Some(String::new()),
            selection: Some(selection),
            ..Self::default()
        }
    }

    /// Parses a stored position. Returns `None` if it has a different source or format, in which case all keys must be
    /// compared.
    pub(super) fn read(kept: &[u8], source: &str) -> Option<Self> {
        let position: Self = serde_json::from_slice(kept).ok()?;
        (position.form == FORM && position.source == source).then_some(position)
    }

    /// Returns whether the leased keys are known to have been copied too. A position without `own` doesn't tell.
    pub(super) fn has_every_key(&self) -> bool {
        self.own.is_some() && self.omits_leased != Some(true)
    }

    /// Returns the revision of the newest change that was copied. If the position doesn't record it, the position's own
    /// revision stands in.
    pub(super) fn last_change(&self) -> Option<Revision> {
        self.newest.as_ref().map(|newest| newest.revision).or(self.own.is_none().then_some(self.revision))
    }

    pub(super) fn is_from_older_release(&self) -> bool {
        self.selection.is_none() || self.trim_slashes.is_none()
    }

    pub(super) fn write(&self) -> Result<Bytes> {
        kvdb_core::for_recipes::to_json(self)
    }
}

/// Returns a source's identity, based on its store id or, failing that, its endpoints. Returns `None` if it has
/// neither, in which case no stored position can be trusted.
pub(super) fn identity(info: &Info) -> Option<String> {
    let place = match (info.detail(details::STORE), info.detail(details::ENDPOINTS)) {
        (Some(store), _) => store.to_owned(),
        (None, Some(endpoints)) => {
            let mut endpoints: Vec<&str> = endpoints.split(',').collect();
            endpoints.sort_unstable();
            endpoints.join(",")
        }
        (None, None) => return None,
    };
    Some(format!("{} {place} {}", info.backend, info.domain))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(details: &[(&'static str, &str)]) -> Info {
        Info::new("b", "d".to_owned(), details.iter().map(|(name, fact)| (*name, (*fact).to_owned())).collect())
    }

    #[test]
    fn a_position_belongs_to_one_source() {
        let position = Position::begin("one", Selection::new(&info(&[]), String::new()), Revision::new(7));
        let kept = position.write().unwrap();
        assert_eq!(Position::read(&kept, "one"), Some(position));
        assert_eq!(Position::read(&kept, "other"), None);
        assert_eq!(Position::read(b"{\"form\":1}", "one"), None);
        let newer = String::from_utf8(kept.to_vec()).unwrap().replace("\"form\":1", "\"form\":2");
        assert_eq!(Position::read(newer.as_bytes(), "one"), None);
    }

    #[test]
    fn a_store_is_identified_by_its_id_or_by_its_endpoints_in_any_order() {
        assert_eq!(identity(&info(&[("path", "x"), ("store", "s"), ("epoch", "1")])).as_deref(), Some("b s d"));
        assert_eq!(identity(&info(&[("endpoints", "y,x")])), identity(&info(&[("endpoints", "x,y")])));
        assert_ne!(identity(&info(&[("endpoints", "x")])), identity(&info(&[("endpoints", "y")])));
        assert_eq!(identity(&info(&[])), None);
    }
}

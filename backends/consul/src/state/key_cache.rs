//! Caches the last known state of keys, so that a write can usually choose the right transaction form on its first attempt.

use std::collections::HashMap;
use std::sync::Arc;

use kvdb_core::{Entry, Key, LeaseId, Revision};
use parking_lot::Mutex;

/// The maximum number of keys per generation. When the young generation is full, it replaces the old one.
const KEYS: usize = 8192;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CachedKey {
    pub(crate) modified: Revision,
    /// The session that held it.
    pub(crate) holder: Option<Arc<str>>,
}

/// Holds up to 16,384 recently read or written keys. Any entry can be stale, so each write verifies the cached state in
/// its transaction.
#[derive(Debug, Default)]
pub(crate) struct KeyCache(Mutex<Generations>);

/// A key that was absent when it was last read has `None`.
#[derive(Debug, Default)]
struct Generations {
    young: HashMap<Key, Option<CachedKey>>,
    old: HashMap<Key, Option<CachedKey>>,
}

impl KeyCache {
    pub(crate) fn get(&self, key: &Key) -> Option<CachedKey> {
        let generations = self.0.lock();
        generations.young.get(key).or_else(|| generations.old.get(key))?.clone()
    }

    /// Returns whether the key was absent when it was last read.
    pub(crate) fn was_absent(&self, key: &Key) -> bool {
        let generations = self.0.lock();
        generations.young.get(key).or_else(|| generations.old.get(key)).is_some_and(Option::is_none)
    }

    pub(crate) fn note(&self, entry: &Entry) {
        let holder = match &entry.lease {
            Some(LeaseId::Text(session)) => Some(Arc::clone(session)),
            _ => None,
        };
        self.insert(&entry.key, Some(CachedKey { modified: entry.modified, holder }));
    }

    fn insert(&self, key: &Key, state: Option<CachedKey>) {
        let mut generations = self.0.lock();
        if generations.young.len() >= KEYS {
            generations.old = std::mem::take(&mut generations.young);
        }
        // The caller's buffer may be a part of a much larger one, so the key is copied.
        generations.young.insert(Key::copy_from(key.as_bytes()), state);
    }

    /// Records the result of reading `key`.
    pub(crate) fn note_read(&self, key: &Key, entry: Option<&Entry>) {
        match entry {
            Some(entry) => self.note(entry),
            None => self.insert(key, None),
        }
    }

    pub(crate) fn forget(&self, key: &Key) {
        let mut generations = self.0.lock();
        generations.young.remove(key);
        generations.old.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(key: usize, session: Option<&str>) -> Entry {
        Entry {
            key: Key::from(key.to_string()),
            value: "v".into(),
            created: Revision::new(1),
            modified: Revision::new(2),
            version: None,
            lease: session.map(|session| LeaseId::Text(session.into())),
            ttl: None,
        }
    }

    #[test]
    fn the_last_keys_are_remembered_and_no_more() {
        let seen = KeyCache::default();
        for key in 0..5 * KEYS {
            seen.note(&entry(key, None));
        }
        let newest = seen.get(&Key::from((5 * KEYS - 1).to_string()));
        assert_eq!(newest, Some(CachedKey { modified: Revision::new(2), holder: None }));
        assert_eq!(seen.get(&Key::from("0")), None);
        let generations = seen.0.lock();
        assert!(generations.young.len() + generations.old.len() <= 2 * KEYS);
    }

    #[test]
    fn a_forgotten_key_is_unknown_in_both_generations() {
        let seen = KeyCache::default();
        for key in 0..=KEYS {
            seen.note(&entry(key, Some("s")));
        }
        for key in [0, KEYS] {
            let key = Key::from(key.to_string());
            assert_eq!(seen.get(&key).and_then(|cached| cached.holder).as_deref(), Some("s"));
            seen.forget(&key);
            assert_eq!(seen.get(&key), None);
        }
    }
}

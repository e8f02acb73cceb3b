//! Keys with a lease or a TTL, whose copies must not outlive them.

use std::time::{Duration, SystemTime};

use clap::Args;
use kvdb::recipes::{LeasedKeys, Queue, read_expiries};
use kvdb::{Handle, KvPair};

use crate::failure::Failure;
use crate::key;
use crate::output::{count_keys, note};

/// The flags that choose what happens to such keys.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct LeasedFlags {
    /// Leave out keys that have a lease or a TTL, such as those of `temp` and `group join`
    #[arg(long)]
    skip_leased: bool,
    /// Copy keys that have a lease or a TTL as permanent keys
    #[arg(long, conflicts_with = "skip_leased")]
    make_permanent: bool,
}

impl LeasedFlags {
    pub(crate) const fn choice(self) -> LeasedKeys {
        match self {
            Self { skip_leased: true, .. } => LeasedKeys::Skip,
            Self { make_permanent: true, .. } => LeasedKeys::MakePermanent,
            Self { .. } => LeasedKeys::Expire,
        }
    }
}

/// When a key ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Expiry {
    #[default]
    Never,
    /// The key has a lease or a TTL, but its source doesn't tell how much of it is left.
    Unknown,
    At(SystemTime),
}

impl Expiry {
    pub(crate) fn of(pair: &KvPair) -> Self {
        pair.expires_at.map_or(Self::unknown_if(pair.is_leased()), Self::At)
    }

    pub(crate) const fn unknown_if(is_leased: bool) -> Self {
        if is_leased { Self::Unknown } else { Self::Never }
    }

    /// Reads a time in RFC 3339.
    pub(crate) fn parse(time: &str) -> Self {
        humantime::parse_rfc3339(time).map_or(Self::Unknown, Self::At)
    }
}

/// Applies the flags to the leased keys of an import or an export, and counts the keys that are left out.
#[derive(Clone, Debug)]
pub(crate) struct Leased {
    pub(crate) choice: LeasedKeys,
    skipped: u64,
    first_skipped: Option<String>,
}

impl Leased {
    pub(crate) const fn new(flags: LeasedFlags) -> Self {
        Self { choice: flags.choice(), skipped: 0, first_skipped: None }
    }

    /// Returns the expiry of a key's copy, or `None` if the key is left out.
    pub(crate) fn admit(&mut self, key: &str, expiry: Expiry) -> Option<Expiry> {
        match self.choice {
            _ if expiry == Expiry::Never => Some(expiry),
            // A claim means nothing without its worker, and a job without one runs again.
            _ if Queue::is_claim(key) => None,
            LeasedKeys::MakePermanent => Some(Expiry::Never),
            LeasedKeys::Skip => {
                self.skipped += 1;
                self.first_skipped.get_or_insert_with(|| key::short(key));
                None
            }
            _ => Some(expiry),
        }
    }

    /// Removes the pairs that are left out, and clears the leases of those that become permanent.
    pub(crate) fn apply(&mut self, pairs: &mut Vec<KvPair>) {
        pairs.retain_mut(|pair| {
            let expiry = self.admit(&pair.key, Expiry::of(pair));
            if expiry == Some(Expiry::Never) {
                pair.lease = None;
                pair.ttl = None;
            }
            expiry.is_some()
        });
    }

    /// Prints a note if any keys were skipped.
    pub(crate) fn report(&self) {
        if let Some(first) = &self.first_skipped {
            note(&format!("left out {} with a lease or a TTL, such as `{first}`", count_keys(self.skipped)));
        }
    }
}

/// The leased keys of the store that already have the value of an import.
#[derive(Debug)]
pub(crate) struct EqualLeased<Place> {
    pairs: Vec<KvPair>,
    /// For each pair, its place in the import and the expiry that it has there.
    places: Vec<Place>,
    expiries: Vec<Expiry>,
}

impl<Place> EqualLeased<Place> {
    pub(crate) const fn new() -> Self {
        Self { pairs: Vec::new(), places: Vec::new(), expiries: Vec::new() }
    }

    pub(crate) fn add(&mut self, place: impl FnOnce() -> Place, pair: &KvPair, expiry: Expiry) {
        if pair.is_leased() {
            self.pairs.push(pair.clone());
            self.places.push(place());
            self.expiries.push(expiry);
        }
    }

    /// Returns the places of the keys that must be written again, because they would expire earlier than the import says.
    /// Prints a note about those that the flags don't allow.
    pub(crate) async fn expiring_early(
        mut self,
        kv: &Handle,
        force: bool,
        leased: LeasedKeys,
    ) -> Result<Vec<Place>, Failure> {
        /// How much of a TTL an earlier import of the same file can have rounded off.
        const ROUNDING: Duration = Duration::from_secs(2);
        read_expiries(kv, &mut self.pairs).await?;
        let mut rewritten = Vec::new();
        let mut kept = Vec::new();
        for ((pair, place), expiry) in self.pairs.iter().zip(self.places).zip(self.expiries) {
            let may_rewrite = match expiry {
                Expiry::At(time) if pair.expires_at.is_some_and(|end| end + ROUNDING < time) => force,
                Expiry::Never => force && leased == LeasedKeys::MakePermanent,
                Expiry::At(_) | Expiry::Unknown => continue,
            };
            if may_rewrite { rewritten.push(place) } else { kept.push(&pair.key) }
        }
        if let Some(first) = kept.first() {
            note(&format!(
                "the store has {} with the same value but an earlier expiry, such as `{}`; --force renews such keys, and \
                 with --make-permanent it removes their leases",
                count_keys(kept.len() as u64),
                key::short(first)
            ));
        }
        Ok(rewritten)
    }
}

/// Returns the failure for a key whose copy would have to expire, but cannot.
pub(crate) fn cannot_expire(key: &str, reason: &str) -> Failure {
    let message = format!(
        "`{}` has a lease or a TTL, but its copy cannot expire, because {reason}; nothing was written. Add --skip-leased to \
         leave such keys out, or --make-permanent to keep them forever",
        key::short(key)
    );
    Failure::Refused { kind: "LeasedKeys", message }
}

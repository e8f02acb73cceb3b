//! Decides how a pass over the source begins. This module does no I/O.
//!
//! A comparison is not always the safe choice, because it deletes every copy whose key the source lacks.

use kvdb_core::{Error, ErrorKind};

use super::MirrorReason;
use super::assessment::{Expectation, MissingCopy};
use super::ownership::Copies;
use super::position::Position;

/// The advice for [`kvdb_core::Refusal::NeedsComparison`].
pub(super) const COMPARE_ADVICE: &str =
    "check with `preview()` which keys a comparison would delete, then run the mirror once with `compare()`";

#[derive(Debug, Default)]
pub(super) struct Facts<'a> {
    pub(super) stored: Stored<'a>,
    /// A description of the proof that the source has lost data since the position was saved.
    pub(super) loss: Option<String>,
    /// Why the user or the previous pass has asked for a comparison.
    pub(super) pending_comparison: Option<MirrorReason>,
    /// What the target's history shows of the copies.
    pub(super) copies: Copies,
    /// Whether the source's history proves that it is the store from which the position was copied.
    pub(super) is_source_confirmed: bool,
    /// Whether the run ends after one pass, and then reports success.
    pub(super) is_once: bool,
    pub(super) may_compare: bool,
    pub(super) may_delete: bool,
    pub(super) source_has_history: bool,
    pub(super) target_trims: bool,
    pub(super) is_target_empty: bool,
}

/// What the target holds under the position's key.
#[derive(Debug, Default)]
pub(super) enum Stored<'a> {
    #[default]
    Nothing,
    OtherSource,
    Position(&'a Position),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision<'a> {
    /// Follow the changes after the position.
    Resume(&'a Position),
    /// Read both stores, and resume if the target has every copy. Otherwise compare.
    Verify(&'a Position),
    /// Continue an interrupted copy.
    Continue(&'a Position),
    /// Compare from the first key.
    Compare(MirrorReason),
    /// Neither resume, nor delete or overwrite a key. The run fails unless a comparison would only create keys.
    Refuse(Refusal),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    Loss(String),
    TrimmingChanged,
}

impl Refusal {
    pub(super) const fn reason(&self) -> MirrorReason {
        match self {
            Self::Loss(_) => MirrorReason::Restored,
            Self::TrimmingChanged => MirrorReason::TrimmingChanged,
        }
    }

    /// Builds the error. `damage` describes the keys that a comparison would delete or overwrite.
    pub(super) fn error(&self, damage: &str) -> Error {
        match self {
            Self::Loss(proof) => {
                let reason = format!("{proof}, and {damage}. The target may be the only copy, so save it first");
                let advice = "then restore the source, or check the keys with `preview()` and run the mirror once with `delete()`";
                Error::new(ErrorKind::NotEmpty, reason).refused(kvdb_core::Refusal::SourceLostData, advice)
            }
            Self::TrimmingChanged => needs_comparison(format!("the target's `trim_slashes` has changed, and {damage}")),
        }
    }
}

pub(super) fn needs_comparison(reason: String) -> Error {
    Error::new(ErrorKind::NotEmpty, reason).refused(kvdb_core::Refusal::NeedsComparison, COMPARE_ADVICE)
}

pub(super) fn protected_keys(reason: impl Into<String>) -> Error {
    let advice = "allow this with `delete()`, or see the keys with `preview()`";
    Error::new(ErrorKind::NotEmpty, reason.into()).refused(kvdb_core::Refusal::ProtectedKeys, advice)
}

pub(super) fn decide<'a>(facts: &Facts<'a>) -> Decision<'a> {
    let compare = |reason| Decision::Compare(facts.pending_comparison.unwrap_or(reason));
    let position = match facts.stored {
        Stored::Nothing => return compare(MirrorReason::First),
        Stored::OtherSource => return compare(MirrorReason::OtherSource),
        Stored::Position(position) => position,
    };
    if let Some(loss) = facts.loss.clone() {
        if facts.may_delete { Decision::Compare(MirrorReason::Restored) } else { Decision::Refuse(Refusal::Loss(loss)) }
    } else if position.trim_slashes.is_some_and(|trimmed| trimmed != facts.target_trims) {
        let is_allowed = facts.may_compare || facts.may_delete;
        if is_allowed { compare(MirrorReason::TrimmingChanged) } else { Decision::Refuse(Refusal::TrimmingChanged) }
    } else if let Some(reason) = facts.pending_comparison {
        compare(reason)
    } else if !facts.source_has_history {
        compare(MirrorReason::NoHistory)
    } else if facts.is_target_empty {
        compare(MirrorReason::Emptied)
    } else if position.copied.is_some() && position.selection.is_none() && facts.target_trims {
        // Start over, because the writer of such a position may have deleted copies in the key range that it compared.
        compare(MirrorReason::Resumed)
    } else {
        match facts.copies {
            Copies::Changed => compare(MirrorReason::TargetChanged),
            // Only a run that is going to report success has to find out.
            Copies::Unknown if facts.is_once && position.copied.is_some() => compare(MirrorReason::TargetChanged),
            Copies::Unknown if facts.is_once => Decision::Verify(position),
            _ if position.copied.is_some() => Decision::Continue(position),
            _ => Decision::Resume(position),
        }
    }
}

/// Returns what a comparison may assume about the target.
pub(super) fn expectation(facts: &Facts<'_>) -> Expectation {
    let position = if let Stored::Position(position) = facts.stored { Some(position) } else { None };
    let complete = position.filter(|position| position.copied.is_none() && position.newest.is_some());
    Expectation {
        is_exact: position.is_none() || facts.pending_comparison == Some(MirrorReason::Asked),
        copied: complete.filter(|it| it.trim_slashes == Some(facts.target_trims)).map(|it| it.revision),
        has_every_key: complete.is_some_and(Position::has_every_key),
        missing_copy: match facts.copies {
            _ if facts.is_source_confirmed => MissingCopy::Deleted,
            Copies::Intact => MissingCopy::Restored,
            Copies::Unknown if !facts.may_compare => MissingCopy::Unclear,
            Copies::Unknown | Copies::Changed => MissingCopy::Deleted,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{Compare, Continue, Refuse, Resume, Verify};
    use super::MirrorReason::*;
    use super::*;

    fn position(fields: &str) -> Position {
        serde_json::from_str(&format!(r#"{{"form":1,"source":"","revision":7,{fields}}}"#)).unwrap()
    }

    #[test]
    fn each_set_of_facts_has_its_decision() {
        let complete = position(r#""copied":null"#);
        let begun = position(r#""copied":"a","selection":{"keyspace":"","compat":"none","directory":""}"#);
        let begun_by_0_1_5 = position(r#""copied":"a""#);
        let trimmed = position(r#""copied":null,"trim_slashes":true"#);
        let at = |position| Facts { stored: Stored::Position(position), source_has_history: true, ..Facts::default() };
        let lost = |position| Facts { loss: Some("gone".into()), ..at(position) };
        let refused = || Refuse(Refusal::Loss("gone".into()));
        let table = [
            (Facts::default(), Compare(First)),
            (Facts { stored: Stored::OtherSource, ..Facts::default() }, Compare(OtherSource)),
            (Facts { pending_comparison: Some(Asked), ..Facts::default() }, Compare(Asked)),
            (at(&complete), Resume(&complete)),
            (Facts { pending_comparison: Some(Compacted), ..at(&complete) }, Compare(Compacted)),
            (Facts { source_has_history: false, ..at(&complete) }, Compare(NoHistory)),
            (Facts { is_target_empty: true, ..at(&complete) }, Compare(Emptied)),
            (Facts { target_trims: true, ..at(&begun) }, Continue(&begun)),
            (at(&begun_by_0_1_5), Continue(&begun_by_0_1_5)),
            (Facts { target_trims: true, ..at(&begun_by_0_1_5) }, Compare(Resumed)),
            (Facts { copies: Copies::Changed, ..at(&complete) }, Compare(TargetChanged)),
            (Facts { is_once: true, ..at(&complete) }, Verify(&complete)),
            (Facts { is_once: true, ..at(&begun) }, Compare(TargetChanged)),
            (Facts { is_once: true, copies: Copies::Intact, ..at(&complete) }, Resume(&complete)),
            (Facts { is_once: true, copies: Copies::Intact, ..at(&begun) }, Continue(&begun)),
            (lost(&complete), refused()),
            (lost(&begun), refused()),
            (Facts { pending_comparison: Some(Asked), may_compare: true, ..lost(&complete) }, refused()),
            (Facts { may_delete: true, ..lost(&complete) }, Compare(Restored)),
            (Facts { source_has_history: false, ..lost(&complete) }, refused()),
            (Facts { may_compare: true, ..lost(&trimmed) }, refused()),
            (Facts { target_trims: true, ..at(&trimmed) }, Resume(&trimmed)),
            (at(&trimmed), Refuse(Refusal::TrimmingChanged)),
            (Facts { pending_comparison: Some(Compacted), ..at(&trimmed) }, Refuse(Refusal::TrimmingChanged)),
            (Facts { may_compare: true, ..at(&trimmed) }, Compare(TrimmingChanged)),
            (Facts { may_delete: true, ..at(&trimmed) }, Compare(TrimmingChanged)),
        ];
        for (row, (facts, expected)) in table.into_iter().enumerate() {
            assert_eq!(decide(&facts), expected, "row {row}");
        }
    }
}

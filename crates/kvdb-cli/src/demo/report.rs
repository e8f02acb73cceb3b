//! The lines that the demo prints.

use kvdb::{Capabilities, Error};

use crate::failure::Failure;

pub(super) type Checked = Result<Proof, Broken>;

#[derive(Debug)]
pub(super) enum Proof {
    /// The promise held, with what was seen.
    Held(String),
    /// The store does not make this promise, because it lacks the capability.
    Absent(Capabilities),
}

/// A broken promise, with what was seen.
pub(super) type Broken = Box<dyn std::error::Error + Send + Sync>;

/// Fails the check with the given message unless the condition holds.
macro_rules! ensure {
    ($holds:expr, $($how:tt)+) => {
        if !$holds {
            return Err(format!($($how)+).into());
        }
    };
}
pub(super) use ensure;

/// Whether a promise held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It held.
    Held,
    /// It broke.
    Broken,
    /// The store does not make this promise; it is not counted.
    Absent,
}

impl Verdict {
    /// The name in the output.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Held => "held",
            Self::Broken => "BROKEN",
            Self::Absent => "absent",
        }
    }
}

/// The result for one promise.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{:<6}  {promise:<16}  {proof}", verdict.name())]
pub struct Line {
    /// The name of the promise.
    pub promise: &'static str,
    /// Whether it held.
    pub verdict: Verdict,
    /// The observed result.
    pub proof: String,
}

impl Line {
    pub(super) fn new(promise: &'static str, checked: Checked) -> Self {
        let (verdict, proof) = match checked {
            Ok(Proof::Held(proof)) => (Verdict::Held, proof),
            Ok(Proof::Absent(capability)) => (Verdict::Absent, format!("this store lacks {capability}; not counted")),
            Err(broken) => match broken.downcast::<Error>() {
                Ok(error) => (Verdict::Broken, Failure::from(*error).message().unwrap_or_default()),
                Err(how) => (Verdict::Broken, how.to_string()),
            },
        };
        Self { promise, verdict, proof }
    }
}

/// All lines of a demo.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The lines in the order of the checks.
    pub lines: Vec<Line>,
}

impl Report {
    /// How many lines have this verdict.
    #[must_use]
    pub fn count(&self, verdict: Verdict) -> usize {
        self.lines.iter().filter(|line| line.verdict == verdict).count()
    }

    /// 1 if a promise was broken, else 0.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        u8::from(self.count(Verdict::Broken) > 0)
    }

    /// The counts in one line.
    #[must_use]
    pub fn summary(&self) -> String {
        let [held, broken, absent] =
            [Verdict::Held, Verdict::Broken, Verdict::Absent].map(|verdict| self.count(verdict));
        format!("{held} of {} promises held, {broken} broken, {absent} absent in this store", held + broken)
    }
}

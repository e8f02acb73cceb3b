//! The description of one test, and the macro that lists tests.

use std::fmt;

use futures_util::future::BoxFuture;
use kvdb_core::Capabilities;

use crate::{Ctx, Proof};

/// One test of a store.
#[derive(Clone)]
pub struct Test {
    /// The number of the rule that the test proves, a space, and a description. A test that proves no single rule has
    /// no number.
    pub name: &'static str,
    /// The capabilities that the test needs. On a store without them, it is shown as ignored.
    pub needs: Capabilities,
    /// A capability that is taken away from the test's handles, to prove that the calls return `Unsupported` or still
    /// work without it.
    pub lacks: Capabilities,
    /// The test needs a store of its own: it compacts the store, or its load would delay the keep-alives of other tests.
    pub alone: bool,
    /// The path of the function that runs. One function can be used by several tests, for example with a capability
    /// taken away.
    pub proof: &'static str,
    /// Runs the test.
    pub run: fn(Ctx) -> BoxFuture<'static, Proof>,
}

impl Test {
    /// The number of the statement, such as `3.10`. `None` for a test that proves no single statement.
    #[must_use]
    pub fn number(&self) -> Option<&'static str> {
        let first = self.name.split(' ').next()?;
        let (chapter, statement) = first.split_once('.')?;
        (chapter.parse::<u32>().is_ok() && statement.parse::<u32>().is_ok()).then_some(first)
    }

    /// Whether the test needs a store of its own, because it restarts or compacts it.
    #[must_use]
    pub(crate) fn needs_its_own(&self) -> bool {
        self.needs.intersects(Capabilities::DURABLE | Capabilities::COMPACT) || self.alone || self.number().is_none()
    }
}

impl fmt::Debug for Test {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Test").field("name", &self.name).field("needs", &self.needs).finish_non_exhaustive()
    }
}

/// Lists tests as `pub(crate) const TESTS: &[Test]`. Each line has a name and an `async fn(Ctx) -> Proof`.
///
/// `needs` lists the capabilities that the test needs, and `lacks` names a capability that is taken away. `@alone` before
/// the function gives the test a store that no other test uses at the same time. kvdb's own tests can also have `tags`.
///
/// ```ignore
/// tests! {
///     "5.6 a listing at a past revision shows it", needs(REVISION_READS) => at_a_past_revision;
///     "5.6 unsupported: a listing at a revision", lacks(REVISION_READS) => at_unsupported;
/// }
/// ```
#[macro_export]
macro_rules! tests {
    ($(
        $name:literal $(, needs($($need:ident)|+))? $(, lacks($lack:ident))? $(, tags($($tag:ident),+))?
        => $(@$alone:ident)? $run:path;
    )*) => {
        $($(kvdb_core::inventory::submit! {
            $crate::tags::Tagged { name: $name, tags: &[$($crate::tags::Tag::$tag),+] }
        })?)*

        /// The tests of this subject.
        pub(crate) const TESTS: &[$crate::Test] = &[$($crate::Test {
            name: $name,
            needs: kvdb_core::Capabilities::empty()$($(.union(kvdb_core::Capabilities::$need))+)?,
            lacks: kvdb_core::Capabilities::empty()$(.union(kvdb_core::Capabilities::$lack))?,
            alone: { const MARKS: &[&str] = &[$(stringify!($alone))?]; !MARKS.is_empty() },
            proof: concat!(module_path!(), "::", stringify!($run)),
            run: |ctx| Box::pin($run(ctx)),
        }),*];
    };
}

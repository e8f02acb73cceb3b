//! Provides `Plan`, a scripted list of faults for the test suite's `Faulty`.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use kvdb_core::{Backend, Error, ErrorKind, Handle, Options, Retry, WatchSpec};
use kvdb_testsuite::decorate::{Call, Fault, Faulty};

use super::open;

/// Stands for the name of every call.
pub(crate) const ANY: &str = "any";

/// The name of a call, how many more such calls have the fault, and the fault.
type Step = (&'static str, usize, fn() -> Fault);

/// A store that records its calls, and gives single calls the faults that a test has planned.
pub(crate) struct Plan {
    faulty: Arc<Faulty>,
    steps: Arc<Mutex<VecDeque<Step>>>,
}

impl Plan {
    pub(crate) fn over(store: Arc<dyn Backend>) -> Self {
        let steps = Arc::new(Mutex::new(VecDeque::<Step>::new()));
        let planned = Arc::clone(&steps);
        let faulty = Faulty::new(store, move |call| {
            let mut steps = planned.lock().unwrap();
            steps.retain(|(_, left, _)| *left > 0);
            match steps.front_mut() {
                Some((name, left, fault)) if [ANY, name_of(call)].contains(name) => {
                    *left -= 1;
                    fault()
                }
                _ => Fault::None,
            }
        });
        Self { faulty: Arc::new(faulty), steps }
    }

    pub(crate) fn backend(&self) -> Arc<dyn Backend> {
        Arc::clone(&self.faulty) as _
    }

    /// Opens a handle with the default options.
    pub(crate) fn handle(&self) -> Handle {
        open(self.backend(), &Options::new())
    }

    /// Plans a fault for the next `times` calls of this name. It begins when the faults planned earlier have happened.
    pub(crate) fn then(&self, name: &'static str, times: usize, fault: fn() -> Fault) -> &Self {
        self.steps.lock().unwrap().push_back((name, times, fault));
        self
    }

    /// Drops the faults that have not happened yet.
    pub(crate) fn heal(&self) {
        self.steps.lock().unwrap().clear();
    }

    /// Returns the names of the recorded calls, and empties the record.
    pub(crate) fn take_calls(&self) -> Vec<&'static str> {
        std::mem::take(&mut *self.faulty.calls().lock().unwrap()).iter().map(name_of).collect()
    }

    /// Counts the recorded calls of this name.
    pub(crate) fn count(&self, name: &str) -> usize {
        self.faulty.calls().lock().unwrap().iter().filter(|call| name_of(call) == name).count()
    }

    /// Returns the recorded requests for watches.
    pub(crate) fn watches(&self) -> Vec<WatchSpec> {
        let spec = |call: &Call| if let Call::Watch(spec) = call { Some(spec.clone()) } else { None };
        self.faulty.calls().lock().unwrap().iter().filter_map(spec).collect()
    }
}

fn name_of(call: &Call) -> &'static str {
    match call {
        Call::Get(_) => "get",
        Call::List(_) => "list",
        Call::Commit(_) => "commit",
        Call::NativeTxn(_) => "native_txn",
        Call::Watch(_) => "watch",
        Call::Grant(_) => "grant",
        Call::KeepAlive(_) => "keep_alive",
        Call::Revoke(_) => "revoke",
        Call::LeaseInfo(_) => "lease_info",
        Call::Compact(_) => "compact",
        Call::Admin => "admin",
        Call::Close => "close",
    }
}

/// Returns the error of a call whose outcome is unknown.
pub(crate) fn broken() -> Error {
    Error::new(ErrorKind::Unavailable, "the connection broke").with_retry(Retry::Ambiguous)
}

/// The call fails before it is sent.
pub(crate) fn refused() -> Fault {
    Fault::Refuse(Error::new(ErrorKind::Unavailable, "no connection"))
}

/// The call is sent, but never reaches the store.
pub(crate) fn lost_request() -> Fault {
    Fault::Refuse(broken())
}

/// The store processes the call, but its reply is lost.
pub(crate) fn lost_reply() -> Fault {
    Fault::LoseReply(broken())
}

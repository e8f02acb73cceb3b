//! Counts the calls of handles, and the keys that the store returns to them.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use kvdb_core::backend::decorator::Decorator;
use kvdb_core::backend::{
    Backend, BoxStream, KeyRange, NativeOp, NativeReply, NativeResult, NativeTxn, Op, Page, Scan,
};
use kvdb_core::prelude::*;
use kvdb_sim::Sim;
use kvdb_sim::inject::{Call, Injected, Transport};

use crate::services::wall_clock;

#[derive(Debug, Default)]
pub(crate) struct Meter {
    calls: Mutex<Vec<Call>>,
    keys: AtomicUsize,
    lost_claims: AtomicUsize,
}

/// What has happened since the last reading.
#[derive(Debug)]
pub(crate) struct Reading {
    pub(crate) calls: Vec<Call>,
    pub(crate) keys: usize,
    pub(crate) lost_claims: usize,
}

impl Reading {
    /// Counts the calls that are not about leases.
    pub(crate) fn requests(&self) -> usize {
        let is_on_lease =
            |call: &&Call| matches!(call, Call::KeepAlive(_) | Call::LeaseInfo(_) | Call::Grant(_) | Call::Revoke(_));
        self.calls.len() - self.calls.iter().filter(is_on_lease).count()
    }

    /// Counts the calls that put a key with this text.
    pub(crate) fn puts_of(&self, text: &str) -> usize {
        let has_put = |call: &&Call| {
            format!("{call:?}").split("Put {").skip(1).any(|put| put.split(',').next().unwrap().contains(text))
        };
        self.calls.iter().filter(has_put).count()
    }

    /// Returns the native transactions that try to claim a job, including the nested ones.
    pub(crate) fn claims(&self) -> Vec<&NativeTxn> {
        let mut claims = Vec::new();
        for call in &self.calls {
            if let Call::NativeTxn(txn) = call {
                collect_claims(txn, &mut claims);
            }
        }
        claims
    }
}

fn collect_claims<'a>(txn: &'a NativeTxn, claims: &mut Vec<&'a NativeTxn>) {
    for op in &txn.then {
        match op {
            NativeOp::Txn(nested) => collect_claims(nested, claims),
            NativeOp::Write(Op::Put { key, .. }) if key.as_bytes().starts_with(b"mail/claims/") => claims.push(txn),
            _ => {}
        }
    }
}

impl Meter {
    /// Opens a handle whose calls this counts. Its wall clock follows the simulation.
    pub(crate) fn open(self: &Arc<Self>, sim: &Sim, name: &str) -> Handle {
        let backend = sim.backend_with(name, &Options::new().set("recovery_delay", "0s")).unwrap();
        let counted = Counted { backend: Injected::new(backend, Arc::<Self>::clone(self)), meter: Arc::clone(self) };
        let kv = Handle::open("metered", Arc::new(counted), "", &Options::new()).unwrap();
        kvdb_core::internal::set_clock(&kv, wall_clock());
        kv
    }

    pub(crate) fn read(&self) -> Reading {
        Reading {
            calls: std::mem::take(&mut self.calls.lock().unwrap()),
            keys: self.keys.swap(0, Ordering::Relaxed),
            lost_claims: self.lost_claims.swap(0, Ordering::Relaxed),
        }
    }

    fn count_page(&self, page: &Page) {
        self.keys.fetch_add(page.entries.len() + page.names.len(), Ordering::Relaxed);
    }

    fn count_reply(&self, reply: &NativeReply) {
        // Only a claim reads three keys if it fails.
        if !reply.succeeded && matches!(reply.results[..], [NativeResult::Get(_), _, NativeResult::Get(_)]) {
            self.lost_claims.fetch_add(1, Ordering::Relaxed);
        }
        for result in &reply.results {
            match result {
                NativeResult::List(page) => self.count_page(page),
                NativeResult::Txn(nested) => self.count_reply(nested),
                _ => {}
            }
        }
    }
}

impl Transport for Meter {
    fn carry(&self, call: Call, request: BoxFuture<'static, ()>) -> BoxFuture<'static, Result<()>> {
        self.calls.lock().unwrap().push(call);
        request.map(Ok).boxed()
    }

    fn reads_together(&self) -> bool {
        true
    }
}

#[derive(Debug)]
struct Counted {
    backend: Injected,
    meter: Arc<Meter>,
}

impl Decorator for Counted {
    fn inner(&self) -> &dyn Backend {
        &self.backend
    }

    fn list(&self, range: &KeyRange, scan: &Scan) -> BoxStream<'static, Result<Page>> {
        let meter = Arc::clone(&self.meter);
        Backend::list(&self.backend, range, scan).inspect_ok(move |page| meter.count_page(page)).boxed()
    }

    async fn native_txn(&self, txn: &NativeTxn) -> Result<NativeReply> {
        Backend::native_txn(&self.backend, txn).await.inspect(|reply| self.meter.count_reply(reply))
    }
}

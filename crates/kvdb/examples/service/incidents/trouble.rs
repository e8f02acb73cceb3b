//! Lets the writes of one kind of work fail or hang.

use std::sync::Mutex;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, pending, ready};
use kvdb::sim::inject::{Call, Transport};
use kvdb::{Error, ErrorKind};

/// Each hits the writes that have a key with this text.
#[derive(Debug, Default)]
pub(super) enum Trouble {
    #[default]
    None,
    Refuse(&'static str, ErrorKind),
    Stall(&'static str),
}

#[derive(Debug, Default)]
pub(super) struct Troubled(pub(super) Mutex<Trouble>);

impl Transport for Troubled {
    fn carry(&self, call: Call, request: BoxFuture<'static, ()>) -> BoxFuture<'static, kvdb::Result<()>> {
        let is_hit = |text| matches!(call, Call::Commit(_) | Call::NativeTxn(_)) && format!("{call:?}").contains(text);
        match self.0.lock().as_deref() {
            Ok(Trouble::Refuse(text, kind)) if is_hit(text) => ready(Err(Error::new(kind.clone(), "trouble"))).boxed(),
            Ok(Trouble::Stall(text)) if is_hit(text) => pending().boxed(),
            _ => request.map(Ok).boxed(),
        }
    }
}

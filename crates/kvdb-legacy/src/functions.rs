//! Functions that now live in a module. They are wrapped because `#[deprecated]` has no effect on a re-export.

use client::txn::Subject;
use client::wrapper::WrapperFactory;
use client::{Bytes, Compare, IntoValue, LeaseId, Result, Revision, TxnOp};

macro_rules! moved {
    ($($module:ident::$name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {$(
        #[doc = concat!("Calls `kvdb::", stringify!($module), "::", stringify!($name), "`.")]
        #[deprecated = concat!("use `kvdb::", stringify!($module), "::", stringify!($name), "`")]
        pub fn $name($($argument: $type),*) -> $result {
            client::$module::$name($($argument),*)
        }
    )*};
}

moved! {
    txn::absent(key: impl Into<String>) -> Compare;
    txn::attached(key: impl Into<String>, lease: &LeaseId) -> Compare;
    txn::created(key: impl Into<String>) -> Subject<Revision>;
    txn::delete(key: impl Into<String>) -> TxnOp;
    txn::get(key: impl Into<String>) -> TxnOp;
    txn::modified(key: impl Into<String>) -> Subject<Revision>;
    txn::present(key: impl Into<String>) -> Compare;
    txn::put(key: impl Into<String>, value: impl IntoValue) -> TxnOp;
    txn::value(key: impl Into<String>) -> Subject<Bytes>;
    txn::version(key: impl Into<String>) -> Subject<u64>;
    wrapper::register_wrapper(factory: &'static WrapperFactory) -> Result<()>;
    wrapper::wrapper_factories() -> Vec<&'static WrapperFactory>;
}

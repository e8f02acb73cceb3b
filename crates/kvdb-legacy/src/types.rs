//! Types, traits and modules that are no longer at the root.

// These don't warn: only a type alias can be deprecated, and it can't replace a trait, a constructor or `use Op::*`.
pub use client::backend::{
    AtOnce, Backend, Change, Changes, Comparison, Guard, LeaseChange, NativeOp, NativeResult, NativeSubject, Op,
    OpResult, Outcome, inventory, registry,
};
pub use client::wrapper::{Before, Interceptor, Placement, Wrapper, WrapperRegistration};

macro_rules! moved {
    ($($module:ident::$name:ident $(<$parameter:tt>)?;)*) => {$(
        #[doc = concat!("The same as `kvdb::", stringify!($module), "::", stringify!($name), "`.")]
        #[deprecated = concat!("use `kvdb::", stringify!($module), "::", stringify!($name), "`")]
        pub type $name $(<$parameter>)? = client::$module::$name $(<$parameter>)?;
    )*};
}

moved! {
    backend::Batch;
    backend::Entry;
    backend::Feed;
    backend::Fetched;
    backend::Key;
    backend::KeyRange;
    backend::NativeCompare;
    backend::NativeReply;
    backend::NativeTxn;
    backend::Page;
    backend::Pin;
    backend::Read;
    backend::Scan;
    backend::WatchSpec;
    txn::Subject<T>;
    wrapper::Call<'a>;
    wrapper::End<'a>;
    wrapper::Intercepted<I>;
    wrapper::MakeWrapper;
    wrapper::WrapperFactory;
}

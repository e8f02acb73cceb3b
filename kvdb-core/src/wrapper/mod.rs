//! Support for writing wrappers, which add behavior such as logging or metrics to a handle's calls.
//!
//! Most wrappers implement [`Interceptor`]. Use [`register_wrapper`] to make a wrapper available by name.

mod handle;
mod intercept;
mod intercepted;
mod registry;
mod verbs;

pub use crate::types::Attachment;
pub use handle::Handle;
pub use intercept::{Before, Call, End, Interceptor, Placement, Wrapper};
pub use intercepted::Intercepted;
/// Provides the `submit!` macro, which registers a wrapper. See [`WrapperRegistration`].
pub use inventory;
pub use registry::{MakeWrapper, WrapperFactory, WrapperRegistration, register_wrapper, wrapper_factories};

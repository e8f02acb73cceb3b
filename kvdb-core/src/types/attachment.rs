use std::any::Any;

/// Data that a wrapper attaches to a watch or lock. See [`Interceptor::opened`](crate::wrapper::Interceptor::opened).
pub type Attachment = Box<dyn Any + Send + Sync>;

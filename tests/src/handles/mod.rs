//! Tests opening, configuring and closing a handle.

pub mod facade;

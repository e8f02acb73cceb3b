//! Runs the plain test functions of every subject, which need only the memory store or the simulator. They lie in
//! each subject's `in_memory` directory, which belongs to this program and not to the library.
#![allow(clippy::expect_used, clippy::panic, clippy::unwrap_used, reason = "a test fails by panicking")]

mod harness {
    pub(crate) mod in_memory;
}

mod calls {
    mod in_memory;
}
mod copies {
    mod in_memory;
}
mod faults {
    mod in_memory;
}
mod handles {
    mod in_memory;
}
mod keys {
    mod in_memory;
}
mod locks {
    mod in_memory;
}
mod portworx {
    mod in_memory;
}
mod recipes {
    mod in_memory;
}
mod transactions {
    mod in_memory;
}
mod watches {
    mod in_memory;
}
mod wrappers {
    mod in_memory;
}

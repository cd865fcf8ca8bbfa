//! Only shims.

pub use cias_platform::cluster::liveness::is_writable; // shim

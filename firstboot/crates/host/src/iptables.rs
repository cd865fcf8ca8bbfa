//! What tests of real rules and routes share. `cias_platform::iptables` changes the rules.

/// A network namespace for such tests.
#[cfg(any(test, feature = "testing"))]
pub mod testing;

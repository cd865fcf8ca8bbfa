//! The generator of images with Proxmox's layout, shared with the builder's tests.

#[allow(
    clippy::unwrap_used,
    dead_code,
    missing_docs,
    reason = "it is the tests' own file"
)]
#[path = "../../../builder/tests/common/mod.rs"]
pub mod common;

/// The generator's source, which determines the content of an image.
pub const GENERATOR_SOURCE: &str = concat!(
    include_str!("../../../builder/tests/common/mod.rs"),
    include_str!("../../../builder/tests/common/pve9.rs"),
);

//! What differs between the keepalived of Debian 7 and that of Debian 13.

use cias_host::system::Sysroot;

use crate::Platform;

/// The oldest keepalived that a node of a platform may have.
pub trait KeepalivedSyntax: Sync {
    /// Whether it knows `enable_script_security` and `script_user`.
    fn has_script_security(&self) -> bool;
}

/// keepalived 1.2.2 (docs/facts.md 17).
pub struct Keepalived1;

impl KeepalivedSyntax for Keepalived1 {
    fn has_script_security(&self) -> bool {
        false
    }
}

/// keepalived 2.3, whose `-t` rejects scripts without script security (docs/facts-pve-9.md 6.5).
pub struct Keepalived2;

impl KeepalivedSyntax for Keepalived2 {
    fn has_script_security(&self) -> bool {
        true
    }
}

/// The syntax for the node at `root`.
pub fn of(root: &Sysroot) -> &'static dyn KeepalivedSyntax {
    match Platform::of(root) {
        Platform::Pve3 => &Keepalived1,
        Platform::Pve9 => &Keepalived2,
    }
}

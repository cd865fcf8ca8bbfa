//! Virtual servers in QEMU 7.2 or later, for `try` and for the lab.

mod args;
mod process;

pub use args::{BootMedia, QemuArgs, escape};
pub use process::QemuProcess;

/// Whether the host can run servers with KVM. The device may exist without the processor's support,
/// as in some sandboxes.
pub(crate) fn has_kvm() -> bool {
    let processors = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let is_supported = processors
        .split_whitespace()
        .any(|flag| flag == "vmx" || flag == "svm");
    is_supported
        && std::fs::File::options()
            .read(true)
            .write(true)
            .open("/dev/kvm")
            .is_ok()
}

//! Runs the external programs that the builder needs.

use cias_host::interrupt::Interrupt;
use cias_host::runner::Host;

/// A runner whose commands go on after Ctrl-C.
pub fn uninterruptible() -> Host<'static> {
    Host::unrestricted()
}

/// A runner whose commands Ctrl-C ends.
pub fn interruptible(interrupt: &Interrupt) -> Host<'static> {
    uninterruptible().stopped_by(interrupt.stop())
}

//! Runs the external programs that the builder needs.

use cias_host::interrupt::Interrupt;
use cias_host::runner::HostRunner;

/// A runner whose commands go on after Ctrl-C.
pub(crate) fn uninterruptible() -> HostRunner<'static> {
    HostRunner::unrestricted()
}

/// A runner whose commands Ctrl-C ends.
pub(crate) fn interruptible(interrupt: &Interrupt) -> HostRunner<'static> {
    uninterruptible().stopped_by(interrupt.cancel_token())
}

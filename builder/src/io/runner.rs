//! Runs the external programs that the builder needs.

use anyhow::Result;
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

/// The `result` of interruptible work. After Ctrl-C its error is replaced by the interruption,
/// which has caused it.
pub(crate) fn blame_interruption<T>(result: Result<T>, interrupt: &Interrupt) -> Result<T> {
    if result.is_err() {
        interrupt.check()?;
    }
    result
}

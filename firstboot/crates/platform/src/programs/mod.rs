//! The programs that a node has, and the runners that refuse to call anything else.

mod moosefs;
mod proxmox;
mod scripted;
mod table;
#[cfg(test)]
mod tests;

use cias_host::runner::HostRunner;
pub use scripted::SCRIPT_PROGRAMS;
pub use table::NODE_PROGRAMS;

/// The runner for a node or the installer. It logs each command, and refuses one outside
/// [`NODE_PROGRAMS`].
pub fn runner() -> HostRunner<'static> {
    HostRunner::logged(NODE_PROGRAMS)
}

/// A [`runner`] that keeps out of the log, for commands that run every few seconds.
pub fn quiet_runner() -> HostRunner<'static> {
    HostRunner::unlogged(NODE_PROGRAMS)
}

/// Ties a fake runner to [`NODE_PROGRAMS`].
#[cfg(any(test, feature = "testing"))]
#[derive(Default)]
pub struct NodePrograms;

#[cfg(any(test, feature = "testing"))]
impl cias_host::runner::fake::ProgramTable for NodePrograms {
    const ROWS: &'static [cias_host::runner::table::ProgramSpec] = NODE_PROGRAMS;
}

/// The runner for tests, which checks every call as [`runner`] does.
#[cfg(any(test, feature = "testing"))]
pub type Fake = cias_host::runner::fake::FakeRunner<NodePrograms>;

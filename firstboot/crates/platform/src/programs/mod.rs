//! The programs that a node has, and the runners that refuse to call anything else.

mod moosefs;
mod proxmox;
mod scripted;
mod table;
#[cfg(test)]
mod tests;

use cias_host::runner::Host;

pub use scripted::SCRIPTED;
pub use table::TABLE;

/// The runner for a node or the installer. It logs each command, and refuses one outside [`TABLE`].
pub fn runner() -> Host<'static> {
    Host::logged(TABLE)
}

/// A [`runner`] that keeps out of the log, for commands that run every few seconds.
pub fn quiet_runner() -> Host<'static> {
    Host::unlogged(TABLE)
}

/// Ties a fake runner to [`TABLE`].
#[cfg(any(test, feature = "testing"))]
#[derive(Default)]
pub struct NodePrograms;

#[cfg(any(test, feature = "testing"))]
impl cias_host::runner::fake::ProgramTable for NodePrograms {
    const ROWS: &'static [cias_host::runner::table::Row] = TABLE;
}

/// The runner for tests, which checks every call as [`runner`] does.
#[cfg(any(test, feature = "testing"))]
pub type Fake = cias_host::runner::fake::FakeRunner<NodePrograms>;

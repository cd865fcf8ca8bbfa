//! The programs that a node has, and the runners that refuse to call anything else.

#[cfg(test)]
mod tests;

use std::sync::{LazyLock, OnceLock};

use cias_host::runner::HostRunner;
use cias_host::runner::table::{self, ProgramSpec};
use cias_host::system::Sysroot;

use crate::Platform;

/// The programs that the runner may call on Proxmox VE 3.2.
pub static NODE_PROGRAMS: LazyLock<Vec<ProgramSpec>> =
    LazyLock::new(|| table::parse(include_str!("pve3.txt")));

/// The programs that the runner may call on Proxmox VE 9.
pub static PVE9_PROGRAMS: LazyLock<Vec<ProgramSpec>> = LazyLock::new(|| {
    let mut rows = pve9_own_programs();
    for row in NODE_PROGRAMS.iter() {
        let is_replaced = rows.iter().any(|own| own.program == row.program);
        if !is_replaced && !ONLY_ON_PVE3.contains(&row.program) {
            rows.push(row.clone());
        }
    }
    rows
});

/// The programs of Proxmox VE 3.2 that 9 lacks, or that must not be used there.
const ONLY_ON_PVE3: [&str; 6] = [
    "invoke-rc.d",
    "pvectl",
    "service",
    "update-rc.d",
    "vzctl",
    "vzrestore",
];

/// The programs that are new in Proxmox VE 9, or are called in another way.
fn pve9_own_programs() -> Vec<ProgramSpec> {
    table::parse(include_str!("pve9.txt"))
}

/// The programs that our scripts start, without a runner.
#[cfg(any(test, feature = "testing"))]
pub fn script_programs() -> Vec<ProgramSpec> {
    table::parse(include_str!("scripts.txt"))
}

/// The platform whose programs this process may run.
static SELECTED_PLATFORM: OnceLock<Platform> = OnceLock::new();

/// Makes all runners of this process use the programs of the system at `root`. Only the first call
/// counts. Without one, they use those of Proxmox VE 3.2.
pub fn select_for(root: &Sysroot) {
    SELECTED_PLATFORM.get_or_init(|| Platform::of(root));
}

/// The programs that this process may run; see [`select_for`].
pub fn selected() -> &'static [ProgramSpec] {
    match SELECTED_PLATFORM.get() {
        Some(Platform::Pve9) => &PVE9_PROGRAMS,
        Some(Platform::Pve3) | None => &NODE_PROGRAMS,
    }
}

/// The runner for a node or the installer. It logs each command, and refuses one outside the
/// [`selected`] programs.
pub fn runner() -> HostRunner<'static> {
    HostRunner::logged(selected())
}

/// A [`runner`] that keeps out of the log, for commands that run every few seconds.
pub fn quiet_runner() -> HostRunner<'static> {
    HostRunner::unlogged(selected())
}

/// Ties a fake runner to [`NODE_PROGRAMS`].
#[cfg(any(test, feature = "testing"))]
#[derive(Default)]
pub struct NodePrograms;

#[cfg(any(test, feature = "testing"))]
impl cias_host::runner::fake::ProgramTable for NodePrograms {
    fn rows() -> &'static [ProgramSpec] {
        &NODE_PROGRAMS
    }
}

/// Ties a fake runner to [`PVE9_PROGRAMS`].
#[cfg(any(test, feature = "testing"))]
#[derive(Default)]
pub struct Pve9Programs;

#[cfg(any(test, feature = "testing"))]
impl cias_host::runner::fake::ProgramTable for Pve9Programs {
    fn rows() -> &'static [ProgramSpec] {
        &PVE9_PROGRAMS
    }
}

/// The runner for tests, which checks every call as [`runner`] does on Proxmox VE 3.2.
#[cfg(any(test, feature = "testing"))]
pub type Fake = cias_host::runner::fake::FakeRunner<NodePrograms>;

/// As [`Fake`], for Proxmox VE 9.
#[cfg(any(test, feature = "testing"))]
pub type Pve9Fake = cias_host::runner::fake::FakeRunner<Pve9Programs>;

//! Fixtures for the tests of this crate and of those above it.
#![allow(
    clippy::missing_panics_doc,
    reason = "a fixture that fails ends its test"
)]

use std::net::Ipv4Addr;

use anyhow::Result;
use cias_host::system::{Sysroot, System};
use cias_site::{NodeIdentity, Site};

use crate::node::Node;
use crate::step::Step;

impl Node {
    /// The founder of `site`. It has no files, since nothing exists below `/dev/null`.
    pub fn example(site: Site) -> Self {
        let identity = site.founder_identity(None);
        Self::new(&Sysroot::new("/dev/null"), site, identity)
    }

    /// This example with the files at `root`.
    #[must_use]
    pub fn on(self, root: Sysroot) -> Self {
        Self { root, ..self }
    }

    /// This example with another name and address.
    #[must_use]
    pub fn named(self, name: &str, address: impl Into<Ipv4Addr>) -> Self {
        let identity = NodeIdentity {
            name: name.to_owned(),
            fqdn: format!("{name}.example.com"),
            address: address.into(),
        };
        Self { identity, ..self }
    }
}

/// Runs a step as the engine does, and asserts that nothing is left. Returns what there was to
/// do.
pub fn run_step_to_completion(step: &dyn Step, system: &System) -> Result<Vec<String>> {
    let todo = step.check(system)?.todo;
    if !todo.is_empty() {
        step.apply(system)?;
        let left = step.check(system)?.todo;
        assert_eq!(
            left,
            [""; 0],
            "{} was applied and is to be done",
            step.name()
        );
    }
    Ok(todo)
}

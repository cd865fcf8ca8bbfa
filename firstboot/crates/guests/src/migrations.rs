//! Brings what an earlier release has set up for guests to today's form.

use std::collections::BTreeMap;

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_platform::guests::ha::{self, HaResource, StartAttempts};
use cias_platform::guests::{GuestKind, config};

/// Migrates the resources that releases up to 0.5.0 have added. Each node does this for its own
/// guests, because one that is not upgraded yet needs the old attempts to outwait its storage.
pub(crate) fn lower_start_attempts(
    root: &Sysroot,
    own_name: &str,
    resources: &BTreeMap<u32, HaResource>,
) -> Result<()> {
    for kind in GuestKind::ALL {
        for id in config::guests_of_node(root, own_name, kind)? {
            let attempts = resources.get(&id).map(|it| it.start_attempts);
            if attempts == Some(StartAttempts::OfEarlierRelease) {
                ha::lower_start_attempts(root, id)?;
            }
        }
    }
    Ok(())
}

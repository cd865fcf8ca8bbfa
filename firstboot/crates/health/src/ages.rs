//! Records how long each problem has lasted, so that neither a boot nor a new Master starts its 12
//! hours again. The record has ages instead of times, because the clock may be set.

use std::collections::BTreeMap;

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_platform::cluster::liveness;
use cias_platform::json_file::{JsonFile, Replaceable};
use cias_platform::pmxcfs;

use crate::probes::Scope;
use crate::tracker::ProblemAges;

const NODE_AGES_FILE: &str = "/var/lib/cias/problem-ages.json";

/// Below `/etc/pve`.
const SITE_AGES_FILE: &str = "priv/cias/health/ages.json";

/// By the probe's name.
pub(crate) type AgeRecord = BTreeMap<String, ProblemAges>;

/// Writes the record only if `change` has changed it. A damaged record counts as empty.
pub(crate) fn update(
    root: &Sysroot,
    scope: Scope,
    change: impl FnOnce(&mut AgeRecord),
) -> Result<()> {
    let file: JsonFile<AgeRecord, Replaceable> = match scope {
        Scope::Node => JsonFile::local(NODE_AGES_FILE, 0o600),
        Scope::Site if liveness::is_writable(root) => {
            JsonFile::shared_at(pmxcfs::path(SITE_AGES_FILE))
        }
        Scope::Site => return Ok(()),
    };

    let before = file.read_or_default(root)?;
    let mut record = before.clone();
    change(&mut record);
    record.retain(|_, ages| !ages.is_empty());
    if record == before {
        return Ok(());
    }
    file.write(root, &record)
}

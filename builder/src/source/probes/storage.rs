//! Probes whether the nodes of an ISO will have shared storage and failover.

use anyhow::Result;

use super::{ProbeFinding, ProbeLevel, Verdict};
use crate::formats::iso9660::IsoImage;
use crate::io::output::list_or;
use crate::payload::shipped::{OmittedProgram, PackageSelection};

/// What `build` would add with this selection, and what the cluster would then lack.
pub(crate) fn probe_selection(selection: Result<PackageSelection>) -> ProbeFinding {
    let verdict = selection.map(|selection| describe_selection(&selection));
    ProbeFinding::new(20, "storage and failover", verdict)
}

fn describe_selection(selection: &PackageSelection) -> Verdict {
    let added = list_or(&selection.shipped_names(), "nothing");
    let limitations = selection.limitations();
    let level = if limitations.is_empty() {
        ProbeLevel::Ok
    } else {
        ProbeLevel::Note
    };
    let mut sentences = vec![format!("`build` adds {added}")];
    sentences.extend(limitations);
    (level, sentences.join("; "))
}

/// What a cluster lacks that is installed from `built`, an ISO that `build` made. `None` if it
/// lacks nothing.
pub(crate) fn probe_built_iso(built: &IsoImage) -> Option<ProbeFinding> {
    let without = [OmittedProgram::Moosefs, OmittedProgram::Keepalived];
    let text = match PackageSelection::for_image(built, &[], &without) {
        Ok(selection) => selection.limitations().join("; "),
        Err(error) => format!("{error:#}"),
    };
    if text.is_empty() {
        return None;
    }

    let verdict = Ok((ProbeLevel::Note, text));
    Some(ProbeFinding::new(21, "this ISO as it was built", verdict))
}

//! Probes whether the nodes of an ISO will have shared storage and failover.

use anyhow::Result;

use super::{ProbeFinding, ProbeLevel};
use crate::formats::iso9660::IsoImage;
use crate::payload::shipped::{OmittedProgram, PackageSelection};

const PROBE_NUMBER: u8 = 20;
const PROBE_NAME: &str = "storage and failover";

/// What `build` would add with this selection, and what the cluster would then lack.
pub(crate) fn probe_selection(selection: Result<PackageSelection>) -> ProbeFinding {
    let selection = match selection {
        Ok(selection) => selection,
        Err(error) => {
            return ProbeFinding::new(
                PROBE_NUMBER,
                PROBE_NAME,
                ProbeLevel::Fatal,
                format!("{error:#}"),
            );
        }
    };

    let added = selection.shipped_names();
    let added = if added.is_empty() {
        "nothing".to_owned()
    } else {
        added.join(", ")
    };
    let mut sentences = vec![format!("`build` adds {added}")];

    let limitations = selection.limitations();
    let level = if limitations.is_empty() {
        ProbeLevel::Ok
    } else {
        ProbeLevel::Note
    };
    sentences.extend(limitations);
    ProbeFinding::new(PROBE_NUMBER, PROBE_NAME, level, sentences.join("; "))
}

/// What a cluster lacks that is installed from `built`, an ISO that `build` made. `None` if it
/// lacks nothing.
pub(crate) fn probe_built_iso(built: &IsoImage) -> Option<ProbeFinding> {
    let text = match PackageSelection::for_image(
        built,
        &[],
        &[OmittedProgram::Moosefs, OmittedProgram::Keepalived],
    ) {
        Ok(selection) => selection.limitations().join("; "),
        Err(error) => format!("{error:#}"),
    };
    if text.is_empty() {
        return None;
    }

    Some(ProbeFinding::new(
        PROBE_NUMBER + 1,
        "this ISO as it was built",
        ProbeLevel::Note,
        text,
    ))
}

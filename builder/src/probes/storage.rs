//! Probes whether the nodes of an ISO will have shared storage and failover.

use anyhow::Result;

use super::{Finding, Level};
use crate::iso9660::Image;
use crate::storage::{Selection, Without};

const PROBE: u8 = 20;
const NAME: &str = "storage and failover";

/// What `build` would add with this selection, and what the cluster would then lack.
pub fn to_be_built(selection: Result<Selection>) -> Finding {
    let selection = match selection {
        Ok(selection) => selection,
        Err(error) => return Finding::new(PROBE, NAME, Level::Fatal, format!("{error:#}")),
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
        Level::Ok
    } else {
        Level::Note
    };
    sentences.extend(limitations);
    Finding::new(PROBE, NAME, level, sentences.join("; "))
}

/// What a cluster lacks that is installed from `built`, an ISO that `build` made. `None` if it
/// lacks nothing.
pub fn as_built(built: &Image) -> Option<Finding> {
    let text = match Selection::for_image(built, &[], &[Without::Moosefs, Without::Keepalived]) {
        Ok(selection) => selection.limitations().join("; "),
        Err(error) => format!("{error:#}"),
    };
    if text.is_empty() {
        return None;
    }

    Some(Finding::new(
        PROBE + 1,
        "this ISO as it was built",
        Level::Note,
        text,
    ))
}

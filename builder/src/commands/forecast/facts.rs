//! Reads what `cias facts --json` printed.

use std::fs::File;
use std::path::Path;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_machine::install::survey::Survey;
use cias_site::decode::{DecodedText, decode};
use serde_json::Value;

use crate::io::copy::read_at_most;
use crate::io::quote;

/// No server has so many disks that its facts are longer.
const MAX_FACTS_BYTES: u64 = 16 << 20;

/// The name of standard input.
pub(crate) const STDIN_PATH: &str = "-";

/// No disk is larger: the kernel counts sectors of 512 bytes in a signed 64-bit number.
const MAX_DISK_BYTES: u64 = i64::MAX as u64;

/// The name of the facts in messages.
pub(crate) fn display_name(path: &Path) -> String {
    if path == Path::new(STDIN_PATH) {
        "standard input".into()
    } else {
        quote::shown(path)
    }
}

/// Reads the facts of one server.
pub(crate) fn read(path: &Path) -> Result<Survey> {
    let refusal = |problem: &str, remedy: &str| {
        ErrorClass::BadInput.error(format!("{}: {problem}: {remedy}", display_name(path)))
    };
    let rerun = "run `cias facts --json` as root on the server, and keep its output in a file";

    let read = if path == Path::new(STDIN_PATH) {
        read_at_most(std::io::stdin(), MAX_FACTS_BYTES + 1)
    } else {
        File::open(path).and_then(|file| read_at_most(file, MAX_FACTS_BYTES + 1))
    };
    let bytes = read.map_err(|error| refusal(&format!("it cannot be read ({error})"), rerun))?;
    if bytes.len() as u64 > MAX_FACTS_BYTES {
        return Err(refusal(
            &format!("it has more than {} MiB", MAX_FACTS_BYTES >> 20),
            rerun,
        ));
    }

    // PowerShell's `>` writes UTF-16, and some editors add a byte order mark.
    let DecodedText { text, undecodable } = decode(&bytes);
    if let Some(undecodable) = undecodable {
        return Err(refusal(&format!("it is not JSON ({undecodable})"), rerun));
    }
    if text.trim().is_empty() {
        return Err(refusal("it is empty", rerun));
    }

    let value: Value = serde_json::from_str(&text)
        .map_err(|error| refusal(&format!("it is not JSON ({error})"), rerun))?;
    let survey: Survey = serde_json::from_value(value).map_err(|error| {
        refusal(
            &format!("this JSON is not a server's facts ({error})"),
            rerun,
        )
    })?;
    if !survey.installer.by_root {
        return Err(refusal(
            "these facts were not gathered by root, so they do not show what the disks hold",
            rerun,
        ));
    }

    let disks = &survey.report.disks;
    let partitions = disks.iter().flat_map(|disk| &disk.partitions);
    let mut sizes = partitions
        .flat_map(|partition| [partition.start, partition.size])
        .chain(disks.iter().map(|disk| disk.size));
    if sizes.any(|size| size > MAX_DISK_BYTES) {
        return Err(refusal("a disk has an impossible size", rerun));
    }
    Ok(survey)
}

//! Reads what `cias facts --json` printed.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::Result;
use cias_firstboot::host::outcome::Class;
use cias_firstboot::install::survey::Survey;
use cias_firstboot::site;
use serde_json::Value;

/// No machine has so many disks that its facts are longer, in bytes.
const LIMIT: u64 = 16 << 20;

/// The name of standard input.
const STDIN: &str = "-";

/// No disk is larger, in bytes: the kernel counts sectors of 512 bytes in 64 bits with a sign.
const LARGEST: u64 = i64::MAX as u64;

/// How the facts are called in messages.
pub fn name(path: &Path) -> String {
    if path == Path::new(STDIN) {
        "standard input".into()
    } else {
        site::visible(&path.display().to_string())
    }
}

/// Reads the facts of one machine.
pub fn read(path: &Path) -> Result<Survey> {
    let refusal = |found: &str, way_out: &str| {
        Class::BadInput.error(format!(
            "{}: found {found}, wanted what `cias facts --json` prints: {way_out}",
            name(path)
        ))
    };
    let again = "run it as root on the machine, and keep its output in a file";
    let mut bytes = Vec::new();
    let read = if path == Path::new(STDIN) {
        std::io::stdin()
            .lock()
            .take(LIMIT + 1)
            .read_to_end(&mut bytes)
    } else {
        File::open(path).and_then(|file| file.take(LIMIT + 1).read_to_end(&mut bytes))
    };
    read.map_err(|error| refusal(&format!("nothing that can be read ({error})"), again))?;
    if bytes.len() as u64 > LIMIT {
        return Err(refusal(&format!("more than {} MiB", LIMIT >> 20), again));
    }
    if bytes.trim_ascii().is_empty() {
        return Err(refusal("nothing in it", again));
    }
    let value: Value = serde_json::from_slice(&bytes)
        .map_err(|error| refusal(&format!("no JSON ({error})"), again))?;
    if value["disks"].is_array() && value["installer"].is_null() {
        return Err(refusal(
            "the facts of an older release, which do not say all that the installer decides by",
            "copy the program cias-firstboot of this release to the machine, and run \
             `./cias-firstboot facts --json` there as root",
        ));
    }
    let survey: Survey = serde_json::from_value(value)
        .map_err(|error| refusal(&format!("other JSON ({error})"), again))?;
    if !survey.installer.by_root {
        return Err(refusal(
            "facts that were not gathered by root, and so tell nothing of what disks hold",
            again,
        ));
    }
    let disks = &survey.report.disks;
    let parts = disks.iter().flat_map(|disk| &disk.partitions);
    let mut sizes = parts
        .flat_map(|part| [part.start, part.size])
        .chain(disks.iter().map(|disk| disk.size));
    if sizes.any(|size| size > LARGEST) {
        return Err(refusal("a disk of a size that none has", again));
    }
    Ok(survey)
}

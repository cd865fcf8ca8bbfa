//! The initrd of Proxmox VE 3: its format, and how its `/init` searches for the install media.

use std::io::Cursor;

use anyhow::{Context, Result, ensure};

use super::{ProbeLevel, Verdict};
use crate::formats::initrd::{self, InitrdContents, ScanDepth};
use crate::formats::iso9660::{IsoEntry, IsoImage};
use crate::io::output::list_or;

const MAX_INITRD_BYTES: u64 = 256 << 20;

/// The strings that `/init` is searched for, and what each one means.
const INIT_KEYWORDS: [(&str, &str); 5] = [
    ("proxmox.iso", "takes /proxmox.iso (netboot)"),
    ("cd-id", "compares the id of the install media"),
    ("/sys/block", "looks at block devices"),
    ("unconfigured.sh", "starts unconfigured.sh"),
    ("root=", "knows root= (never pass it)"),
];

/// The verdicts of probes 5 and 6.
pub(crate) fn probe(image: &IsoImage, initrd: Option<&IsoEntry>) -> (Result<Verdict>, Verdict) {
    match read_and_scan(image, initrd) {
        Ok(scan) => {
            let text = format!("segments: {}", scan.formats.join(", "));
            (Ok((ProbeLevel::Ok, text)), probe_media_search(&scan))
        }
        Err(error) => {
            let unknown = "not looked at, because the initrd can't be read";
            (Err(error), (ProbeLevel::Note, unknown.into()))
        }
    }
}

fn read_and_scan(image: &IsoImage, initrd: Option<&IsoEntry>) -> Result<InitrdContents> {
    let entry = initrd.context("the initrd of the normal label is not on the image")?;
    let bytes = image.read(entry, MAX_INITRD_BYTES)?;
    let contents = initrd::scan(Cursor::new(bytes), ScanDepth::Whole)
        .with_context(|| format!("looking into {}", entry.path))?;
    ensure!(
        !contents.formats.contains(&"zstd"),
        "{} is packed with zstd, which the kernel of Proxmox VE 3 can't unpack",
        entry.path
    );
    Ok(contents)
}

fn probe_media_search(scan: &InitrdContents) -> Verdict {
    let Some(init) = &scan.init else {
        return (ProbeLevel::Note, "found no /init that can be read".into());
    };
    let has = |word: &str| {
        init.windows(word.len())
            .any(|window| window == word.as_bytes())
    };
    let found: Vec<_> = INIT_KEYWORDS
        .iter()
        .filter(|(word, _)| has(word))
        .map(|(_, meaning)| *meaning)
        .collect();
    let level = if has("unconfigured.sh") && has("proxmox.iso") {
        ProbeLevel::Ok
    } else {
        ProbeLevel::Note
    };
    let summary = list_or(&found, "has no known trace");
    (level, format!("/init {summary}"))
}

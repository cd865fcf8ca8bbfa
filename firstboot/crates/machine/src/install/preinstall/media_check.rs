//! Verifies the install media, so that a bad burn, a read error or a file changed by mistake is
//! found before a disk is touched.
//!
//! The site's region, which is signed with the site key, has the hash of the manifest. The manifest
//! has checksums of all added files, and of the stock files that are run or installed. All of them
//! are read, some hundred MiB. From a CD that takes a minute or two, which the installation wins
//! back because the files stay in the page cache. Stock files have a CRC-32, which takes seconds
//! where SHA-256 would take half a minute on a slow processor.
//!
//! This is no defence against somebody who replaces the programs on the media, since this one would
//! not run then. Only a check from outside is: `cias-builder inspect --verify`.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;

use anyhow::Result;
use cias_host::console::Console;
use cias_host::hex;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_site::region::RegionPayload;
use flate2::Crc;
use serde::Deserialize;
use sha2::{Digest, Sha256};

/// The manifest's path on the install media, and so in the installer's root.
const MANIFEST_PATH: &str = "/cias/manifest.json";
const READ_BUFFER_SIZE: usize = 1 << 18;

/// The parts of the manifest that are needed here.
#[derive(Deserialize)]
struct Manifest {
    files: Vec<AddedFile>,
    #[serde(default)]
    installed: Vec<StockFile>,
    moved: Vec<ReplacedFile>,
}

/// A file that the build added.
#[derive(Deserialize)]
struct AddedFile {
    path: String,
    bytes: u64,
    /// The site's region has none, because its own signature covers it.
    sha256: Option<String>,
}

/// A file of the stock ISO.
#[derive(Deserialize)]
struct StockFile {
    path: String,
    bytes: u64,
    crc32: String,
}

/// A stock file that one of ours has replaced, such as an older package. The installer no longer
/// reads it.
#[derive(Deserialize)]
struct ReplacedFile {
    from: String,
}

/// [`verify`] in a thread, so that the countdown can run meanwhile.
pub struct MediaCheck {
    percent: Arc<AtomicU64>,
    thread: JoinHandle<Result<usize>>,
}

impl MediaCheck {
    /// Begins to compare the install media, whose files are below `media`, with what was built.
    pub fn start(media: Sysroot, payload: RegionPayload) -> Self {
        let percent = Arc::new(AtomicU64::new(0));
        let shared = Arc::clone(&percent);
        let on_progress = move |now| shared.store(now, Ordering::Relaxed);
        let thread = std::thread::spawn(move || verify(&media, &payload, on_progress));
        Self { percent, thread }
    }

    pub(super) fn describe(&self) -> String {
        let percent = self.percent.load(Ordering::Relaxed);
        format!("Any key still stops it. Checking the install media first: {percent}%")
    }

    pub(super) fn is_finished(&self) -> bool {
        self.thread.is_finished()
    }

    /// Waits for the end of the check, and shows its result.
    pub(super) fn finish(self, console: &Console) -> Result<()> {
        let count = self
            .thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        log::info!("install media: {count} files are as they were built");
        console.print("\ncias: the install media are intact");
        Ok(())
    }
}

/// Refuses install media on which a file differs from the manifest, and returns the number of files
/// checked. `on_progress` is called for each percent.
pub fn verify(
    root: &Sysroot,
    payload: &RegionPayload,
    mut on_progress: impl FnMut(u64),
) -> Result<usize> {
    let manifest = manifest(root, payload)?;
    let added = || {
        manifest
            .files
            .iter()
            .filter_map(|file| Some((file, file.sha256.as_ref()?)))
    };
    let total = added()
        .map(|(file, _)| file.bytes)
        .chain(manifest.installed.iter().map(|file| file.bytes))
        .sum::<u64>();

    let mut bytes_done = 0;
    let mut reported_percent = 0;
    let mut advance = |bytes: &[u8]| {
        bytes_done += bytes.len() as u64;
        let percent = bytes_done * 100 / total.max(1);
        if percent > reported_percent {
            reported_percent = percent;
            on_progress(percent);
        }
    };

    for (file, wanted) in added() {
        let mut hasher = Sha256::new();
        read_in_chunks(root, &file.path, |bytes| {
            hasher.update(bytes);
            advance(bytes);
        })?;
        ensure_checksum(&file.path, wanted, &hex::encode(hasher.finalize()))?;
    }
    for file in &manifest.installed {
        let mut crc = Crc::new();
        read_in_chunks(root, &file.path, |bytes| {
            crc.update(bytes);
            advance(bytes);
        })?;
        ensure_checksum(&file.path, &file.crc32, &format!("{:08x}", crc.sum()))?;
    }

    Ok(added().count() + manifest.installed.len())
}

fn manifest(root: &Sysroot, payload: &RegionPayload) -> Result<Manifest> {
    let mut bytes = Vec::new();
    read_in_chunks(root, MANIFEST_PATH, |more| bytes.extend(more))?;
    ensure_checksum(
        MANIFEST_PATH,
        &payload.manifest_sha256,
        &hex::encode(Sha256::digest(&bytes)),
    )?;

    let mut manifest: Manifest = serde_json::from_slice(&bytes)
        .map_err(|_| refusal(MANIFEST_PATH, "is of another version"))?;
    let moved: HashSet<String> = manifest.moved.drain(..).map(|moved| moved.from).collect();
    manifest
        .installed
        .retain(|file| !moved.contains(&file.path));
    Ok(manifest)
}

/// Passes the content of a file to `consume`, chunk by chunk.
fn read_in_chunks(root: &Sysroot, path: &str, mut consume: impl FnMut(&[u8])) -> Result<()> {
    let mut read = || -> io::Result<()> {
        let mut file = File::open(root.path(path))?;
        let mut buffer = vec![0; READ_BUFFER_SIZE];
        loop {
            match file.read(&mut buffer)? {
                0 => return Ok(()),
                count => consume(&buffer[..count]),
            }
        }
    };
    read().map_err(|error| refusal(path, &format!("can't be read ({error})")))
}

fn ensure_checksum(path: &str, wanted: &str, found: &str) -> Result<()> {
    if found == wanted {
        Ok(())
    } else {
        Err(refusal(path, "is not what was built"))
    }
}

fn refusal(path: &str, what: &str) -> anyhow::Error {
    ErrorClass::Refused.error(format!(
        "{path} on the medium {what}: no disk was touched; write the install media again, and if that does not help \
         build the ISO again"
    ))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::{Value, json};

    use super::*;

    /// Install media with one added file and one stock package, and the payload of their region.
    fn install_media() -> (tempfile::TempDir, Sysroot, RegionPayload) {
        let directory = tempfile::tempdir().unwrap();
        let root = Sysroot::new(directory.path());
        for (path, bytes) in [
            ("/cias/cias-firstboot", "abc"),
            ("/proxmox/packages/a.deb", "123456789"),
        ] {
            fs::create_dir_all(root.path(path).parent().unwrap()).unwrap();
            fs::write(root.path(path), bytes).unwrap();
        }
        let payload = with_manifest(&root, &manifest());
        (directory, root, payload)
    }

    fn manifest() -> Value {
        json!({
            "files": [
                {"path": "/cias/cias-firstboot", "bytes": 3, "mode": "0755",
                 "sha256": "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"},
                {"path": "/cias/site.bin", "bytes": 9, "mode": "0600"},
            ],
            "installed": [{"path": "/proxmox/packages/a.deb", "bytes": 9, "crc32": "cbf43926"}],
            "moved": [{"from": "/usr/bin/xinit", "to": "/usr/bin/xinit.vendor"}],
        })
    }

    /// Writes a manifest, and returns the payload that matches it.
    fn with_manifest(root: &Sysroot, manifest: &Value) -> RegionPayload {
        let manifest = manifest.to_string();
        fs::write(root.path(MANIFEST_PATH), &manifest).unwrap();
        RegionPayload {
            build_id: "0123456789abcdef".into(),
            manifest_sha256: hex::encode(Sha256::digest(manifest)),
            site_toml: String::new(),
        }
    }

    #[test]
    fn intact_media_pass_and_report_progress() {
        let (_directory, root, payload) = install_media();
        let mut progress = Vec::new();
        assert_eq!(
            verify(&root, &payload, |percent| progress.push(percent)).unwrap(),
            2
        );
        assert_eq!(progress, [25, 100]);
    }

    #[test]
    fn a_changed_or_missing_file_is_refused_and_named() {
        for path in [
            MANIFEST_PATH,
            "/cias/cias-firstboot",
            "/proxmox/packages/a.deb",
        ] {
            let (_directory, root, payload) = install_media();
            let mut bytes = fs::read(root.path(path)).unwrap();
            bytes[1] ^= 1;
            fs::write(root.path(path), bytes).unwrap();
            let changed = verify(&root, &payload, |_| ()).unwrap_err();
            fs::remove_file(root.path(path)).unwrap();
            let missing = verify(&root, &payload, |_| ()).unwrap_err();
            for (error, what) in [
                (changed, "is not what was built"),
                (missing, "can't be read"),
            ] {
                assert_eq!(ErrorClass::of(&error), ErrorClass::Refused);
                let text = error.to_string();
                assert!(
                    text.starts_with(&format!("{path} on the medium {what}")),
                    "{text}"
                );
                assert!(text.contains("write the install media again"), "{text}");
            }
        }
    }

    #[test]
    fn a_package_that_gave_way_to_a_newer_one_is_not_looked_for() {
        let (_directory, root, _) = install_media();
        let old = json!({"path": "/proxmox/packages/old.deb", "bytes": 9, "crc32": "cbf43926"});
        let mut manifest = manifest();
        manifest["installed"].as_array_mut().unwrap().push(old);
        let aside =
            json!({"from": "/proxmox/packages/old.deb", "to": "/proxmox/packages/old.deb.vendor"});
        manifest["moved"].as_array_mut().unwrap().push(aside);
        let payload = with_manifest(&root, &manifest);
        let mut progress = Vec::new();
        assert_eq!(
            verify(&root, &payload, |percent| progress.push(percent)).unwrap(),
            2
        );
        assert_eq!(progress, [25, 100]);
    }

    #[test]
    fn a_manifest_need_not_list_stock_files() {
        let (_directory, root, _) = install_media();
        let mut manifest = manifest();
        manifest.as_object_mut().unwrap().remove("installed");
        let payload = with_manifest(&root, &manifest);
        assert_eq!(verify(&root, &payload, |_| ()).unwrap(), 1);
    }
}

//! Downloads source archives from a Debian mirror. Each is checked against its pinned SHA-256, so
//! the mirror need not be trusted.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Runner;

use super::MirrorArgs;
use super::catalog::SourceArchive;
use crate::io::copy::hash_bytes;
use crate::io::host_tools::{APT_HELPER, CURL};
use crate::payload::mirrors;

const DOWNLOAD_TIMEOUT: Duration = Duration::from_mins(15);

/// Returns the path of `archive` in `directory`, after downloading it unless it is there already.
pub(crate) fn fetch_source_archive(
    runner: &dyn Runner,
    archive: &SourceArchive,
    mirror: &MirrorArgs,
    directory: &Path,
) -> Result<PathBuf> {
    let path = directory.join(archive.file_name());
    if std::fs::read(&path).is_ok_and(|bytes| hash_bytes(&bytes) == archive.sha256) {
        return Ok(path);
    }

    let candidates = match &mirror.mirror {
        Some(url) => vec![url.clone()],
        None => mirrors::of_host(runner)
            .into_iter()
            .chain(mirror.of_iso.clone())
            .collect(),
    };
    let bytes = mirrors::try_each(&candidates, |mirror| {
        download_verified(runner, archive, mirror, directory)
    })?;
    files::write(&path, bytes, 0o644)?;
    Ok(path)
}

fn download_verified(
    runner: &dyn Runner,
    archive: &SourceArchive,
    mirror: &str,
    directory: &Path,
) -> Result<Vec<u8>> {
    let url = format!("{mirror}/{}", archive.pool_path);
    let bytes = download(runner, &url, directory)?;

    let found = hash_bytes(&bytes);
    if found != archive.sha256 {
        return Err(ErrorClass::BadInput.error(format!(
            "{url}: found the SHA-256 {found}, wanted {}: this is not Debian's file; name \
             another mirror with --mirror URL",
            archive.sha256
        )));
    }
    Ok(bytes)
}

fn download(runner: &dyn Runner, url: &str, directory: &Path) -> Result<Vec<u8>> {
    let temporary = crate::io::cache::temp_dir_for_apt(directory)?;
    let path = temporary.path().join("download");
    let target = path.display().to_string();

    // apt's downloader follows the host's settings for proxies and credentials.
    let call = if APT_HELPER.find().is_some() {
        APT_HELPER
            .command()?
            .args(["-q", "download-file", url, &target])
    } else {
        CURL.command()?
            .args(["--fail", "--silent", "--show-error", "--location"])
            .args(["--output", &target, "--url", url])
    };
    let output = runner.output(&call.timeout(DOWNLOAD_TIMEOUT))?;
    if output.code != 0 {
        return Err(ErrorClass::Failed.error(format!(
            "could not download {url} ({}): try again, or name a Debian mirror or archive that \
             has this file with --mirror URL",
            output.stderr_summary()
        )));
    }

    std::fs::read(&path).with_context(|| format!("reading the download of {url}"))
}

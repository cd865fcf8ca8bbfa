//! A stand-in for `download-url`, for the content type `import`. Read in the source.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use sha2::{Digest, Sha256, Sha512};

use crate::host::Host;
use crate::pve9::guests::cloud_image::QCOW2_MAGIC;
use crate::pve9::options::Options;
use crate::pve9::{read_text, storage};

pub const OPTIONS: &str = "checksum checksum-algorithm content filename url";

pub fn download_url(host: &Host, id: &str, options: &Options) -> Result<()> {
    options.require_one_of("content", &["import"])?;
    options.require_one_of("checksum-algorithm", &["sha256", "sha512"])?;
    let storage = storage::find(host, id)?;
    ensure!(
        storage::holds(&storage, "import"),
        "storage '{id}' is not configured for content-type 'import'"
    );
    let name = options.text("filename");
    if !["qcow2", "raw", "vmdk"].contains(&name.rsplit('.').next().unwrap_or_default()) {
        return Err(options.invalid("filename", "invalid filename or wrong extension"));
    }
    let directory = storage::activate(host, &storage)?.join("import");
    fs::create_dir_all(&directory)?;

    let partial = directory.join(format!("{name}.tmp_dwnl.{}", std::process::id()));
    match fetch(host, &partial, options) {
        Ok(()) => fs::rename(partial, directory.join(name))?,
        // The work is a task, whose failure does not change the exit code of pvesh.
        Err(error) => {
            eprintln!("{error:#}");
            fs::remove_file(partial)?;
        }
    }
    Ok(())
}

fn fetch(host: &Host, file: &Path, options: &Options) -> Result<()> {
    let mut wget = host.command("wget");
    wget.args(["--progress=dot:giga", "-O"])
        .arg(file)
        .arg(options.text("url"));
    let settings = read_text(host, "/etc/pve/datacenter.cfg");
    if let Some(proxy) = settings
        .lines()
        .find_map(|it| it.strip_prefix("http_proxy:"))
    {
        wget.env("http_proxy", proxy.trim())
            .env("https_proxy", proxy.trim());
    }
    let output = wget.output().context("running wget")?;
    print!("{}", String::from_utf8_lossy(&output.stderr));
    if let Some(signal) = output.status.signal() {
        bail!("download failed: got signal {signal}");
    }
    let code = output.status.code().unwrap_or_default();
    ensure!(code == 0, "download failed: exit code {code}");

    let bytes = fs::read(file)?;
    let found = match options.text("checksum-algorithm") {
        "sha256" => base16ct::lower::encode_string(&Sha256::digest(&bytes)),
        _ => base16ct::lower::encode_string(&Sha512::digest(&bytes)),
    };
    let wanted = options.text("checksum");
    ensure!(
        found.eq_ignore_ascii_case(wanted),
        "checksum mismatch: got '{found}' != expect '{wanted}'"
    );
    ensure!(
        !options.text("filename").ends_with("qcow2") || bytes.starts_with(QCOW2_MAGIC),
        "failed to verify file: failed to query file information with qemu-img"
    );
    Ok(())
}

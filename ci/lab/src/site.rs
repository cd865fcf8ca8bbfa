//! The lab's site: made by `cias-builder init` like anybody's, then changed where the lab differs.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::runner::{Command, HostRunner, Runner};
use toml_edit::{DocumentMut, value};

/// Root's password in the lab.
pub(crate) const ROOT_PASSWORD: &str = "lab-password";

/// Serial number of the disk that becomes the system's.
pub(crate) const SYSTEM_DISK_SERIAL: &str = "SYSTEM";

/// Serial number of the server that the site pins as the founder.
pub(crate) const FOUNDER_SERIAL: &str = "LAB-FOUNDER";

/// The programs under test, as the lab's own build left them.
#[derive(Clone, Debug)]
pub struct ProgramsUnderTest {
    /// `cias-builder`.
    pub builder: PathBuf,
    /// The static `cias-firstboot`.
    pub firstboot: PathBuf,
}

/// A site file and the key with which the lab reaches its nodes.
#[derive(Clone, Debug)]
pub(crate) struct LabSite {
    /// The site file.
    pub(crate) file: PathBuf,
    /// A private key for root on every node.
    pub(crate) key: PathBuf,
    /// The archive of the gateway VM, if that goes onto the image.
    pub(crate) gateway: Option<PathBuf>,
}

impl LabSite {
    /// The site that was made in `directory`.
    pub(crate) fn in_directory(directory: &Path) -> Self {
        Self {
            file: directory.join("site.toml"),
            key: directory.join("key"),
            gateway: None,
        }
    }
}

pub(crate) fn root_password_hash() -> Result<String> {
    let command = Command::new("openssl")
        .args(["passwd", "-6", "-stdin"])
        .stdin(ROOT_PASSWORD);
    Ok(HostRunner::unrestricted()
        .run(&command)?
        .stdout
        .trim()
        .to_owned())
}

/// Makes a site in `directory`; `change` edits the file before it is used.
pub(crate) fn make(
    programs: &ProgramsUnderTest,
    directory: &Path,
    change: impl FnOnce(&mut DocumentMut),
) -> Result<LabSite> {
    std::fs::create_dir_all(directory)
        .with_context(|| format!("making {}", directory.display()))?;
    let host = HostRunner::unrestricted();
    let site = LabSite::in_directory(directory);
    let file = site.file.display().to_string();

    let hash = root_password_hash()?;
    let init = [
        "init",
        "--force",
        "--out",
        &file,
        "--mail",
        "admin@example.com",
        "--accept-eula",
        "--password-hash",
        &hash,
    ];
    host.run(&Command::new(programs.builder.display().to_string()).args(init))?;

    let text = std::fs::read_to_string(&site.file).context("reading the lab's site")?;
    let mut document: DocumentMut = text.parse().context("parsing the lab's site")?;
    open_to_lab(&mut document, &site.key)?;
    document["network"]["gateway"] = value(crate::net::LAB_ADDRESS);
    // Scenarios count on these priorities.
    document["role"]["priority"] = value(50);
    document["role"]["founder"]["serial"] = value(FOUNDER_SERIAL);
    document["install"]["disk"]["serial"] = value(SYSTEM_DISK_SERIAL);
    follow_original_plan(&mut document);
    document["status_page"]["admin_networks"] = value(toml_edit::Array::from_iter(["10.0.0.0/24"]));
    document["moosefs"]["trash_time"] = value(3600);
    document["install"]["countdown"] = value(2);
    change(&mut document);
    files::write(&site.file, document.to_string(), 0o600)?;
    Ok(site)
}

/// The scenarios also test what the original plan does at a risk, and no default does.
fn follow_original_plan(site: &mut DocumentMut) {
    site["install"]["filesystem"] = value("ext3");
    site["watch"]["minutes"] = value(30);
    site["guests"]["restore_minutes"] = value("auto");
    site["power"]["ups_only"] = value(false);
}

/// The least that the lab must change in a site: root accepts a new ssh key, which is written to
/// `key`, and the nodes ping nothing outside the lab.
pub(crate) fn open_to_lab(site: &mut DocumentMut, key: &Path) -> Result<()> {
    let public_file = key.with_extension("pub");
    files::remove(key)?;
    files::remove(&public_file)?;
    let generate =
        Command::new("ssh-keygen").args(["-q", "-t", "ecdsa", "-b", "256", "-N", "", "-f"]);
    HostRunner::unrestricted().run(&generate.arg(key.display().to_string()))?;

    let public = std::fs::read_to_string(&public_file).context("reading the lab's key")?;
    site["site"]["ssh_keys"] = value(toml_edit::Array::from_iter([public.trim()]));
    // Earlier releases do not have this section.
    if site.contains_key("power") {
        site["power"]["targets"] = value(toml_edit::Array::new());
    }
    Ok(())
}

/// Remasters `base` for the site.
pub(crate) fn remaster(
    programs: &ProgramsUnderTest,
    base: &crate::base::BaseImage,
    site: &LabSite,
    out: &Path,
) -> Result<()> {
    let shown = |path: &Path| path.display().to_string();
    let call = Command::new(shown(&programs.builder)).args([
        "build",
        "--force",
        "--iso",
        &shown(&base.iso),
        "--sha256",
        base.checksum_line()?.trim(),
        "--site",
        &shown(&site.file),
    ]);
    let call = call.args([
        "--firstboot",
        &shown(&programs.firstboot),
        "--out",
        &shown(out),
    ]);
    let call = call.args(base.package_options());
    let call = call.args(
        site.gateway
            .iter()
            .flat_map(|archive| ["--gateway".to_owned(), shown(archive)]),
    );
    HostRunner::unrestricted()
        .run(&call.timeout(crate::wait::scaled(std::time::Duration::from_mins(10))))?;
    Ok(())
}

//! The last step inside Proxmox's installer. It stores root's password, the site and the logs, and
//! at the very end the marker of a finished installation.
//!
//! The boot loader is written and the target is still mounted; a failure here fails the
//! installation.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::runner::{Command, Runner};
use cias_host::shadow::{SHADOW_FILE, with_root_hash};
use cias_host::system::Sysroot;
use cias_platform::{Platform, init, installer};
use cias_site::gateway::{ARCHIVE_EXTENSIONS, ARCHIVE_ON_MEDIA, ARCHIVE_ON_NODE};
use cias_site::region;
use serde_json::json;

use super::preinstall::{WORK_DIR, marker, read_site_region};
use super::system_volume;
use super::unattended::PROXMOX_INSTALLER_LOG;

/// `MooseFS`'s init scripts, under their upstream and their Debian names. Debian's start their
/// daemon at every boot with whatever configuration exists, which would run a metadata server on
/// each node. A later step that needs a daemon enables its script or calls it directly.
const MOOSEFS_INIT_SCRIPTS: [&str; 8] = [
    "mfs-cgiserv",
    "mfs-chunkserver",
    "mfs-master",
    "mfs-metalogger",
    "moosefs-cgiserv",
    "moosefs-chunkserver",
    "moosefs-master",
    "moosefs-metalogger",
];

#[derive(Clone, Debug)]
pub struct PostinstallOptions {
    /// The installer's own root, which has the devices.
    pub root: Sysroot,
    /// Where the installed system is mounted.
    pub target: PathBuf,
    /// The file with the site's region.
    pub region: PathBuf,
    /// The log of Proxmox's installer.
    pub installer_log: PathBuf,
    /// Preinstall's log: which disks were seen, and why each was refused.
    pub preinstall_log: PathBuf,
}

impl Default for PostinstallOptions {
    fn default() -> Self {
        Self {
            root: Sysroot::default(),
            target: "/target".into(),
            region: region::REGION_PATH.into(),
            installer_log: PROXMOX_INSTALLER_LOG.into(),
            preinstall_log: Path::new(WORK_DIR).join("preinstall.log"),
        }
    }
}

/// The marker of a finished installation.
#[derive(Debug)]
pub struct MarkerFile {
    pub(super) name: String,
    text: String,
}

impl MarkerFile {
    pub(super) fn write_to(&self, directory: &Path) -> Result<()> {
        files::write(&directory.join(&self.name), &self.text, 0o644)
    }
}

/// Finishes the installed system, and returns the marker that it has written to `/boot`.
pub fn postinstall(options: &PostinstallOptions, runner: &dyn Runner) -> Result<MarkerFile> {
    let installer = installer::of(Platform::of(&Sysroot::new(&options.target)));
    let (payload, site) = read_site_region(&options.region)?;
    let in_target = |path: &str| options.target.join(path.trim_start_matches('/'));

    let shadow = in_target(SHADOW_FILE);
    let text = std::fs::read_to_string(&shadow)
        .with_context(|| format!("reading {}", shadow.display()))?;
    let text = with_root_hash(&text, &site.site.root_password_hash).context(
        "found no root in /etc/shadow of the target: Proxmox's installation is not complete",
    )?;
    files::rewrite(&shadow, text)?;

    if !site.site.ssh_keys.is_empty() {
        files::create_dir(&in_target("/root/.ssh"), 0o700)?;
        files::write(
            &in_target("/root/.ssh/authorized_keys"),
            site.site.ssh_keys.join("\n") + "\n",
            0o600,
        )?;
    }

    files::create_dir(&in_target("/etc/cias"), 0o700)?;
    files::write(&in_target("/etc/cias/site.toml"), &payload.site_toml, 0o600)?;
    let build = json!({"schema": 1, "build_id": payload.build_id, "version": env!("CARGO_PKG_VERSION"), "site": site.site.cluster_name});
    let build = serde_json::to_string_pretty(&build).context("writing JSON")? + "\n";
    files::write(&in_target("/etc/cias/build.json"), &build, 0o600)?;
    files::create_dir(&in_target("/var/log/cias"), 0o755)?;
    // The automated installer has several logs, which only `cias install` joins into one.
    if !installer.takes_answer_file || options.installer_log.exists() {
        copy_log(
            &options.installer_log,
            &in_target("/var/log/cias/install.log"),
        )?;
    }
    // There is no such log if Proxmox's installer was run by hand.
    if options.preinstall_log.exists() {
        copy_log(
            &options.preinstall_log,
            &in_target("/var/log/cias/preinstall.log"),
        )?;
    }
    if site.gateway.is_some() {
        let archive_name = Path::new(ARCHIVE_ON_MEDIA).file_name().unwrap_or_default();
        let beside_region = options.region.with_file_name(archive_name);
        copy_gateway_archive(&beside_region, &in_target(ARCHIVE_ON_NODE))?;
    }
    for template in &site.template {
        // Every server gets the image, because any of them may be the Master. A download has none.
        let image = options.region.with_file_name(template.image_name());
        if image.exists() {
            copy_large_file(&image, &in_target(&template.image_on_node()))?;
        }
    }

    if installer.installs_sysvinit {
        disable_moosefs_services(&options.target, runner)?;
    }

    if let Some(gib) = site.disks.system_volume_gib {
        system_volume::create(&options.root, runner, gib)?;
    }

    // The marker may appear only after everything else, ours and Proxmox's, is on the disk.
    runner.run(&Command::new("sync"))?;
    let marker = MarkerFile {
        name: format!("{}{}", marker::MARKER_PREFIX, payload.build_id),
        text: build,
    };
    marker.write_to(&in_target("/boot"))?;
    Ok(marker)
}

/// Keeps `MooseFS`'s services from starting at the first boot, before a step has configured them.
/// This must come after all packages are configured, since their own scripts would undo it.
fn disable_moosefs_services(target: &Path, runner: &dyn Runner) -> Result<()> {
    let target_root = Sysroot::new(target);
    for service in MOOSEFS_INIT_SCRIPTS {
        // `update-rc.d` fails for a script that has no link at all.
        if init::has_start_link(&target_root, service) {
            init::disable_in_chroot(runner, &target.display().to_string(), service)?;
        }
    }
    Ok(())
}

/// Copies the gateway VM's archive, if there is one. Both paths lack the extension. Every server
/// gets it, because any of them may become the founder.
fn copy_gateway_archive(archive: &Path, to: &Path) -> Result<()> {
    let candidate = |extension: &'static str| (extension, archive.with_extension(&extension[1..]));
    let Some((extension, from)) = ARCHIVE_EXTENSIONS
        .map(candidate)
        .into_iter()
        .find(|(_, from)| from.exists())
    else {
        return Ok(());
    };

    copy_large_file(&from, &to.with_extension(&extension[1..]))
}

fn copy_large_file(from: &Path, to: &Path) -> Result<()> {
    files::create_dir(&to.with_file_name(""), 0o755)?;
    files::write_with(to, 0o600, |file| {
        std::fs::File::open(from)
            .and_then(|mut source| std::io::copy(&mut source, file))
            .with_context(|| format!("copying {}", from.display()))?;
        Ok(())
    })
}

fn copy_log(log: &Path, copy: &Path) -> Result<()> {
    files::write(copy, files::read(log)?, 0o600)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use cias_platform::programs::Fake;
    use cias_site::region::RegionPayload;

    use super::*;

    #[test]
    fn the_gateways_archive_is_kept_with_its_extension_if_the_install_media_have_one() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        copy_gateway_archive(&at("gateway"), &at("dump/cias-gateway")).unwrap();
        assert!(!at("dump").exists());
        std::fs::write(at("gateway.vma.lzo"), "archive").unwrap();
        copy_gateway_archive(&at("gateway"), &at("dump/cias-gateway")).unwrap();
        assert_eq!(
            std::fs::read_to_string(at("dump/cias-gateway.vma.lzo")).unwrap(),
            "archive"
        );
    }

    #[test]
    fn the_marker_comes_last_and_secrets_are_for_root_only() {
        let directory = tempfile::tempdir().unwrap();
        let target = directory.path().join("target");
        for path in ["etc", "boot", "root", "var/log"] {
            std::fs::create_dir_all(target.join(path)).unwrap();
        }
        std::fs::write(target.join("etc/shadow"), "root:*:1::::::\n").unwrap();
        std::fs::set_permissions(
            target.join("etc/shadow"),
            std::fs::Permissions::from_mode(0o640),
        )
        .unwrap();
        let payload = RegionPayload {
            build_id: "00ff".into(),
            manifest_sha256: String::new(),
            site_toml: cias_site::testing::example(),
        };
        let region = directory.path().join("site.bin");
        std::fs::write(&region, region::encode(&payload).unwrap()).unwrap();
        let at = |name: &str| directory.path().join(name);
        std::fs::create_dir_all(target.join("etc/rc3.d")).unwrap();
        for link in [
            "S02moosefs-master",
            "S20mfs-chunkserver",
            "K01mfs-master",
            "S02ssh",
        ] {
            std::fs::write(target.join("etc/rc3.d").join(link), "").unwrap();
        }
        let options = PostinstallOptions {
            root: Sysroot::new(at("")),
            target: target.clone(),
            region,
            installer_log: at("install.log"),
            preinstall_log: at("preinstall.log"),
        };
        assert!(
            postinstall(&options, &Fake::default()).is_err(),
            "without a log it is no installation"
        );
        assert!(!target.join("boot/cias-installed-00ff").exists());
        std::fs::write(&options.installer_log, "log").unwrap();
        std::fs::write(&options.preinstall_log, "own").unwrap();
        let fake = Fake::default();
        postinstall(&options, &fake).unwrap();
        assert!(target.join("boot/cias-installed-00ff").exists());
        let held =
            |service: &str| format!("chroot {} update-rc.d {service} disable", target.display());
        assert_eq!(
            fake.lines(),
            [
                held("mfs-chunkserver"),
                held("moosefs-master"),
                "sync".into()
            ]
        );
        assert!(
            std::fs::read_to_string(target.join("etc/shadow"))
                .unwrap()
                .starts_with("root:$6$")
        );
        assert_eq!(
            std::fs::read_to_string(target.join("var/log/cias/preinstall.log")).unwrap(),
            "own"
        );
        let mode = |path: &str| {
            std::fs::metadata(target.join(path))
                .unwrap()
                .permissions()
                .mode()
                & 0o777
        };
        assert_eq!(
            (
                mode("etc/cias"),
                mode("etc/cias/site.toml"),
                mode("etc/shadow")
            ),
            (0o700, 0o600, 0o640)
        );
        assert_eq!(
            std::fs::read_to_string(target.join("etc/cias/site.toml")).unwrap(),
            payload.site_toml
        );
    }
}

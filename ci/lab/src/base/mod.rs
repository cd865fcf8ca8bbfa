//! `lab base`: a stand-in of the Proxmox VE 3.2 image, in the stock layout, from Debian 12
//! packages.
//!
//! Everything is cached below the work directory under a key of its inputs: a second run only
//! compares keys.

mod apt;
mod image;
mod kernel;
mod key;
mod node;
mod packages;
mod roots;
pub mod shipped;
pub(crate) mod sources;
mod strict;
mod variant;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;
use cias_host::runner::{Command, HostRunner, Runner};
pub(crate) use node::KERNEL_ARGS;
pub use variant::ImageVariant;

use crate::cache;

/// The date of everything that the lab builds, in seconds since 1970: 10 March 2014.
pub(crate) const BUILD_EPOCH: u64 = 1_394_409_600;

/// Where the lab works and what it builds from.
#[derive(Clone, Debug)]
pub struct BaseOptions {
    /// Directory for caches and images, below `target`.
    pub work: PathBuf,
    /// A tree of the stock installer to put on the image instead of the stand-in.
    pub installer: Option<PathBuf>,
    /// The static program of the cluster's stand-ins.
    pub standins: PathBuf,
    /// Which image.
    pub variant: ImageVariant,
}

impl BaseOptions {
    /// Fails unless the program of the stand-ins has been built.
    pub(crate) fn require_standins(&self) -> Result<()> {
        if self.standins.exists() {
            return Ok(());
        }
        Err(ErrorClass::MissingTool.error(format!(
            "{} is missing: run `ci/build`, or name it with --standins",
            self.standins.display()
        )))
    }
}

/// What `lab base` made, or found already made.
#[derive(Clone, Debug)]
pub struct BaseImage {
    /// The image.
    pub iso: PathBuf,
    /// Directory with the Debian packages that a site adds, if it adds any.
    pub(crate) site_packages: Option<PathBuf>,
    /// Which image it is.
    pub variant: ImageVariant,
}

impl BaseImage {
    /// The image's line in a `SHA256SUMS`.
    pub(crate) fn checksum_line(&self) -> Result<String> {
        let sha256sum = Command::new("sha256sum").arg(self.iso.display().to_string());
        Ok(HostRunner::unrestricted().run(&sha256sum)?.stdout)
    }

    /// Gives `directory` the two files that the quickstart downloads.
    pub(crate) fn download_to(&self, directory: &Path) -> Result<()> {
        // A link, because the image is large, and nobody writes to it.
        std::fs::hard_link(&self.iso, directory.join("proxmox-ve.iso"))
            .context("linking the image")?;
        write_file(directory, "SHA256SUMS", 0o644, self.checksum_line()?)
    }

    /// The options with which `cias-builder build` gets the packages that this variant is to have.
    pub(crate) fn package_options(&self) -> Vec<String> {
        let mut options = Vec::new();
        if let Some(directory) = &self.site_packages {
            options.extend(["--packages".to_owned(), directory.display().to_string()]);
        }
        if !self.variant.has_services() {
            options.extend(["--without", "keepalived"].map(str::to_owned));
        }
        options
    }
}

/// Makes the image, unless it is there already.
pub fn ensure(options: &BaseOptions) -> Result<BaseImage> {
    options.require_standins()?;
    let workspace = BuildWorkspace::below(&options.work)?;

    let variant = options.variant;
    let key = key::image_cache_key(&workspace, options)?;
    let iso = workspace.cache.join(format!("base-{key}.iso"));
    if !iso.exists() {
        let kernel = kernel::ensure(&workspace, variant.kernel(), variant.modules())?;
        let installer = roots::ensure(&workspace, "installer", roots::INSTALLER_PACKAGES)?;
        let node = roots::ensure(
            &workspace,
            "node",
            &[roots::NODE_PACKAGES, variant.packages()].concat(),
        )?;
        image::build(
            &workspace,
            &image::ImageParts {
                kernel,
                installer,
                node,
                standins: &options.standins,
                stock_installer: options.installer.as_deref(),
                variant,
            },
            &iso,
        )?;
    }

    let site_packages = packages::site_packages(&workspace, &iso, variant)?;
    Ok(BaseImage {
        iso,
        site_packages,
        variant,
    })
}

/// A tar of the minimal Debian `suite` with apt, from this machine's mirror. It lies beside the image.
pub(crate) fn minimal_debian_tar(base: &BaseImage, suite: &str) -> Result<PathBuf> {
    let workspace = BuildWorkspace::for_image(base)?;
    let host_suite = workspace.shell(". /etc/os-release && echo -n \"$VERSION_CODENAME\"")?;
    let apt_sources = sources::for_release(&workspace.apt_sources()?, &host_suite, suite);
    let bootstrap = format!(
        "mmdebstrap --quiet --variant=minbase --include=apt \
         --aptopt=\"$(apt-config dump Acquire::Check-Valid-Until Acquire::Check-Date)\" \
         {suite} root.tar debian.sources"
    );

    let key = cache::key(&[bootstrap.as_bytes(), apt_sources.as_bytes()]);
    let directory = workspace.cache.join(format!("minimal-debian-{key}"));
    make_atomically(&directory, |part| {
        write_file(part, "debian.sources", 0o644, &apt_sources)?;
        workspace.shell_in(part, &bootstrap)?;
        Ok(())
    })?;
    Ok(directory.join("root.tar"))
}

/// A directory beside the image with the `vmlinuz` and `initrd.img` of a guest with this `init`.
pub(crate) fn guest_boot_files(base: &BaseImage, init: &str) -> Result<PathBuf> {
    let workspace = BuildWorkspace::for_image(base)?;
    let kernel = kernel::ensure(
        &workspace,
        ImageVariant::Services.kernel(),
        ImageVariant::Services.modules(),
    )?;
    let key = cache::key(&[base.iso.as_os_str().as_encoded_bytes(), init.as_bytes()]);
    let directory = workspace.cache.join(format!("guest-boot-{key}"));

    make_atomically(&directory, |part| {
        write_file(
            part,
            "vmlinuz",
            0o644,
            std::fs::read(kernel.directory.join("vmlinuz"))?,
        )?;
        image::write_initrd(
            &workspace,
            &kernel,
            &["virtio_pci", "virtio_blk", "crc32c_generic", "ext4"],
            init,
            &part.join("initrd.img"),
        )
    })?;
    Ok(directory)
}

/// Where caches are, and how commands are run.
pub(crate) struct BuildWorkspace {
    pub(crate) cache: PathBuf,
    host: HostRunner<'static>,
}

impl BuildWorkspace {
    /// The workspace of the lab that works in the directory `work`.
    pub(crate) fn below(work: &Path) -> Result<Self> {
        let cache =
            std::path::absolute(work.join("cache")).context("finding the work directory")?;
        std::fs::create_dir_all(&cache).with_context(|| format!("making {}", cache.display()))?;
        Ok(Self {
            cache,
            host: HostRunner::unrestricted(),
        })
    }

    /// The workspace in which `base` was built.
    fn for_image(base: &BaseImage) -> Result<Self> {
        let cache = base.iso.parent().context("finding the cache")?.to_owned();
        Ok(Self {
            cache,
            host: HostRunner::unrestricted(),
        })
    }

    /// Runs a shell pipeline, which fails if any of its parts fails.
    pub(crate) fn shell(&self, line: &str) -> Result<String> {
        let call = Command::new("bash")
            .args(["-euo", "pipefail", "-c", line])
            .timeout(crate::wait::scaled(std::time::Duration::from_mins(15)));
        Ok(self
            .host
            .run(&call.env("SOURCE_DATE_EPOCH", BUILD_EPOCH.to_string()))?
            .stdout)
    }

    /// Runs a shell pipeline in `directory`.
    pub(crate) fn shell_in(&self, directory: &Path, line: &str) -> Result<String> {
        self.shell(&format!("cd {} && {line}", directory.display()))
    }

    /// The machine's own package sources, whatever they are.
    pub(crate) fn apt_sources(&self) -> Result<Vec<sources::AptSource>> {
        let list = self
            .shell("cat \"$({ grep -slE '^(deb |URIs:)' /etc/apt/sources.list.d/*.sources /etc/apt/sources.list || true; } | head -n 1)\"")
            .context("looking for this machine's package sources")?;
        Ok(sources::parse(&list))
    }
}

/// Makes `wanted` under a temporary name and renames it, so that an interrupted run leaves no
/// half-made cache. If another lab is making it, waits for that one.
pub(crate) fn make_atomically(target: &Path, make: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    let _locked = cache::lock(target)?;
    if target.exists() {
        return Ok(());
    }

    let name = target
        .file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned();
    eprintln!("lab: making {name}");
    let start = std::time::Instant::now();

    let part = target.with_file_name(format!(".{name}.part"));
    cache::remove(&part)?;
    make(&part).with_context(|| format!("making {name}"))?;
    std::fs::rename(&part, target).with_context(|| format!("renaming to {}", target.display()))?;

    eprintln!("lab: made {name} in {} s", start.elapsed().as_secs());
    Ok(())
}

/// Writes a file of the image with its mode, and makes its directories.
pub(crate) fn write_file(
    root: &Path,
    path: &str,
    mode: u32,
    content: impl AsRef<[u8]>,
) -> Result<()> {
    use std::os::unix::fs::PermissionsExt;
    let full = root.join(path.trim_start_matches('/'));
    let write = || -> std::io::Result<()> {
        if let Some(parent) = full.parent() {
            std::fs::create_dir_all(parent)?;
        }
        // Writing through a link could change a file outside the tree.
        if full.is_symlink() {
            std::fs::remove_file(&full)?;
        }
        std::fs::write(&full, content)?;
        std::fs::set_permissions(&full, std::fs::Permissions::from_mode(mode))
    };
    write().with_context(|| format!("writing {}", full.display()))
}

//! The programs and files that the builder needs on the workstation: where each distribution keeps
//! them, and which package has them.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;

/// Searched after `PATH`, which lacks them for an ordinary user on Debian and SUSE.
const ADMIN_DIRECTORIES: [&str; 2] = ["/usr/sbin", "/sbin"];

/// A program or file that a package of the workstation's distribution provides.
#[derive(Clone, Copy, Debug)]
pub struct HostTool {
    /// Program names to search for, or absolute paths of files. The first that exists is used.
    candidates: &'static [&'static str],
    /// The package names, or `None` where the distribution has no such package.
    debian: &'static str,
    fedora: Option<&'static str>,
    suse: Option<&'static str>,
}

pub const XORRISO: HostTool = HostTool::same_everywhere(&["xorriso"], "xorriso");

const GRUB_MKIMAGE: HostTool = HostTool {
    candidates: &["grub-mkimage", "grub2-mkimage"],
    debian: "grub-common",
    fedora: Some("grub2-tools"),
    suse: Some("grub2"),
};

/// One of GRUB's files for BIOS boot. The others are in the same directory.
const GRUB_BIOS_FILES: HostTool = HostTool {
    candidates: &[
        "/usr/lib/grub/i386-pc/lnxboot.img",
        "/usr/share/grub2/i386-pc/lnxboot.img",
        "/usr/lib/grub2/i386-pc/lnxboot.img",
    ],
    debian: "grub-pc-bin",
    fedora: Some("grub2-pc-modules"),
    suse: Some("grub2-i386-pc"),
};

/// One of GRUB's files for UEFI. The others are in the same directory.
pub const GRUB_UEFI_FILES: HostTool = HostTool {
    candidates: &[
        "/usr/lib/grub/x86_64-efi/moddep.lst",
        "/usr/share/grub2/x86_64-efi/moddep.lst",
        "/usr/lib/grub2/x86_64-efi/moddep.lst",
    ],
    debian: "grub-efi-amd64-bin",
    fedora: Some("grub2-efi-x64-modules"),
    suse: Some("grub2-x86_64-efi"),
};

pub const DNSMASQ: HostTool = HostTool {
    candidates: &["dnsmasq"],
    debian: "dnsmasq-base",
    fedora: Some("dnsmasq"),
    suse: Some("dnsmasq"),
};

pub const QEMU: HostTool = HostTool {
    candidates: &["qemu-system-x86_64"],
    debian: "qemu-system-x86",
    fedora: Some("qemu-system-x86-core"),
    suse: Some("qemu-x86"),
};

pub const SETPRIV: HostTool = HostTool::same_everywhere(&["setpriv"], "util-linux");

/// iPXE with its own drivers, in the format of a Linux kernel.
pub const IPXE: HostTool = HostTool {
    candidates: &["/usr/lib/ipxe/ipxe.lkrn", "/usr/share/ipxe/ipxe.lkrn"],
    debian: "ipxe",
    fedora: Some("ipxe-bootimgs-x86"),
    suse: Some("ipxe-bootimgs"),
};

/// iPXE for UEFI. The builds that use only the firmware's driver come first: they know every NIC.
pub const UEFI_IPXE: HostTool = HostTool {
    candidates: &[
        "/usr/lib/ipxe/snponly.efi",
        "/usr/share/ipxe/ipxe-snponly-x86_64.efi",
        "/usr/lib/ipxe/ipxe.efi",
        "/usr/share/ipxe/ipxe-x86_64.efi",
    ],
    ..IPXE
};

/// pxelinux with HTTP. It came with syslinux 5, and SUSE has syslinux 4.
pub const PXELINUX: HostTool = HostTool {
    candidates: &[
        "/usr/lib/PXELINUX/lpxelinux.0",
        "/usr/share/syslinux/lpxelinux.0",
    ],
    debian: "pxelinux",
    fedora: Some("syslinux-nonlinux"),
    suse: None,
};

/// The module that [`PXELINUX`] loads first.
pub const PXELINUX_MODULE: HostTool = HostTool {
    candidates: &[
        "/usr/lib/syslinux/modules/bios/ldlinux.c32",
        "/usr/share/syslinux/ldlinux.c32",
    ],
    debian: "syslinux-common",
    fedora: Some("syslinux-nonlinux"),
    suse: None,
};

pub const APT_GET: HostTool = HostTool::not_on_suse(&["apt-get"], "apt");

/// apt's own downloader.
pub const APT_HELPER: HostTool = HostTool::not_on_suse(
    &["/usr/lib/apt/apt-helper", "/usr/libexec/apt/apt-helper"],
    "apt",
);

pub(crate) const GPGV: HostTool = HostTool {
    candidates: &["gpgv"],
    debian: "gpgv",
    fedora: Some("gnupg2"),
    suse: Some("gpg2"),
};

pub const CURL: HostTool = HostTool::same_everywhere(&["curl"], "curl");

pub const MMDEBSTRAP: HostTool = HostTool::not_on_suse(&["mmdebstrap"], "mmdebstrap");

pub const TAR2SQFS: HostTool = HostTool::not_on_suse(&["tar2sqfs"], "squashfs-tools-ng");

pub const DEPMOD: HostTool = HostTool::same_everywhere(&["depmod"], "kmod");

/// Lets an ordinary user run mmdebstrap in a user namespace.
pub const NEWUIDMAP: HostTool = HostTool {
    candidates: &["newuidmap"],
    debian: "uidmap",
    fedora: Some("shadow-utils"),
    suse: Some("shadow"),
};

/// The licence of the C library that is linked into MooseFS and keepalived.
pub(crate) const MUSL_LICENCE: HostTool = HostTool {
    candidates: &[
        "/usr/share/doc/musl/copyright",
        "/usr/share/licenses/musl-libc/COPYRIGHT",
    ],
    debian: "musl",
    fedora: Some("musl-libc"),
    suse: None,
};

/// What compiling MooseFS and keepalived needs. The paths are absolute, because the recipes do not
/// use the user's search path.
pub(crate) const COMPILE_TOOLS: [HostTool; 10] = [
    HostTool::same_everywhere(&["/usr/bin/gcc"], "gcc"),
    HostTool {
        candidates: &["/usr/include/stdio.h"],
        debian: "libc6-dev",
        fedora: Some("glibc-devel"),
        suse: Some("glibc-devel"),
    },
    HostTool {
        candidates: &["/usr/include/linux/types.h"],
        debian: "linux-libc-dev",
        fedora: Some("kernel-headers"),
        suse: Some("linux-glibc-devel"),
    },
    HostTool::same_everywhere(&["/usr/bin/make"], "make"),
    HostTool::same_everywhere(&["/usr/bin/meson"], "meson"),
    HostTool {
        candidates: &["/usr/bin/musl-gcc"],
        debian: "musl-tools",
        fedora: Some("musl-gcc musl-libc-static"),
        suse: None,
    },
    MUSL_LICENCE,
    HostTool::same_everywhere(&["/usr/bin/patch"], "patch"),
    HostTool {
        candidates: &["/usr/bin/pkg-config"],
        debian: "pkg-config",
        fedora: Some("pkgconf-pkg-config"),
        suse: Some("pkg-config"),
    },
    HostTool {
        candidates: &["/usr/bin/xz"],
        debian: "xz-utils",
        fedora: Some("xz"),
        suse: Some("xz"),
    },
];

impl HostTool {
    const fn same_everywhere(candidates: &'static [&'static str], package: &'static str) -> Self {
        Self {
            candidates,
            debian: package,
            fedora: Some(package),
            suse: Some(package),
        }
    }

    const fn not_on_suse(candidates: &'static [&'static str], package: &'static str) -> Self {
        Self {
            suse: None,
            ..Self::same_everywhere(candidates, package)
        }
    }

    /// The path of this tool, if it is installed.
    pub fn find(&self) -> Option<PathBuf> {
        self.candidates.iter().find_map(|candidate| {
            let path = Path::new(candidate);
            if path.is_absolute() {
                path.is_file().then(|| path.to_owned())
            } else {
                find_program(candidate)
            }
        })
    }

    /// The path of this tool, or an error that names the package to install.
    pub fn locate(&self) -> Result<PathBuf> {
        self.find().ok_or_else(|| missing_tools_error(&[*self]))
    }

    /// A call of this program, or the error of [`Self::locate`].
    pub fn command(&self) -> Result<Command> {
        Ok(Command::new(self.locate()?.to_string_lossy()))
    }

    fn package(&self, distribution: Distribution) -> Option<&'static str> {
        match distribution {
            Distribution::Debian | Distribution::Other => Some(self.debian),
            Distribution::Fedora => self.fedora,
            Distribution::Suse => self.suse,
        }
    }

    /// The name of the program or file, for messages.
    fn shown_name(&self) -> String {
        let first = self.candidates[0];
        match first.rsplit_once('/') {
            Some((_, file_name)) => file_name.to_owned(),
            None => self.candidates.join(" or "),
        }
    }
}

/// Fails unless all `tools` are installed. The error has one command that installs all the missing.
pub fn require(tools: &[HostTool]) -> Result<()> {
    let missing: Vec<HostTool> = tools
        .iter()
        .filter(|tool| tool.find().is_none())
        .copied()
        .collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(missing_tools_error(&missing))
}

/// The workstation's GRUB for one kind of firmware.
#[derive(Debug)]
pub struct Grub {
    mkimage: PathBuf,
    directory: PathBuf,
}

impl Grub {
    /// What [`Self::locate`] needs, for [`require`].
    pub const TOOLS: [HostTool; 2] = [GRUB_MKIMAGE, GRUB_BIOS_FILES];

    /// GRUB for a BIOS.
    pub fn locate() -> Result<Self> {
        Self::with_files(GRUB_BIOS_FILES)
    }

    pub(crate) fn locate_for_uefi() -> Result<Self> {
        Self::with_files(GRUB_UEFI_FILES)
    }

    fn with_files(files: HostTool) -> Result<Self> {
        require(&[GRUB_MKIMAGE, files])?;

        let mut directory = files.locate()?;
        directory.pop();
        Ok(Self {
            mkimage: GRUB_MKIMAGE.locate()?,
            directory,
        })
    }

    /// A call that prints GRUB's version.
    pub fn version_command(&self) -> Command {
        Command::new(self.mkimage.to_string_lossy()).arg("--version")
    }

    /// A call of grub-mkimage for a `format` such as `i386-pc`, with the modules' directory set.
    pub fn mkimage(&self, format: &str) -> Command {
        Command::new(self.mkimage.to_string_lossy())
            .args(["-O", format, "-d"])
            .arg(self.directory.to_string_lossy())
    }

    /// The path of one of GRUB's files, such as `boot.img`.
    pub fn file(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }
}

/// A family of distributions that share a package manager and package names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Distribution {
    Debian,
    /// Also RHEL and its rebuilds.
    Fedora,
    Suse,
    Other,
}

impl Distribution {
    fn of_host() -> Self {
        ["/etc/os-release", "/usr/lib/os-release"]
            .iter()
            .find_map(|path| std::fs::read_to_string(path).ok())
            .map_or(Self::Other, |text| Self::from_os_release(&text))
    }

    /// Source: os-release(5), `ID` and `ID_LIKE`.
    fn from_os_release(text: &str) -> Self {
        for line in text.lines() {
            let Some(("ID" | "ID_LIKE", ids)) = line.split_once('=') else {
                continue;
            };
            for id in ids.trim().trim_matches(['"', '\'']).split_whitespace() {
                match id {
                    "debian" | "ubuntu" => return Self::Debian,
                    "fedora" | "rhel" | "centos" => return Self::Fedora,
                    "suse" | "opensuse" | "sles" => return Self::Suse,
                    _ => {}
                }
            }
        }
        Self::Other
    }

    fn install_command(self) -> Option<&'static str> {
        match self {
            Self::Debian => Some("apt-get install"),
            Self::Fedora => Some("dnf install"),
            Self::Suse => Some("zypper install"),
            Self::Other => None,
        }
    }
}

fn find_program(name: &str) -> Option<PathBuf> {
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&search_path)
        .chain(ADMIN_DIRECTORIES.map(PathBuf::from))
        .map(|directory| directory.join(name))
        .find(|path| is_executable(path))
}

fn is_executable(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

fn missing_tools_error(missing: &[HostTool]) -> anyhow::Error {
    ErrorClass::MissingTool.error(describe_missing(missing, Distribution::of_host()))
}

/// Says which tools are `missing`, and how to get them on this `distribution`.
fn describe_missing(missing: &[HostTool], distribution: Distribution) -> String {
    let names: Vec<String> = missing.iter().map(HostTool::shown_name).collect();
    let found = format!("found no {}", names.join(", no "));

    let mut packages = Vec::new();
    for tool in missing {
        let Some(package) = tool.package(distribution) else {
            return format!(
                "{found}; this distribution has no package with {}: run this command on Debian, \
                 for example in a container",
                tool.shown_name()
            );
        };
        if !packages.contains(&package) {
            packages.push(package);
        }
    }

    let packages = packages.join(" ");
    let pronoun = if missing.len() == 1 { "it" } else { "them" };
    match distribution.install_command() {
        Some(command) => format!("{found}; install {pronoun} with `{command} {packages}`"),
        None => {
            format!("{found}; install {pronoun} with your package manager (on Debian: {packages})")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn os_release_names_the_family_of_a_distribution() {
        for (text, family) in [
            ("NAME=Debian\nID=debian\n", Distribution::Debian),
            (
                "ID=linuxmint\nID_LIKE=\"ubuntu debian\"\n",
                Distribution::Debian,
            ),
            ("VERSION_ID=41\nID=fedora\n", Distribution::Fedora),
            (
                "ID=\"rocky\"\nID_LIKE=\"rhel centos fedora\"\n",
                Distribution::Fedora,
            ),
            (
                "ID=\"opensuse-leap\"\nID_LIKE=\"suse opensuse\"\n",
                Distribution::Suse,
            ),
            ("ID='sles'\n", Distribution::Suse),
            ("ID=arch\n# ID=debian\n", Distribution::Other),
        ] {
            assert_eq!(Distribution::from_os_release(text), family, "{text}");
        }
    }

    #[test]
    fn the_deb_depends_on_or_recommends_what_the_commands_need() {
        let control = include_str!("../../debian/control");
        let named: Vec<&str> = control
            .lines()
            .filter(|line| line.starts_with("Depends:") || line.starts_with("Recommends:"))
            .flat_map(|line| line.split([' ', ',']))
            .collect();

        let for_build = [XORRISO, GRUB_MKIMAGE, GRUB_BIOS_FILES, APT_GET, GPGV];
        let for_pxe = [DNSMASQ, IPXE, PXELINUX, PXELINUX_MODULE];
        let for_gateway_image = [MMDEBSTRAP, TAR2SQFS, DEPMOD, NEWUIDMAP];
        for tool in [&for_build[..], &for_pxe, &for_gateway_image].concat() {
            assert!(named.contains(&tool.debian), "{tool:?}");
        }
    }

    #[test]
    fn one_command_installs_all_missing_tools() {
        assert_eq!(
            describe_missing(&[DNSMASQ, PXELINUX, PXELINUX_MODULE], Distribution::Fedora),
            "found no dnsmasq, no lpxelinux.0, no ldlinux.c32; install them with `dnf install \
             dnsmasq syslinux-nonlinux`"
        );
    }

    #[test]
    fn no_package_is_named_that_the_distribution_lacks() {
        let message = describe_missing(&[DEPMOD, MMDEBSTRAP], Distribution::Suse);

        assert!(message.contains("no package with mmdebstrap"), "{message}");
        assert!(!message.contains("zypper"), "{message}");
    }
}

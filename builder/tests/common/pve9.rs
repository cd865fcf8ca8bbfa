//! Stand-in: a small ISO with the layout and the boot records of Proxmox VE 9. Its files contain
//! only what the builder checks; nothing here boots.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{cpio_with_init, deb, kernel, put};

pub const KERNEL: &str = "7.0.14-1-pve";
/// The volume's modification date, which is its UUID.
pub const UUID: &str = "2026052110000000";

pub const GRUB_CFG: &str = "\
if [ -f auto-installer-mode.toml ]; then
    set timeout=30
    menuentry 'Stand-in (Automated)' {
        linux /boot/linux26 ro ramdisk_size=16777216 rw quiet proxmox-start-auto-installer
        initrd /boot/initrd.img
    }
fi
menuentry 'Stand-in (Graphical)' {
    linux /boot/linux26 ro ramdisk_size=16777216 rw quiet
    initrd /boot/initrd.img
}
";

pub const INIT: &str = r#"#!/bin/sh
debugsh_err_reboot() {
    echo "$1"
    exit 1
}
if [ -f /proxmox.iso ]; then mount -o loop /proxmox.iso /mnt; fi
if [ -f /mnt/pve-installer.squashfs ]; then
    if ! exec switch_root -c /dev/console /mnt/.installer-mp /bin/sh -c "exec /sbin/unconfigured.sh"; then
        debugsh_err_reboot "no switch"
    fi
fi
exec /sbin/switch_root /mnt sbin/init
"#;

pub const UNCONFIGURED: &str = "#!/bin/bash
/usr/bin/proxmox-low-level-installer dump-env
if grep -q proxmox-start-auto-installer /proc/cmdline && [ -f /cdrom/auto-installer-mode.toml ]; then
    /usr/bin/proxmox-low-level-installer dump-udev
    /usr/bin/proxmox-fetch-answer >/run/automatic-installer-answers
    /usr/bin/proxmox-auto-installer </run/automatic-installer-answers
    /usr/bin/proxmox-post-hook </run/automatic-installer-answers
fi
";

const LOCALE_INFO: &str = r#"{
    "country": {"de": {"name": "Germany"}, "ua": {"name": "Ukraine"}},
    "kmap": {"de": {"name": "German"}, "en-us": {"name": "U.S. English"}},
    "cczones": {"de": {"Europe/Berlin": 1}, "ua": {"Europe/Kyiv": 1}}
}"#;

const BASE_PACKAGES: [(&str, &str); 6] = [
    ("libc6", "2.41-12"),
    ("dpkg", "1.22.21"),
    ("systemd", "257.8-1"),
    ("ifupdown2", "3.3.0-1"),
    ("iptables", "1.8.11-2"),
    ("e2fsprogs", "1.47.2-3"),
];

/// The three directories that an ISO is made of. A test may change them before [`Self::master`].
pub struct Pve9Tree {
    pub iso: PathBuf,
    /// Becomes pve-base.squashfs.
    pub base: PathBuf,
    /// Becomes pve-installer.squashfs.
    pub installer: PathBuf,
    directory: PathBuf,
}

/// Makes `in.iso` in `directory`.
pub fn iso(directory: &Path) -> PathBuf {
    tree(directory).master()
}

/// Writes the trees below `directory`/tree9.
pub fn tree(directory: &Path) -> Pve9Tree {
    let tree = Pve9Tree {
        iso: directory.join("tree9/iso"),
        base: directory.join("tree9/base"),
        installer: directory.join("tree9/installer"),
        directory: directory.to_owned(),
    };
    write_iso_tree(&tree.iso);
    write_base(&tree.base);
    write_installer(&tree.installer);
    tree
}

/// A zstd-compressed newc archive with this `/init`.
pub fn initrd(init: &str) -> Vec<u8> {
    let archive = tempfile::NamedTempFile::new().unwrap();
    fs::write(&archive, cpio_with_init(init.as_bytes())).unwrap();
    run(Command::new("zstd").arg("--stdout").arg(archive.path()))
}

fn write_iso_tree(root: &Path) {
    let info = b"RELEASE='9.2'\nISORELEASE='1'\nISONAME='proxmox-ve'\nPRODUCT='pve'\n";
    for (path, bytes) in [
        (".cd-info", &info[..]),
        (".pve-cd-id.txt", b"11111111-2222-3333-4444-555555555555\n"),
        ("auto-installer-capable", b""),
        ("proxmox/pve-base.cnt", b"3\n"),
        ("boot/linux26", &kernel(KERNEL)),
        ("boot/initrd.img", &initrd(INIT)),
        ("boot/grub/grub.cfg", GRUB_CFG.as_bytes()),
        ("boot/grub/i386-pc/eltorito.img", &[0x90; 8192]),
        ("efi.img", &vec![0xEF; 64 << 10]),
    ] {
        put(root, path, 0o644, bytes);
    }
    for module in ["regexp", "part_gpt", "fat", "ext2", "lvm", "chain"] {
        let path = format!("boot/grub/i386-pc/{module}.mod");
        put(root, &path, 0o644, module.as_bytes());
    }

    for (name, version) in [
        (&*format!("proxmox-kernel-{KERNEL}-signed"), "7.0.14-1"),
        ("pve-cluster", "9.1.6"),
        ("pve-manager", "9.2.2"),
    ] {
        let path = format!("proxmox/packages/{name}_{version}_amd64.deb");
        put(root, &path, 0o644, &deb(name, version));
    }
    for mount_point in [".base", ".installer", ".installer-mp", ".workdir"] {
        fs::create_dir(root.join(mount_point)).unwrap();
    }
    symlink(".", root.join("debian")).unwrap();
}

fn write_base(root: &Path) {
    let status = BASE_PACKAGES.map(|(name, version)| {
        format!(
            "Package: {name}\nStatus: install ok installed\nArchitecture: amd64\nVersion: {version}\n"
        )
    });
    put(
        root,
        "var/lib/dpkg/status",
        0o644,
        status.join("\n").as_bytes(),
    );
}

fn write_installer(root: &Path) {
    put(
        root,
        "usr/sbin/unconfigured.sh",
        0o755,
        UNCONFIGURED.as_bytes(),
    );
    for name in [
        "low-level-installer",
        "fetch-answer",
        "auto-installer",
        "post-hook",
    ] {
        put(
            root,
            &format!("usr/bin/proxmox-{name}"),
            0o755,
            b"#!/bin/sh\n",
        );
    }
    let path = "var/lib/proxmox-installer/locale-info.json";
    put(root, path, 0o644, LOCALE_INFO.as_bytes());
}

impl Pve9Tree {
    /// Makes `in.iso`, with the options that xorriso reports for Proxmox's.
    pub fn master(&self) -> PathBuf {
        for (tree, name, compressor) in [
            (&self.base, "pve-base.squashfs", "xz"),
            (&self.installer, "pve-installer.squashfs", "zstd"),
        ] {
            run(Command::new("mksquashfs")
                .args([tree, &self.iso.join(name)])
                .args(["-quiet", "-noappend", "-mem", "64M", "-comp", compressor]));
        }

        let image = self.directory.join("in.iso");
        let options = format!(
            "-as mkisofs -r -V PVE --modification-date={UUID} \
             --grub2-mbr /usr/lib/grub/i386-pc/boot_hybrid.img --protective-msdos-label \
             -partition_cyl_align off -partition_offset 0 -apm-block-size 2048 -hfsplus \
             -efi-boot-part --efi-boot-image -c /boot/boot.cat \
             -b /boot/grub/i386-pc/eltorito.img -no-emul-boot -boot-load-size 4 -boot-info-table \
             --grub2-boot-info -eltorito-alt-boot -e /efi.img -no-emul-boot -o"
        );
        run(Command::new("xorriso")
            .args(options.split_whitespace())
            .args([&image, &self.iso]));
        super::publish_checksum(&image);
        image
    }
}

/// The standard output of a command that must succeed.
fn run(command: &mut Command) -> Vec<u8> {
    let output = command.output().expect("installed by ci/setup");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    output.stdout
}

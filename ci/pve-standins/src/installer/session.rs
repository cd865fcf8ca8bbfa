//! `proxmox-low-level-installer start-session`: the only program that writes to disks
//! (docs/dev/facts-pve-9.md 3.5).

use std::io::Write;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::answer::Answer;
use super::disk::{self, DiskLayout};
use super::environment::{DiskRow, ENVIRONMENT_FILE, Environment, names_in};
use super::zfs::{self, ZfsOptions};
use super::{output_of, read_json, run_line, settings, write};
use crate::host::Host;

const PROC_IN_FSTAB: &str = "proc /proc proc defaults 0 0\n";

/// What a session reads from its standard input, as one line.
#[derive(Deserialize, Serialize)]
pub struct SessionConfig {
    pub answer: Answer,
    /// Only ZFS has more than one.
    pub disks: Vec<DiskRow>,
    /// The NIC that becomes the port of vmbr0.
    pub nic: String,
}

pub fn run(host: &Host) -> Result<()> {
    let session = Session {
        host,
        config: serde_json::from_reader(std::io::stdin())?,
        environment: read_json(host, ENVIRONMENT_FILE)?,
    };
    let result = match &session.config.answer.disk_setup.zfs {
        Some(options) => session.install_on_zfs(options),
        None => session.install_on_lvm(),
    };
    progress(1.0, "installation finished");
    // After an early failure nothing is mounted.
    let _ = host.run_quietly("umount", &["-R", "/target"]);

    let (state, message) = match result {
        Ok(()) => ("ok", "Installation finished".to_owned()),
        Err(error) => ("err", format!("{error:#}")),
    };
    println!(
        "{}",
        json!({"type": "finished", "state": state, "message": message})
    );
    Ok(())
}

fn progress(ratio: f64, text: &str) {
    println!(
        "{}",
        json!({"type": "progress", "ratio": ratio, "message": text})
    );
}

struct Session<'h> {
    host: &'h Host,
    config: SessionConfig,
    environment: Environment,
}

impl Session<'_> {
    fn install_on_lvm(&self) -> Result<()> {
        let disk = &self.config.disks[0];
        let sizes = self.config.answer.disk_setup.lvm.unwrap_or_default();
        let layout = DiskLayout::new(disk.2 / 2048, self.environment.total_memory, &sizes)?;
        progress(0.02, "create partitions");
        disk::write_partitions(self.host, disk, &layout, "8E00")?;
        progress(0.03, "create LVs");
        disk::write_volumes(self.host, disk, &layout)?;
        self.run("mount -n -o noatime,nobarrier /dev/pve/root /target")?;

        self.fill_root(&self.lvm_fstab(&layout)?, layout.pool > 0)?;
        self.install_boot_loaders()?;
        self.finish()
    }

    fn install_on_zfs(&self, options: &ZfsOptions) -> Result<()> {
        let disks = &self.config.disks;
        progress(0.03, "create rpool");
        zfs::create_pool(self.host, disks, options)?;

        self.fill_root(PROC_IN_FSTAB, false)?;
        zfs::make_bootable(self.host, disks, options, &self.environment)?;
        self.finish()?;
        self.run("umount -R /target")?;
        zfs::export_pool(self.host)
    }

    fn fill_root(&self, fstab: &str, has_thin_pool: bool) -> Result<()> {
        progress(0.25, "extracting base system");
        self.unpack_base_system()?;
        progress(0.5, "configuring base system");
        self.write_files(settings::early_files(&self.config, &self.environment)?)?;
        write(self.host, "/target/etc/fstab", fstab)?;
        self.install_packages()?;
        self.write_files(settings::late_files(
            &self.config,
            &self.environment,
            has_thin_pool,
        ))?;

        progress(0.99, "make system bootable");
        self.run("mount -n --bind /dev /target/dev")
    }

    fn run(&self, line: &str) -> Result<()> {
        run_line(self.host, line)
    }

    fn run_in_target(&self, line: &str) -> Result<()> {
        self.run(&format!("chroot /target {line}"))
    }

    fn write_files(&self, files: Vec<(String, String)>) -> Result<()> {
        for (path, text) in files {
            write(self.host, &format!("/target{path}"), &text)?;
        }
        Ok(())
    }

    fn is_efi(&self) -> bool {
        self.environment.boot_type == "efi"
    }

    fn esp(&self) -> String {
        disk::partition(&self.config.disks[0].1, 2)
    }

    fn unpack_base_system(&self) -> Result<()> {
        let count: u64 = read_json(self.host, "/cdrom/proxmox/pve-base.cnt")?;
        ensure!(count > 0, "unable to read base file count");
        self.run("unsquashfs -f -q -n -da 32 -fr 32 -d /target /cdrom/pve-base.squashfs")?;

        self.run("mount -n -t tmpfs tmpfs /target/tmp")?;
        self.run("mkdir -p /target/tmp/pkg /target/boot/efi /target/var/lib/vz")?;
        self.run("mount -n --bind /cdrom/proxmox/packages /target/tmp/pkg")?;
        for directory in ["proc", "sys", "run"] {
            self.run(&format!(
                "mount -n --rbind /{directory} /target/{directory}"
            ))?;
        }
        Ok(())
    }

    fn lvm_fstab(&self, layout: &DiskLayout) -> Result<String> {
        let mut lines = vec!["/dev/pve/root / ext4 errors=remount-ro 0 1".to_owned()];
        if self.is_efi() {
            let uuid = output_of(
                self.host,
                "blkid",
                &["-o", "value", "-s", "UUID", &self.esp()],
            )?;
            lines.push(format!("UUID={} /boot/efi vfat defaults 0 1", uuid.trim()));
        }
        if layout.swap > 0 {
            lines.push("/dev/pve/swap none swap sw 0 0".to_owned());
        }
        lines.push(PROC_IN_FSTAB.to_owned());
        Ok(lines.join("\n"))
    }

    /// Unpacks every package of the install media in the order of the names, then configures all.
    fn install_packages(&self) -> Result<()> {
        write(self.host, "/target/proxmox_install_mode", "")?;
        write(
            self.host,
            "/target/usr/sbin/policy-rc.d",
            "#!/bin/sh\nexit 101\n",
        )?;
        self.run("chmod +x /target/usr/sbin/policy-rc.d")?;

        let mut packages = names_in(self.host, "/cdrom/proxmox/packages")?;
        packages.retain(|name| name.rsplit('.').next() == Some("deb"));
        progress(0.5, &format!("extracting {} packages", packages.len()));
        self.run_in_target(&format!(
            "dpkg --force-unsafe-io --force-depends --no-triggers --unpack /tmp/pkg/{}",
            packages.join(" /tmp/pkg/")
        ))?;
        progress(0.75, "configuring packages");
        self.run_in_target("dpkg --force-unsafe-io --force-confold --configure -a")?;
        self.run("rm /target/proxmox_install_mode")
    }

    fn install_boot_loaders(&self) -> Result<()> {
        let (_, device, _, _, sector_size, _) = &self.config.disks[0];
        self.run_in_target("update-initramfs -c -k all")?;
        if *sector_size != 4096 {
            self.run_in_target(&format!(
                "grub-install --target i386-pc --fonts= --locales= {device}"
            ))?;
        }

        self.run(&format!("mount -n -t vfat {} /target/boot/efi", self.esp()))?;
        let nvram = if self.is_efi() { "" } else { " --no-nvram" };
        self.run_in_target(&format!(
            "grub-install --target x86_64-efi --bootloader-id=proxmox --fonts= --locales={nvram} {device}"
        ))?;
        let efi = "/target/boot/efi/EFI";
        self.run(&format!("mkdir {efi}/BOOT"))?;
        self.run(&format!(
            "cp {efi}/proxmox/grubx64.efi {efi}/proxmox/fbx64.efi {efi}/BOOT"
        ))?;
        self.run(&format!(
            "cp {efi}/proxmox/shimx64.efi {efi}/BOOT/BOOTx64.efi"
        ))?;
        self.run_in_target("update-grub")
    }

    fn finish(&self) -> Result<()> {
        let global = &self.config.answer.global;
        self.run("rm /target/usr/sbin/policy-rc.d")?;
        self.run(&format!(
            "ln -sf /usr/share/zoneinfo/{} /target/etc/localtime",
            global.timezone
        ))?;
        self.run(
            "sed -i s/^#\\?PermitRootLogin.*/PermitRootLogin\\x20yes/ /target/etc/ssh/sshd_config",
        )?;
        self.set_root_password()?;
        self.run_in_target("/usr/bin/create_pmxcfs_db /tmp/pve /var/lib/pve-cluster/config.db")?;
        self.run("chattr +i /target/etc/pve")
    }

    fn set_root_password(&self) -> Result<()> {
        let global = &self.config.answer.global;
        let hash = global.root_password_hashed.as_ref();
        let secret = hash
            .or(global.root_password.as_ref())
            .context("root password must be set!")?;
        let mut chpasswd = self
            .host
            .command("chroot")
            .args(["/target", "chpasswd"])
            .args(hash.map(|_| "--encrypted"))
            .stdin(Stdio::piped())
            .spawn()?;
        writeln!(
            chpasswd.stdin.take().context("opening chpasswd's input")?,
            "root:{secret}"
        )?;
        ensure!(chpasswd.wait()?.success(), "command 'chpasswd' failed");
        Ok(())
    }
}

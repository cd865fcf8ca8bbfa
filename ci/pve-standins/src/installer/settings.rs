//! The files that the installer writes into the new system, each as its path and its text.

use std::fmt::Write;

use anyhow::Result;

use super::environment::Environment;
use super::session::SessionConfig;

/// The files that are there when the packages are installed.
pub fn early_files(
    config: &SessionConfig,
    environment: &Environment,
) -> Result<Vec<(String, String)>> {
    let fqdn = &config.answer.global.fqdn;
    let (host_name, domain) = fqdn.split_once('.').unwrap_or_default();
    let network = &config.answer.network;
    let address = network.address()?;
    let mut machine_id = [0; 16];
    getrandom::fill(&mut machine_id).map_err(|error| anyhow::anyhow!("{error}"))?;

    let mut files = network_files(config, environment)?;
    for (path, text) in [
        ("/etc/hostname", format!("{host_name}\n")),
        (
            "/etc/hosts",
            format!(
                "127.0.0.1 localhost.localdomain localhost\n{address} {fqdn} {host_name}\n\n::1     ip6-localhost ip6-loopback\n"
            ),
        ),
        (
            "/etc/resolv.conf",
            format!("search {domain}\nnameserver {}\n", network.dns),
        ),
        (
            "/etc/machine-id",
            format!("{:032x}\n", u128::from_le_bytes(machine_id)),
        ),
    ] {
        files.push((path.to_owned(), text));
    }
    Ok(files)
}

/// /etc/network/interfaces, and the files that pin the names of the NICs.
fn network_files(
    config: &SessionConfig,
    environment: &Environment,
) -> Result<Vec<(String, String)>> {
    let network = &config.answer.network;
    let pinning = network
        .interface_name_pinning
        .as_ref()
        .filter(|pinning| pinning.enabled);
    let mut files = Vec::new();
    let mut interfaces = "auto lo\niface lo inet loopback\n".to_owned();

    for (kernel_name, nic) in &environment.network.interfaces {
        let mut name = kernel_name.clone();
        if let (Some(pinning), Some(id)) = (pinning, &nic.pinned_id) {
            name = pinning
                .mapping
                .get(&nic.mac)
                .cloned()
                .unwrap_or(format!("nic{id}"));
            files.push((
                format!("/usr/local/lib/systemd/network/50-pmx-{name}.link"),
                format!(
                    "[Match]\nMACAddress={}\nType=ether\n\n[Link]\nName={name}\n",
                    nic.mac
                ),
            ));
        }
        writeln!(interfaces, "\niface {name} inet manual")?;
        if *kernel_name == config.nic {
            writeln!(
                interfaces,
                "\nauto vmbr0\niface vmbr0 inet static\n\taddress {}\n\tgateway {}\n\tbridge-ports {name}\n\tbridge-stp off\n\tbridge-fd 0",
                network.cidr, network.gateway
            )?;
        }
    }
    interfaces.push_str("\n\nsource /etc/network/interfaces.d/*\n");
    files.push(("/etc/network/interfaces".to_owned(), interfaces));
    Ok(files)
}

/// The files that replace those of the packages, and those of which config.db is made.
pub fn late_files(
    config: &SessionConfig,
    environment: &Environment,
    has_thin_pool: bool,
) -> Vec<(String, String)> {
    let global = &config.answer.global;
    let storages = if config.answer.disk_setup.zfs.is_some() {
        "dir: local\n\tpath /var/lib/vz\n\tcontent iso,vztmpl,backup,import\n\n\
         zfspool: local-zfs\n\tpool rpool/data\n\tsparse\n\tcontent images,rootdir\n"
    } else if has_thin_pool {
        "dir: local\n\tpath /var/lib/vz\n\tcontent iso,vztmpl,backup,import\n\n\
         lvmthin: local-lvm\n\tthinpool data\n\tvgname pve\n\tcontent rootdir,images\n"
    } else {
        "dir: local\n\tpath /var/lib/vz\n\tcontent iso,vztmpl,backup,rootdir,images,import\n"
    };
    let postfix = format!(
        "myhostname={}\nalias_maps = hash:/etc/aliases\nalias_database = hash:/etc/aliases\n\
         mydestination = $myhostname, localhost.$mydomain, localhost\nrelayhost =\nmynetworks = 127.0.0.0/8\n\
         inet_interfaces = loopback-only\ncompatibility_level = 3.6\n",
        global.fqdn
    );
    let kernel_args = copied_kernel_args(&environment.kernel_cmdline);

    let mut files = vec![
        ("/etc/postfix/main.cf", postfix),
        (
            "/etc/default/grub.d/installer.cfg",
            format!("GRUB_CMDLINE_LINUX=\"$GRUB_CMDLINE_LINUX {kernel_args}\""),
        ),
        (
            "/tmp/pve/datacenter.cfg",
            format!("keyboard: {}\n", global.keyboard),
        ),
        (
            "/tmp/pve/user.cfg",
            format!("user:root@pam:1:0:::{}::\n", global.mailto),
        ),
        ("/tmp/pve/storage.cfg", storages.to_owned()),
    ];
    if !global.root_ssh_keys.is_empty() {
        files.push((
            "/root/.ssh/authorized_keys",
            global.root_ssh_keys.join("\n"),
        ));
    }
    files
        .into_iter()
        .map(|(path, text)| (path.to_owned(), text))
        .collect()
}

/// The words of the installer's kernel line that the new system gets.
pub fn copied_kernel_args(cmdline: &str) -> String {
    const DROPPED_WORDS: [&str; 6] = ["ro", "rw", "quiet", "proxdebug", "proxtui", "proxauto"];
    const DROPPED_PREFIXES: [&str; 6] = [
        "BOOT_IMAGE=",
        "root=",
        "ramdisk_size=",
        "splash=",
        "vga=",
        "proxmox-",
    ];
    let is_copied = |word: &&str| {
        !DROPPED_WORDS.contains(word)
            && !DROPPED_PREFIXES
                .iter()
                .any(|prefix| word.starts_with(prefix))
    };
    let words: Vec<&str> = cmdline.split_whitespace().filter(is_copied).collect();
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_recorded_words_of_the_kernel_line_are_copied() {
        // Both lines are from transcript 08.
        let cmdline = "BOOT_IMAGE=/boot/linux26 ro ramdisk_size=16777216 rw quiet splash=silent proxmox-start-auto-installer \
                       console=ttyS0,115200 proxmox-cias-auto cias.auto mitigations=off";
        assert_eq!(
            copied_kernel_args(cmdline),
            "console=ttyS0,115200 cias.auto mitigations=off"
        );
    }
}

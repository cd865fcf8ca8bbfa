//! The menus of the three boot loaders that can load an image by HTTP.

use std::fmt::Write;

use anyhow::{Context, Result};
use cias_host::render::render;
use serde_json::json;

use super::pxelinux;
use super::unattended_boot::UnattendedBoot;
use crate::formats::grub_menu;
use crate::formats::isolinux::{self, BootLabel, BootMenu, DIRECT_LABEL};

/// The placeholder in the menus for the address of the web server.
pub(crate) const SERVER_PLACEHOLDER: &str = "@SERVER@";

pub(crate) const KERNEL_FILE: &str = "kernel";
/// The cpio archive with the ISO.
pub(crate) const IMAGE_FILE: &str = "image.cpio";
/// The cpio archive with the site's data, which is made for each request.
pub(crate) const SITE_FILE: &str = "site.cpio";

/// The query parameter in which iPXE reports where the first range of the memory ends.
pub(crate) const FIRST_RANGE_FIELD: &str = "memory";
/// The same for the second range. It is empty if there is none.
pub(crate) const SECOND_RANGE_FIELD: &str = "more";

/// The iPXE variable in which the boot check passes on the MAC address of the NIC that booted.
pub(crate) const BOOT_MAC_VARIABLE: &str = "cias_boot_mac";

/// The text that pxelinux displays after a refusal.
pub(crate) const REFUSAL_TEXT_FILE: &str = "why.txt";

/// The name under which the stock initrd with this `index` is served.
pub(crate) fn initrd_file(index: usize) -> String {
    format!("initrd-{}", index + 1)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BootLoader {
    /// `lpxelinux.0`.
    Pxelinux,
    /// iPXE.
    Ipxe,
    /// GRUB with its module `http`.
    Grub,
}

/// Each loader, with the file name of its menu.
pub(crate) const LOADER_MENUS: [(BootLoader, &str); 3] = [
    (BootLoader::Pxelinux, "pxelinux.cfg"),
    (BootLoader::Ipxe, "boot.ipxe"),
    (BootLoader::Grub, "grub.cfg"),
];

/// The menus that boot it.
impl UnattendedBoot {
    /// iPXE's lines that load the kernel.
    fn ipxe_kernel_lines(&self) -> String {
        let url = format!("http://{SERVER_PLACEHOLDER}/{KERNEL_FILE}");
        let words = self.kernel_args.join(" ");
        if !self.firmwares.has_uefi() {
            return format!("kernel {url} {words} || goto no\n");
        }

        // Under UEFI an iPXE before 2021 passes on only the initrds that the kernel's line names;
        // `cias install` keeps these words from the installed system. iPXE also puts the kernel's
        // name first on that line, and Proxmox's installer drops what begins with `proxmox-`.
        format!(
            "iseq ${{platform}} efi && set initrds initrd={} ||\n\
             kernel --name proxmox-kernel {url} {words} ${{initrds}} || goto no\n",
            self.initrd_files().join(" initrd=")
        )
    }

    /// Everything that is loaded after the kernel, in order. The site's data come last, because
    /// they are handed out only once, and a failed download must not use that up.
    fn initrd_files(&self) -> Vec<String> {
        (0..self.initrds.len())
            .map(initrd_file)
            .chain([IMAGE_FILE.to_owned(), SITE_FILE.to_owned()])
            .collect()
    }

    /// The menu that installs.
    pub(crate) fn install_menu(&self, loader: BootLoader) -> String {
        let words = self.kernel_args.join(" ");
        let memory = self.memory_mib;
        let banner =
            format!("CIAS: installing over the network, which needs {memory} MiB of memory");
        match loader {
            BootLoader::Pxelinux => {
                let urls: Vec<String> = self
                    .initrd_files()
                    .iter()
                    .map(|name| format!("http://{SERVER_PLACEHOLDER}/{name}"))
                    .collect();
                let serial = self
                    .serial
                    .as_ref()
                    .map_or_default(|value| format!("serial {value}\n"));
                // After a failed download pxelinux shows its prompt, until this timeout.
                let tenths = u32::from(pxelinux::RETRY_SECONDS) * 10;
                format!(
                    "{serial}default install\nprompt 0\ntimeout {tenths}\nlabel install\nsay {banner}\nlinux http://{SERVER_PLACEHOLDER}/{KERNEL_FILE}\ninitrd {}\nappend {words}\n",
                    urls.join(",")
                )
            }
            BootLoader::Ipxe => {
                let mut text = format!("#!ipxe\necho {banner}\n{}", self.ipxe_kernel_lines());
                for name in self.initrd_files() {
                    // Writing into a String cannot fail.
                    let _ = writeln!(text, "initrd http://{SERVER_PLACEHOLDER}/{name} || goto no");
                }
                text + "boot || goto no\n:no\necho CIAS: not started. Is the memory too small? The next device of the boot order follows.\nsleep 20\nexit\n"
            }
            BootLoader::Grub => {
                let files: Vec<String> = self
                    .initrd_files()
                    .iter()
                    .map(|name| format!("(http,{SERVER_PLACEHOLDER})/{name}"))
                    .collect();
                let words: Vec<String> = words.split(' ').map(|word| format!("'{word}'")).collect();
                // GRUB for UEFI lacks the 16-bit commands, which the older kernel needs.
                let bits = if self.firmwares.has_uefi() { "" } else { "16" };
                format!(
                    "echo '{banner}'\nlinux{bits} (http,{SERVER_PLACEHOLDER})/{KERNEL_FILE} {}\ninitrd{bits} {}\nboot\n",
                    words.join(" "),
                    files.join(" ")
                )
            }
        }
    }
}

/// The label that installs unattended, without the boot check.
pub(crate) fn direct_label(menu: &BootMenu) -> Result<&BootLabel> {
    menu.labels
        .iter()
        .find(|label| label.name == DIRECT_LABEL)
        .with_context(|| format!("finding the label {DIRECT_LABEL}"))
}

/// Changes a menu so that it may overwrite a finished installation.
pub(crate) fn with_reinstall(menu: &str) -> String {
    let mut menu = menu.to_owned();
    for (unattended, reinstall) in [
        (isolinux::UNATTENDED_ARG, isolinux::REINSTALL_ARG),
        (grub_menu::UNATTENDED_ARG, grub_menu::REINSTALL_ARG),
    ] {
        // GRUB's menu has each argument in quotes.
        for (before, after) in [("'", "'"), (" ", " "), (" ", "\n")] {
            let between = if before == "'" { "' '" } else { " " };
            menu = menu.replace(
                &format!("{before}{unattended}{after}"),
                &format!("{before}{unattended}{between}{reinstall}{after}"),
            );
        }
    }
    menu
}

/// The name under which iPXE requests its first script under UEFI.
pub(crate) const UEFI_START_SCRIPT: &str = "uefi.ipxe";

/// Runs the boot check at `boot_check_url`, which returns only if it has found no installed system,
/// and requests the menu. It ends with a failure, because after a success some firmware opens its
/// own menu instead of trying the next boot device.
pub(crate) fn uefi_start_script(server: &str, boot_check_url: Option<&str>) -> String {
    let boot_check = boot_check_url.map_or_default(|url| format!("chain --autofree {url} ||\n"));
    format!(
        "#!ipxe\n{boot_check}chain --autofree http://{server}/{MENU_AFTER_BOOT_CHECK} ||\nexit 1\n"
    )
}

/// The name under which iPXE requests its menu after the boot check has found no installed system.
pub(crate) const MENU_AFTER_BOOT_CHECK: &str = "looked.ipxe";

/// The script that iPXE runs first when the boot check starts it. It has no IP address yet.
pub(crate) fn ipxe_start_script(server: &str) -> Result<String> {
    let values = json!({
        "boot_mac_variable": BOOT_MAC_VARIABLE,
        "menu_url": format!("http://{server}/{MENU_AFTER_BOOT_CHECK}"),
    });
    let template = include_str!("../../../../overlay/templates/pxe-start.ipxe.j2");
    render("pxe-start.ipxe", template, values)
}

/// A script that makes iPXE request the menu `name` again, with the ends of the first two memory
/// ranges from SMBIOS structure 19.
///
/// With `boot_check_url` it starts the boot check instead, and requests the menu only if this iPXE
/// cannot run that.
pub(crate) fn memory_query_script(name: &str, boot_check_url: Option<&str>) -> String {
    let boot_check = boot_check_url.map_or_default(|url| format!("chain {url} && exit ||\n"));
    format!(
        "#!ipxe\n{boot_check}chain http://{SERVER_PLACEHOLDER}/{name}\
         ?{FIRST_RANGE_FIELD}=${{smbios/19.8.4:hexraw}}\
         &{SECOND_RANGE_FIELD}=${{smbios/1.19.8.4:hexraw}} || exit\n"
    )
}

/// The menu for a server that may not install now. It says why, and continues with the next boot
/// device.
pub(crate) fn refusal_menu(loader: BootLoader, why: &str) -> String {
    match loader {
        // The text is a file of its own, so that it stays on the screen for a while.
        BootLoader::Pxelinux => {
            format!(
                "default disk\nprompt 1\ntimeout 100\ndisplay http://{SERVER_PLACEHOLDER}/{REFUSAL_TEXT_FILE}\nlabel disk\nlocalboot -1\n"
            )
        }
        BootLoader::Ipxe => format!(
            "#!ipxe\necho CIAS: {why}\necho The next device of the boot order follows.\nsleep 10\nexit\n"
        ),
        BootLoader::Grub => format!("echo 'CIAS: {why}'\nsleep 10\nexit\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::pxe::directory::Firmwares;
    use crate::commands::pxe::unattended_boot::netboot_args_of_label;

    fn start() -> UnattendedBoot {
        let vendor = "label linux\nkernel linux26\nappend initrd=a.img,b.img rw quiet\n";
        let menu = isolinux::parse(&isolinux::render(vendor, &[]).unwrap());
        UnattendedBoot {
            kernel: "/linux26".into(),
            initrds: vec!["/a.img".into(), "/b.img".into()],
            unused_ranges: Vec::new(),
            kernel_args: netboot_args_of_label(direct_label(&menu).unwrap()),
            memory_mib: 1280,
            serial: Some("0 115200".into()),
            firmwares: Firmwares::Bios,
        }
    }

    #[test]
    fn a_menu_for_uefi_can_be_told_to_install_again_too() {
        let entry = UnattendedBoot {
            kernel_args: vec!["quiet".into(), "proxmox-cias-auto".into()],
            firmwares: Firmwares::BiosAndUefi,
            ..start()
        };
        for (loader, _) in LOADER_MENUS {
            let text = with_reinstall(&entry.install_menu(loader)).replace('\'', "");
            let words: Vec<&str> = text
                .split_whitespace()
                .filter(|word| word.contains("cias"))
                .collect();
            assert_eq!(
                words,
                ["proxmox-cias-auto", "proxmox-cias-reinstall"],
                "{text}"
            );
        }
    }

    #[test]
    fn each_loader_gets_kernel_initrds_image_and_site_in_this_order() {
        let wanted = ["kernel", "initrd-1", "initrd-2", "image.cpio", "site.cpio"];
        for (loader, _) in LOADER_MENUS {
            let text = start().install_menu(loader);
            let at: Vec<_> = wanted
                .iter()
                .map(|name| {
                    text.find(&format!("{SERVER_PLACEHOLDER}/{name}"))
                        .or(text.find(&format!("{SERVER_PLACEHOLDER})/{name}")))
                })
                .collect();
            assert!(at.iter().all(Option::is_some) && at.is_sorted(), "{text}");
            assert!(text.contains("1280 MiB"), "{text}");
            assert!(
                text.replace('\'', "")
                    .contains("rw quiet cias.auto rootfstype=ramfs rdinit=/cias-netboot"),
                "{text}"
            );
        }
    }

    #[test]
    fn each_menu_can_be_told_to_install_again() {
        for (loader, _) in LOADER_MENUS {
            let text = with_reinstall(&start().install_menu(loader)).replace('\'', "");
            assert_eq!(
                text.matches("quiet cias.auto cias.reinstall rootfstype")
                    .count(),
                1,
                "{text}"
            );
        }
    }

    #[test]
    fn a_refusal_starts_nothing() {
        for (loader, _) in LOADER_MENUS {
            let text = refusal_menu(loader, "it is not on the list");
            assert!(
                !text.contains(KERNEL_FILE)
                    && (loader == BootLoader::Pxelinux || text.contains("not on the list")),
                "{text}"
            );
        }
    }
}

//! Our menu for Proxmox's GRUB: the boot check, our two entries, and then Proxmox's own.

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::render::render as render_template;
use cias_machine::install::preinstall::marker::MARKER_PREFIX;
use serde_json::json;

use crate::formats::grub_menu::{
    self, BUILD_ARG, MENU_PATH, REINSTALL_ARG, UNATTENDED_ARG, quoted,
};
use crate::image::plan::{INITRD_ARCHIVE, STOCK_SUFFIX};
use crate::image::site_files::{BUILD_ID_PATH, SITE_NAME_PATH};

/// The modules that the boot check needs. Under BIOS, GRUB loads them from the ISO.
pub(crate) const BOOT_CHECK_MODULES: [&str; 6] =
    ["regexp", "part_gpt", "fat", "ext2", "lvm", "chain"];
/// The root file system of an installed server, as GRUB calls it.
const ROOT_VOLUME: &str = "(lvm/pve-root)";
/// Seconds in which a person can choose another entry.
const MENU_TIMEOUT_SECONDS: u32 = 3;
/// The kernel drops what follows its first 2047 bytes of arguments. This leaves enough of them for
/// the kernel's path, the build id and [`REINSTALL_ARG`].
const MAX_ARGS_BYTES: usize = 1900;

/// The text of our menu. Our entries start what the automated entry of `stock_menu` starts, with
/// our archive, and with the user's `kernel_args`.
pub(crate) fn render(stock_menu: &str, kernel_args: &[String]) -> Result<String> {
    let entry = grub_menu::automated_entry(stock_menu)?;
    let args = [&entry.args, kernel_args, &[UNATTENDED_ARG.to_owned()]].concat();
    let length = args.join(" ").len();
    if length > MAX_ARGS_BYTES {
        return Err(ErrorClass::BadInput.error(format!(
            "the kernel's arguments would have {length} bytes, wanted at most {MAX_ARGS_BYTES}; \
             give fewer with --kernel-arg"
        )));
    }

    let words: Vec<String> = args.iter().map(|arg| quoted(arg)).collect();
    render_template(
        "grub.cfg",
        include_str!("../../../overlay/templates/grub.cfg.j2"),
        json!({
            "stock_menu": format!("{MENU_PATH}{STOCK_SUFFIX}"),
            "modules": BOOT_CHECK_MODULES,
            "build_file": BUILD_ID_PATH,
            "site_file": SITE_NAME_PATH,
            "marker": MARKER_PREFIX,
            "root_volume": ROOT_VOLUME,
            "kernel": entry.kernel,
            "words": words.join(" "),
            "build_arg": BUILD_ARG,
            "reinstall_arg": REINSTALL_ARG,
            "initrds": format!("{} {INITRD_ARCHIVE}", entry.initrds.join(" ")),
            "timeout": MENU_TIMEOUT_SECONDS,
        }),
    )
}

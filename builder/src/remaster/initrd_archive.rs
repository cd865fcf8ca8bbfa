//! The archive that the kernel unpacks after Proxmox's initrd (docs/dev/facts-pve-9.md 4).
//!
//! It replaces `/init` with a copy that has two more lines. One puts the node program into the
//! installer's root, and a wrapper in the place of Proxmox's automatic installer. The other acts
//! only in a netboot. The archive is the same for every site.

use anyhow::{Result, bail, ensure};
use cias_machine::install::netboot::NETBOOT_PROGRAM;

use crate::formats::cpio;
use crate::image::plan::STOCK_SUFFIX;

const WRAPPER: &str = include_str!("../../../overlay/installer/proxmox-auto-installer");
/// Where `/init` has mounted the installer's root, which is writable.
const INSTALLER_ROOT: &str = "/mnt/.installer-mp";
/// The function of `/init` that shows an error, opens a shell and then restarts the server.
const ERROR_FUNCTION: &str = "debugsh_err_reboot";

/// Makes the archive from the text of Proxmox's `/init`.
pub(crate) fn make(stock_init: &str, node_program: &[u8]) -> Result<Vec<u8>> {
    let init = with_our_lines(stock_init)?;
    let parts = [
        cpio::small_file("init", 0o755, init.as_bytes()),
        cpio::directory("cias"),
        cpio::small_file("cias/proxmox-auto-installer", 0o755, WRAPPER.as_bytes()),
        cpio::small_file("cias/cias-firstboot", 0o755, node_program),
        cpio::trailer(),
    ];
    Ok(parts.concat())
}

fn with_our_lines(stock_init: &str) -> Result<String> {
    let installer = format!("{INSTALLER_ROOT}/usr/bin/proxmox-auto-installer");
    // Only `cp` is used, because `/init` itself shows that the initrd has it.
    let copy_line = format!(
        "cp -a /cias {INSTALLER_ROOT}/ && cp -p {installer} {installer}{STOCK_SUFFIX} && \
         cp /cias/proxmox-auto-installer {installer} || \
         {ERROR_FUNCTION} \"cias: unable to copy its files into the installer\"\n"
    );
    // `rdinit=` can't start this program, because the installed system would inherit the argument.
    // The program removes itself, and starts `/init` again.
    let netboot_line = format!("[ ! -x {NETBOOT_PROGRAM} ] || exec {NETBOOT_PROGRAM} \"$@\"\n");

    let mut lines: Vec<&str> = stock_init.split_inclusive('\n').collect();
    lines.insert(find_switch_of_roots(stock_init)?, &copy_line);
    lines.insert(1, &netboot_line);
    Ok(lines.concat())
}

/// The index of the line of `/init` that switches to the installer's root. Fails unless our line
/// can stand before it.
pub(crate) fn find_switch_of_roots(init: &str) -> Result<usize> {
    let lines: Vec<&str> = init.lines().map(str::trim).collect();
    let is_switch = |line: &str| {
        let command = line.strip_prefix("if ! ").unwrap_or(line);
        command.starts_with("exec switch_root ")
            && command.contains(&format!(" {INSTALLER_ROOT} "))
            && command.contains("/sbin/unconfigured.sh")
    };
    let found: Vec<usize> = (0..lines.len())
        .filter(|index| is_switch(lines[*index]))
        .collect();

    let [index] = found[..] else {
        let similar: Vec<String> = lines
            .iter()
            .filter(|line| line.contains("switch_root") && !line.starts_with('#'))
            .take(4)
            .map(|line| format!("`{line:.160}`"))
            .collect();
        bail!(
            "/init must have exactly one line with `exec switch_root` to {INSTALLER_ROOT} and \
             /sbin/unconfigured.sh, but has [{}]",
            similar.join(", ")
        );
    };

    let before = &lines[..index];
    let previous = before.last().copied().unwrap_or_default();
    ensure!(
        !previous.ends_with(['\\', '&', '|']),
        "the switch of roots in /init continues the line `{previous:.160}`"
    );
    let definition = format!("{ERROR_FUNCTION}()");
    ensure!(
        before.iter().any(|line| line.starts_with(&definition)),
        "found no function {ERROR_FUNCTION} in /init"
    );
    Ok(index)
}

//! The boot check: a GRUB image that isolinux starts as if it were a kernel, and that searches all
//! disks for this build's marker. If it finds the marker, it boots the installed system, although
//! the install media come first in the boot order. Otherwise it boots the installer's kernel, which
//! could no longer hand over to a disk (docs/dev/facts.md 13).

use std::path::Path;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::render::render;
use cias_host::runner::Runner;
use cias_machine::install::preinstall::marker;
use serde::Serialize;
use serde_json::json;

use crate::formats::grub_menu::quoted;
use crate::formats::iso9660::IsoImage;
use crate::formats::isolinux;
use crate::formats::isolinux::{DIRECT_LABEL, REINSTALL_ARG, UNATTENDED_ARG};
use crate::image::plan::{BootFiles, BuildPlan, read_menu};
use crate::image::site_files;
use crate::io::host_tools::Grub;

/// Put in front of a GRUB image, this file makes it look like a Linux kernel.
const KERNEL_HEADER_FILE: &str = "lnxboot.img";
/// Where GRUB finds its configuration in the archive that it carries.
const GRUB_CONFIG_PATH: &str = "boot/grub/grub.cfg";
/// The directory of that file, as GRUB calls it.
pub(crate) const MEMDISK_PREFIX: &str = "(memdisk)/boot/grub";
/// The GRUB modules that the configuration needs.
pub(crate) const GRUB_MODULES: [&str; 20] = [
    "memdisk",
    "tar",
    "normal",
    "configfile",
    "regexp",
    "test",
    "echo",
    "serial",
    "terminal",
    "biosdisk",
    "part_msdos",
    "part_gpt",
    "ext2",
    "iso9660",
    "linux16",
    "chain",
    "boot",
    "reboot",
    "minicmd",
    "sleep",
];
/// Seconds in which a person can choose another entry.
const MENU_TIMEOUT_SECONDS: u32 = 3;

/// The path of a file that only this image has, whatever its site. The boot check finds the install
/// media by it.
fn media_marker_path(image_id: &str) -> String {
    format!("/cias/medium-{image_id}")
}

/// GRUB's name and version; fails if it is not installed.
pub(crate) fn grub_version(runner: &dyn Runner) -> Result<String> {
    let output = runner.run(&Grub::locate()?.version_command())?;
    Ok(output.stdout.trim().to_owned())
}

/// The serial console of the stock menu.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct SerialConsole {
    pub unit: u8,
    /// In bits per second.
    pub(crate) speed: u32,
}

/// Reads the value of isolinux's `serial`: port, speed (9600 unless given), flow control. A port
/// above 3 is an I/O address, which GRUB's `--unit` does not know.
pub(crate) fn parse_serial_console(stock_menu: &str) -> Option<SerialConsole> {
    let value = isolinux::global_setting(stock_menu, "serial")?;
    let mut words = value.split_whitespace();
    let unit = words.next()?.parse().ok().filter(|unit| *unit < 4)?;
    let speed = match words.next() {
        Some(speed) => speed.parse().ok()?,
        None => 9600,
    };
    Some(SerialConsole { unit, speed })
}

/// What a boot check is made from.
pub(crate) struct BootCheckJob<'a> {
    pub(crate) runner: &'a dyn Runner,
    pub(crate) stock: &'a IsoImage,
    pub(crate) boot: &'a BootFiles,
    /// Identifies the image regardless of its site.
    pub(crate) image_id: &'a str,
    /// An empty directory that only this user can read.
    pub(crate) scratch: &'a Path,
}

/// GRUB's configuration. `path` maps a file name in the stock menu to its path on the ISO.
fn render_config(
    image_id: &str,
    stock_menu: &str,
    kernel_args: &[String],
    path: impl Fn(&str) -> String,
) -> Result<String> {
    let menu = isolinux::parse(stock_menu);
    let normal = menu.normal_label()?;
    let initrds = normal.initrds().into_iter().map(|name| quoted(&path(name)));
    let args = normal
        .args_without_initrds()
        .chain(kernel_args.iter().map(String::as_str))
        .chain([UNATTENDED_ARG]);

    let values = json!({
        "serial": parse_serial_console(stock_menu),
        "marker": marker::MARKER_PREFIX,
        "medium": media_marker_path(image_id),
        "build": site_files::BUILD_ID_PATH,
        "kernel": quoted(&path(normal.kernel.as_deref().unwrap_or_default())),
        "initrds": initrds.collect::<Vec<_>>(),
        "words": args.map(quoted).collect::<Vec<_>>().join(" "),
        "reinstall": REINSTALL_ARG,
        "direct": DIRECT_LABEL,
        "timeout": MENU_TIMEOUT_SECONDS,
    });
    let template = include_str!("../../../overlay/templates/guard.cfg.j2");
    render("guard.cfg", template, values)
}

/// Adds the boot check to `plan`, with the file by which it finds the install media.
pub(crate) fn add_to_plan(plan: &mut BuildPlan, job: &BootCheckJob) -> Result<()> {
    let menu = read_menu(job.stock, &job.boot.menu)?;
    // Linux and GRUB need a file's exact name, whereas isolinux accepts others, too.
    let path = |name: &str| {
        let path = job.boot.resolve(name);
        job.stock
            .resolve(&path)
            .map_or(path, |entry| entry.path.clone())
    };
    let config = render_config(job.image_id, &menu, &plan.kernel_args, path)?;
    let image = make_image(job.runner, &config, job.scratch)?;

    plan.add(&media_marker_path(job.image_id), 0o644, Vec::new());
    plan.add(&job.boot.resolve(isolinux::BOOT_CHECK_FILE), 0o644, image);
    Ok(())
}

/// Makes the GRUB image with `config` built in. `directory` is for temporary files.
fn make_image(runner: &dyn Runner, config: &str, directory: &Path) -> Result<Vec<u8>> {
    // grub-mkimage syncs what it writes, which on a disk would wait for the copy of the image.
    let scratch = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir_in(directory));
    let scratch =
        scratch.with_context(|| format!("making a directory in {}", directory.display()))?;
    let directory = scratch.path();
    let memdisk = directory.join("guard.tar");
    let core = directory.join("guard.img");
    let archive = memdisk_with_config(config).context("packing GRUB's configuration")?;
    // Not `files::write`: its syncs would wait for the copy of the image, too.
    std::fs::write(&memdisk, archive).with_context(|| format!("writing {}", memdisk.display()))?;

    let grub = Grub::locate()?;
    let call = grub
        .mkimage("i386-pc")
        .args(["-p", MEMDISK_PREFIX, "-m"])
        .arg(memdisk.to_string_lossy())
        .arg("-o")
        .arg(core.to_string_lossy())
        .args(GRUB_MODULES);
    runner.run(&call).context("making the boot check")?;

    let header = files::read(&grub.file(KERNEL_HEADER_FILE))?;
    Ok([header, files::read(&core)?].concat())
}

/// A tar that holds only the configuration. Date and owner are fixed, so that the same
/// configuration gives the same bytes.
pub(crate) fn memdisk_with_config(config: &str) -> Result<Vec<u8>> {
    let mut header = tar::Header::new_ustar();
    header.set_size(config.len() as u64);
    header.set_mode(0o644);
    header.set_mtime(0);
    let mut archive = tar::Builder::new(Vec::new());
    archive.append_data(&mut header, GRUB_CONFIG_PATH, config.as_bytes())?;
    Ok(archive.into_inner()?)
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::process::Stdio;

    use super::*;

    const STOCK_MENU: &str = "serial 0 115200\ndefault linux\nlabel linux\nkernel linux26\nappend initrd=a.img,b.img rw x='$(y)'\n";

    fn example(vendor: &str) -> String {
        let kernel_args = ["console=ttyS1".into()];
        render_config("00ff", vendor, &kernel_args, |name| format!("/boot/{name}")).unwrap()
    }

    #[test]
    fn the_configuration_is_a_grub_script() {
        for vendor in [STOCK_MENU, "label linux\nkernel k\nappend initrd=i\n"] {
            let mut check = std::process::Command::new("grub-script-check")
                .stdin(Stdio::piped())
                .spawn()
                .unwrap();
            check
                .stdin
                .take()
                .unwrap()
                .write_all(example(vendor).as_bytes())
                .unwrap();
            assert!(check.wait().unwrap().success(), "{}", example(vendor));
        }
    }

    #[test]
    fn the_configuration_names_marker_media_and_kernel() {
        let text = example(STOCK_MENU);
        for wanted in [
            "serial --unit=0 --speed=115200\n",
            "in $device/cias-installed-$build $device/boot/cias-installed-$build;",
            "\"$device/cias/medium-00ff\"",
            "source \"$medium/cias/build.cfg\"",
            r#"linux16 "$medium"'/boot/linux26' 'rw' 'x='\''$(y)'\''' 'console=ttyS1' 'cias.auto' $1"#,
            "initrd16 \"$medium\"'/boot/a.img' \"$medium\"'/boot/b.img'\n",
            "{ install cias.reinstall; }",
        ] {
            assert!(text.contains(wanted), "{wanted} is not in {text}");
        }
    }

    #[test]
    fn the_serial_console_comes_from_the_stock_menu() {
        for (line, wanted) in [
            (
                "serial 1",
                Some(SerialConsole {
                    unit: 1,
                    speed: 9600,
                }),
            ),
            (
                "SERIAL 0 115200 0x3",
                Some(SerialConsole {
                    unit: 0,
                    speed: 115_200,
                }),
            ),
            ("serial 0x3f8 9600", None),
            ("serial 0 fast", None),
            ("label x\nkernel serial", None),
        ] {
            assert_eq!(parse_serial_console(line), wanted, "{line}");
        }
    }
}

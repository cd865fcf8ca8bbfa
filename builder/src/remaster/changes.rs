//! Plans what a build changes on the stock ISO. Pure: it depends only on the ISO and the packages.

use std::borrow::Cow;

use anyhow::Result;
use cias_host::outcome::ErrorClass;

use crate::formats::iso9660::IsoImage;
use crate::formats::isolinux;
use crate::image::plan::{
    AddedFile, BootFiles, BuildPlan, CIAS_DIR, INITRD_ARCHIVE, PACKAGES_DIR, read_menu,
};
use crate::image::site_files::BootScreen;
use crate::remaster::grub_menu;

/// Tells Proxmox's system where its answer file is. Without it, a shell opens instead of the
/// automatic installer (docs/dev/facts-pve-9.md 3.1).
const ANSWER_MODE_PATH: &str = "/auto-installer-mode.toml";
const ANSWER_MODE: &str = "mode = \"iso\"\npartition_label = \"proxmox-ais\"\n\n[http]\n";
const ANSWER_PATH: &str = "/answer.toml";

/// The program with which the stock installer starts X.
const XINIT_PATH: &str = "/usr/bin/xinit";
const OUR_XINIT: &str = include_str!("../../../preseed/xinit");

/// The network configuration of the installer.
const INTERFACES_PATH: &str = "/etc/network/interfaces";
const OUR_INTERFACES: &str = include_str!("../../../preseed/interfaces");

/// Our front end, which replaces Gtk3 and answers the stock installer's questions: paths and texts.
const FRONT_END_MODULES: [(&str, &str); 6] = [
    (
        "/cias/perl/Gtk3.pm",
        include_str!("../../../preseed/perl/Gtk3.pm"),
    ),
    (
        "/cias/perl/Gtk3/Answers.pm",
        include_str!("../../../preseed/perl/Gtk3/Answers.pm"),
    ),
    (
        "/cias/perl/Gtk3/Overrides.pm",
        include_str!("../../../preseed/perl/Gtk3/Overrides.pm"),
    ),
    (
        "/cias/perl/Gtk3/Report.pm",
        include_str!("../../../preseed/perl/Gtk3/Report.pm"),
    ),
    (
        "/cias/perl/Gtk3/WebKit.pm",
        include_str!("../../../preseed/perl/Gtk3/WebKit.pm"),
    ),
    (
        "/cias/perl/Gtk3/Widgets.pm",
        include_str!("../../../preseed/perl/Gtk3/Widgets.pm"),
    ),
];

/// What a build adds that is not built into this program.
#[derive(Debug, Default)]
pub(crate) struct IsoAdditions {
    pub(crate) node_program: Cow<'static, [u8]>,
    pub(crate) debs: Vec<AddedFile>,
    /// The stock packages that these replace. They are renamed, so that the installer skips them.
    pub(crate) outdated_debs: Vec<String>,
    /// Kernel arguments for our boot labels.
    pub(crate) kernel_args: Vec<String>,
}

/// Plans the changes to an ISO whose tree is the installer's root. The site's files are planned as
/// placeholders, and the caller adds the boot check and the manifest.
pub(crate) fn plan_live_root_changes(
    image: &IsoImage,
    boot: &BootFiles,
    additions: IsoAdditions,
) -> Result<BuildPlan> {
    require_not_built(image)?;
    let menu = isolinux::render(&read_menu(image, &boot.menu)?, &additions.kernel_args)?;

    let mut plan = BuildPlan::default();
    plan.replace(image, XINIT_PATH, 0o755, OUR_XINIT.into())?;
    plan.replace(image, INTERFACES_PATH, 0o644, OUR_INTERFACES.into())?;
    plan.replace(image, &boot.menu, 0o644, menu.into_bytes())?;
    plan.added
        .extend(BootScreen::for_isolinux(image, boot)?.placeholder_files());
    for (path, text) in FRONT_END_MODULES {
        plan.add(path, 0o644, text.into());
    }
    with_additions(plan, image, additions)
}

/// Plans the changes to an ISO with Proxmox's automatic installer. `initrd_archive` is what follows
/// Proxmox's initrd. The site's files are planned as placeholders, and the caller adds the
/// manifest.
pub(crate) fn plan_auto_installer_changes(
    image: &IsoImage,
    boot: &BootFiles,
    initrd_archive: Vec<u8>,
    additions: IsoAdditions,
) -> Result<BuildPlan> {
    require_not_built(image)?;
    if image.get(ANSWER_MODE_PATH).is_some() {
        return Err(ErrorClass::BadInput.error(format!(
            "the image has {ANSWER_MODE_PATH} already, so it was prepared by \
             proxmox-auto-install-assistant; use the stock ISO"
        )));
    }
    let menu = grub_menu::render(&read_menu(image, &boot.menu)?, &additions.kernel_args)?;

    let mut plan = BuildPlan::default();
    plan.replace(image, &boot.menu, 0o644, menu.into_bytes())?;
    plan.add(ANSWER_MODE_PATH, 0o644, ANSWER_MODE.into());
    // An empty answer is not valid, so Proxmox's own automated entry stops before any disk.
    plan.add(ANSWER_PATH, 0o644, Vec::new());
    plan.add(INITRD_ARCHIVE, 0o644, initrd_archive);
    plan.added.extend(BootScreen::GrubEntry.placeholder_files());
    with_additions(plan, image, additions)
}

fn require_not_built(image: &IsoImage) -> Result<()> {
    if image.get(CIAS_DIR).is_none() {
        return Ok(());
    }
    Err(ErrorClass::BadInput.error(format!(
        "the image has a directory {CIAS_DIR} already, so it was made by cias-builder; use the \
         stock ISO"
    )))
}

/// Completes `plan` with the node program and the packages.
fn with_additions(
    mut plan: BuildPlan,
    image: &IsoImage,
    additions: IsoAdditions,
) -> Result<BuildPlan> {
    plan.kernel_args = additions.kernel_args;
    let program = AddedFile::new("/cias/cias-firstboot", 0o755, additions.node_program);
    plan.added.push(program);
    for name in additions.outdated_debs {
        plan.move_aside(image, &format!("{PACKAGES_DIR}/{name}"))?;
    }
    plan.added.extend(additions.debs);

    require_no_stock_file_overwritten(image, &plan)?;
    Ok(plan)
}

fn require_no_stock_file_overwritten(image: &IsoImage, plan: &BuildPlan) -> Result<()> {
    for added in &plan.added {
        let is_moved_aside = plan.moved.iter().any(|moved| moved.from == added.path);
        if image.get(&added.path).is_some() && !is_moved_aside {
            return Err(ErrorClass::BadInput.error(format!(
                "the image has {} already, and no stock file is overwritten; if it is a package, \
                 take it out of --packages",
                added.path
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_file_of_the_front_end_is_embedded() {
        let directory = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../preseed/perl");
        let mut found: Vec<String> = walkdir::WalkDir::new(&directory)
            .into_iter()
            .map(Result::unwrap)
            .filter(|entry| entry.file_type().is_file())
            .map(|entry| {
                format!(
                    "/cias/perl/{}",
                    entry.path().strip_prefix(&directory).unwrap().display()
                )
            })
            .collect();
        found.sort();
        assert_eq!(found, FRONT_END_MODULES.map(|(path, _)| path));
    }
}

//! The list of probes for an ISO of Proxmox VE 3.

use anyhow::Result;

use super::{
    ProbeFinding, ProbeLevel, ProbeResults, additions, initrd, installer, kernel, layout,
    probe_family, split_result,
};
use crate::formats::iso9660::IsoImage;
use crate::formats::isolinux;
use crate::image::plan;
use crate::image::plan::BootFiles;
use crate::payload::local_debs::LocalDeb;
use crate::remaster::verify;

pub(crate) fn run_probes(image: &IsoImage, given: Option<Vec<LocalDeb>>) -> ProbeResults {
    let mut findings = vec![
        ProbeFinding::or_fatal(1, "layout", probe_family(image)),
        layout::probe_compression(image),
    ];

    // An unreadable menu is reported by the probe of the boot loader.
    let boot = plan::find_boot_files(image);
    let menu = match &boot {
        Ok(boot) => plan::read_menu(image, &boot.menu)
            .ok()
            .map(|text| isolinux::parse(&text)),
        Err(_) => None,
    };
    findings.push(ProbeFinding::or_fatal(
        3,
        "boot loader",
        probe_boot_loader(image, &boot, menu.as_ref()),
    ));
    findings.push(ProbeFinding::or_fatal(
        4,
        "boot from USB",
        layout::probe_usb_boot(image),
    ));
    let boot = boot.ok();

    let normal_label = menu.as_ref().and_then(|menu| menu.normal_label().ok());
    let find_boot_file = |name: &str| image.resolve(&boot.as_ref()?.resolve(name));
    let initrd =
        normal_label.and_then(|label| label.initrds().into_iter().find_map(find_boot_file));
    let [format, media_search] = initrd::probe(image, initrd);
    findings.push(ProbeFinding::or_fatal(5, "initrd format", format));
    findings.push(ProbeFinding::or_fatal(
        6,
        "search for the install media",
        media_search,
    ));

    let kernel_file = normal_label
        .and_then(|label| label.kernel.as_deref())
        .and_then(find_boot_file);
    let (kernel, finding) = split_result(kernel::read_version(image, kernel_file).map(|version| {
        let finding = kernel::probe_package(image, &version);
        (version, finding)
    }));
    findings.push(ProbeFinding::or_fatal(7, "kernel and package", finding));

    if let Some(given) = given {
        findings.push(ProbeFinding::or_fatal(
            8,
            "packages",
            additions::probe_packages(image, given),
        ));
    }

    findings.extend([
        layout::probe_memory(image),
        installer::probe_perl(image),
        layout::probe_writable_paths(image),
        layout::probe_identity(image),
    ]);

    let (overwritten, finding) = split_result(match &boot {
        Some(boot) => additions::probe_additions(image, boot),
        None => Err(anyhow::anyhow!(
            "not looked at, because the image has no boot loader"
        )),
    });
    findings.push(ProbeFinding::or_fatal(18, "additions", finding));

    let (installer, finding) = split_result(installer::probe(image));
    findings.push(ProbeFinding::or_fatal(0, "installer", finding));

    ProbeResults {
        findings,
        boot,
        kernel,
        installer: installer.flatten(),
        overwritten,
    }
}

fn probe_boot_loader(
    image: &IsoImage,
    boot: &Result<BootFiles>,
    menu: Option<&isolinux::BootMenu>,
) -> Result<ProbeFinding> {
    let boot = boot
        .as_ref()
        .map_err(|error| anyhow::anyhow!("{error:#}"))?;
    verify::require_boot_info_table(image, boot)?;
    let menu = menu.ok_or_else(|| anyhow::anyhow!("{} can't be read", boot.menu))?;
    let normal = menu.normal_label()?;
    let labels: Vec<_> = menu
        .labels
        .iter()
        .map(|label| label.name.as_str())
        .collect();
    Ok(ProbeFinding::new(
        3,
        "boot loader",
        ProbeLevel::Ok,
        format!(
            "{} with {}, labels [{}], normal label {}",
            boot.loader,
            boot.menu,
            labels.join(", "),
            normal.name
        ),
    ))
}

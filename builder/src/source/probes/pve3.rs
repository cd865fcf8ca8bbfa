//! The list of probes for an ISO of Proxmox VE 3.

use anyhow::{Context, Result, anyhow};

use super::{
    ProbeLevel, ProbeResults, Verdict, additions, initrd, installer, kernel, layout, probe_family,
};
use crate::formats::iso9660::IsoImage;
use crate::formats::isolinux;
use crate::image::plan;
use crate::image::plan::BootFiles;
use crate::payload::local_debs::LocalDeb;
use crate::remaster::verify;

pub(crate) fn run_probes(image: &IsoImage, given: Option<Vec<LocalDeb>>) -> ProbeResults {
    let mut results = ProbeResults::default();
    results.add(1, "layout", probe_family(image));
    results.add(2, "compression", Ok(layout::probe_compression(image)));

    // An unreadable menu is reported by the probe of the boot loader.
    let boot = plan::find_boot_files(image);
    let menu = match &boot {
        Ok(boot) => plan::read_menu(image, &boot.menu)
            .ok()
            .map(|text| isolinux::parse(&text)),
        Err(_) => None,
    };
    let boot_loader = probe_boot_loader(image, &boot, menu.as_ref());
    results.add(3, "boot loader", boot_loader);
    results.add(4, "boot from USB", layout::probe_usb_boot(image));

    let boot = boot.ok();
    let normal_label = menu.as_ref().and_then(|menu| menu.normal_label().ok());
    let find_boot_file = |name: &str| image.resolve(&boot.as_ref()?.resolve(name));
    let initrd =
        normal_label.and_then(|label| label.initrds().into_iter().find_map(find_boot_file));
    let (format, media_search) = initrd::probe(image, initrd);
    results.add(5, "initrd format", format);
    results.add(6, "search for the install media", Ok(media_search));

    let kernel_file = normal_label.and_then(|label| find_boot_file(label.kernel.as_deref()?));
    let kernel = kernel::probe(image, kernel_file);
    results.kernel = results.add_with_part(7, "kernel and package", kernel);
    if let Some(given) = given {
        results.add(8, "packages", additions::probe_packages(image, given));
    }
    results.add(9, "memory", Ok(layout::probe_memory(image)));
    results.add(10, "perl", installer::probe_perl(image));
    results.add(
        11,
        "writable places",
        Ok(layout::probe_writable_paths(image)),
    );
    let identity = (ProbeLevel::Ok, layout::describe_identity(image));
    results.add(17, "identity of the install media", Ok(identity));

    let overwritten = match &boot {
        Some(boot) => additions::probe_additions(image, boot),
        None => Err(anyhow!(
            "not looked at, because the image has no boot loader"
        )),
    };
    results.overwritten = results.add_with_part(18, "additions", overwritten);
    let installer = results.add_with_part(0, "installer", installer::probe(image));
    results.installer = installer.flatten();
    results.boot = boot;
    results
}

fn probe_boot_loader(
    image: &IsoImage,
    boot: &Result<BootFiles>,
    menu: Option<&isolinux::BootMenu>,
) -> Result<Verdict> {
    let boot = boot.as_ref().map_err(|error| anyhow!("{error:#}"))?;
    verify::require_boot_info_table(image, boot)?;
    let menu = menu.with_context(|| format!("{} can't be read", boot.menu))?;
    let normal = menu.normal_label()?;
    let text = format!(
        "{} with {}, labels [{}], normal label {}",
        boot.loader,
        boot.menu,
        menu.label_names(),
        normal.name
    );
    Ok((ProbeLevel::Ok, text))
}

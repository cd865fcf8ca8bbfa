//! Opens and checks everything that a build reads, before anything is written.

use std::borrow::Cow;
use std::mem;

use anyhow::{Context, Result};
use cias_host::interrupt::Interrupt;
use cias_host::runner::Runner;

use super::BuildArgs;
use crate::formats::iso9660::IsoImage;
use crate::image::gateway_archive::GatewayArchive;
use crate::image::manifest::ToolVersions;
use crate::image::plan::{AddedFile, BootFiles, ByteRange};
use crate::image::{gateway_archive, template_images};
use crate::io::{stdout_image, workdir};
use crate::payload::ceph;
use crate::payload::local_debs::LocalDeb;
use crate::payload::shipped::PackageSelection;
use crate::payload::{local_debs, node_program};
use crate::remaster::xorriso::VolumeDates;
use crate::source::family::Family;
use crate::source::stock_iso::StockIso;
use crate::source::{family, probes, site_fit};

/// The checked inputs that all later steps refer to.
pub(crate) struct BuildInputs {
    pub(crate) site_file: cias_site::LoadedSite,
    pub(crate) tool_versions: ToolVersions,
    pub(crate) stock_iso: StockIso,
    pub(crate) probed: ProbedIso,
    pub(crate) selection: PackageSelection,
    /// The stock ISO's bytes in [`ProbedIso::overwritten`], from which `reset` restores it.
    pub(crate) overwritten_bytes: Vec<u8>,
    pub(crate) warnings: Vec<String>,
}

/// The large files that go onto the ISO. They are moved into the plan, not copied.
pub(crate) struct BuildPayload {
    pub(crate) node_program: Cow<'static, [u8]>,
    /// The user's packages, from which those to be added are chosen.
    pub(crate) local_debs: Vec<LocalDeb>,
    pub(crate) gateway_vm: Option<AddedFile>,
    pub(crate) template_images: Vec<AddedFile>,
}

/// What the probes found out about a usable ISO.
pub(crate) struct ProbedIso {
    pub(crate) family: &'static dyn Family,
    pub(crate) boot_files: BootFiles,
    pub(crate) kernel_version: String,
    /// The name of the installer, if it is a known one.
    pub(crate) installer: Option<&'static str>,
    pub(crate) dates: VolumeDates,
    /// The byte ranges that a build overwrites.
    pub(crate) overwritten: Vec<ByteRange>,
    notes: Vec<String>,
}

pub(crate) fn open_and_check(
    args: &BuildArgs,
    runner: &dyn Runner,
    interrupt: &Interrupt,
) -> Result<(BuildInputs, BuildPayload)> {
    if !stdout_image::is_stdout(&args.out) {
        let input_paths = [&args.iso, &args.site]
            .into_iter()
            .chain(&args.secrets.file)
            .chain(&args.firstboot)
            .chain(&args.gateway);
        workdir::require_replaceable(&args.out, args.force, input_paths)?;
    }

    // Open. An ISO that was built before passes on its packages and its gateway VM.
    let site_file = args.secrets.load_site(&args.site)?;
    let node_program = node_program::load(args.firstboot.as_deref())?;
    let mut stock_iso = StockIso::open(&args.iso)?;
    let tool_versions = family::of(&stock_iso.image).tool_versions(runner)?;
    let local_debs =
        local_debs::collect_local_debs(mem::take(&mut stock_iso.inherited_debs), &args.packages)?;
    let gateway_archive = match &args.gateway {
        Some(path) => Some(GatewayArchive::open(path)?),
        None => stock_iso.inherited_gateway.take(),
    };

    // Check.
    let image = &stock_iso.image;
    let probed = probe(image)?;
    site_fit::require_site_fits_iso(&site_file, &args.site, &args.secrets, image, &args.iso)?;
    gateway_archive::require_gateway_for_site(&site_file.site, gateway_archive.as_ref())?;
    let selection = PackageSelection::for_image(image, &local_debs, &args.without)?
        .for_site(&site_file.site)?;
    selection.require_fits_site(&site_file.site)?;

    let mut warnings = [&site_file.warnings[..], &probed.notes].concat();
    warnings.extend(ceph::check_release(
        &site_file.site,
        &args.iso,
        &args.packages,
    )?);
    if gateway_archive.is_some() && site_file.site.gateway.is_none() {
        warnings.push(
            "the gateway VM is on the ISO, but nobody imports it: the site has no gateway.kind"
                .into(),
        );
    }

    let gateway_vm = gateway_archive
        .map(|archive| checked_gateway_file(archive, interrupt))
        .transpose()?;
    let template_images = template_images::files_for_iso(&site_file.site, &args.site, interrupt)?;
    let overwritten_bytes = read_ranges(image, &probed.overwritten)?;

    let inputs = BuildInputs {
        site_file,
        tool_versions,
        stock_iso,
        probed,
        selection,
        overwritten_bytes,
        warnings,
    };
    let payload = BuildPayload {
        node_program,
        local_debs,
        gateway_vm,
        template_images,
    };
    Ok((inputs, payload))
}

/// Runs the probes, and refuses an ISO that fails one.
fn probe(image: &IsoImage) -> Result<ProbedIso> {
    family::require_supported(image)?;
    let family = family::of(image);
    let survey = probes::run_probes(image, None);
    survey.require_usable()?;

    Ok(ProbedIso {
        family,
        notes: survey.notes(),
        boot_files: survey.boot.context("finding the boot files")?,
        kernel_version: survey.kernel.context("finding the kernel's version")?,
        installer: survey.installer,
        dates: family.volume_dates(image)?,
        overwritten: survey.overwritten.context("finding what is overwritten")?,
    })
}

/// Checks the gateway VM's archive, and returns it as a file for the ISO.
fn checked_gateway_file(archive: GatewayArchive, interrupt: &Interrupt) -> Result<AddedFile> {
    let path = archive.path_on_iso()?;
    let sha256 = archive.hash_and_test(interrupt)?;
    Ok(AddedFile {
        path,
        mode: 0o600,
        sha256: sha256.into(),
        on_disk: Some(archive.location),
        ..AddedFile::default()
    })
}

/// The bytes in `ranges`, concatenated.
fn read_ranges(image: &IsoImage, ranges: &[ByteRange]) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    for range in ranges {
        bytes.extend(image.read_raw(range.offset, range.bytes)?);
    }
    Ok(bytes)
}

//! `cias-builder packages`: finds and downloads the extra packages that `build --packages` adds,
//! and those of Debian that `build` adds by itself.

pub mod apt;
pub mod args;
mod cache;
mod debian;
pub mod fetch;
pub mod index;
pub mod init;
pub mod resolve;

use anyhow::{Context, Result};
use args::{PackagesArgs, PackagesCommand, StorageArgs};
use cias_host::files;
use cias_host::interrupt::Interrupt;
use serde_json::json;

use crate::formats::iso9660::IsoImage;
use crate::image::plan::AddedFile;
use crate::io::output;
use crate::payload::base_system::BaseSystem;
use crate::payload::local_debs::LocalDeb;
use crate::payload::mirrors;
use crate::payload::shipped::{MirrorArgs, PackageSelection, ShippedPackage, obtain_packages};

/// The packages that `selection` adds to `image`, which also gets the user's packages `given`.
pub(crate) fn obtain_selected(
    image: &IsoImage,
    selection: &PackageSelection,
    given: &[LocalDeb],
    mirror: &MirrorArgs,
    country: &str,
    interrupt: &Interrupt,
) -> Result<Vec<AddedFile>> {
    let mut files = Vec::new();
    if let Some(suite) = selection.debian_suite
        && !selection.from_debian.is_empty()
    {
        let request = debian::DebianRequest {
            image,
            given,
            suite,
            packages: &selection.from_debian,
            mirror: mirror.mirror.as_deref(),
        };
        files = debian::obtain(&request, interrupt)?;
    }
    if selection.shipped.is_empty() {
        return Ok(files);
    }

    let of_iso = match selection.debian_suite {
        Some(suite) => BaseSystem::open(image)?.debian_mirror(suite)?,
        None => mirrors::of_country(image, country)?,
    };
    let mirror = MirrorArgs {
        of_iso,
        ..mirror.clone()
    };
    for (file_name, bytes) in obtain_packages(&selection.shipped, &mirror, interrupt)? {
        files.push(AddedFile::package(&file_name, bytes));
    }
    Ok(files)
}

/// Runs a command of `cias-builder packages`.
pub fn run(args: PackagesArgs) -> Result<()> {
    match args.command {
        PackagesCommand::Init(args) => init::run(&args),
        PackagesCommand::Resolve(args) => {
            let report = resolve::resolve(&args.file, &args.iso, &Interrupt::install()?)?;
            for note in report.resolution.notes() {
                output::note(&note);
            }
            output::print_result(args.json, &report, &report.to_text())
        }
        PackagesCommand::Storage(args) => write_shipped_packages(&args),
        PackagesCommand::Fetch(args) => {
            let report = fetch::fetch(&args, &Interrupt::install()?)?;
            let text = format!(
                "{}: {} packages, {} bytes, {} downloaded now\n",
                report.out, report.packages, report.bytes, report.downloaded
            );
            output::print_result(args.json, &report, &text)
        }
    }
}

/// `packages storage`: writes the packages that come with this program to a directory.
fn write_shipped_packages(args: &StorageArgs) -> Result<()> {
    let packages = obtain_packages(&ShippedPackage::ALL, &args.mirror, &Interrupt::install()?)?;
    std::fs::create_dir_all(&args.out)
        .with_context(|| format!("creating {}", args.out.display()))?;

    let mut written = Vec::new();
    for (file_name, bytes) in packages {
        let path = args.out.join(file_name);
        files::write_if_changed(&path, bytes, 0o644)?;
        written.push(path.display().to_string());
    }

    let text = written.join("\n") + "\n";
    output::print_result(args.json, &json!({"packages": written}), &text)
}

//! `cias-builder check`: every finding in a site file, or the plan that follows from it.

mod plan;
mod warnings;

use std::path::PathBuf;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_site::LoadedSite;
use clap::Args;
use plan::SitePlan;
use serde_json::json;

use crate::io::output;
use crate::payload::local_debs;
use crate::payload::shipped::{OmittedProgram, PackageSelection};
use crate::source::{probes, site_fit};

/// Arguments of `check`.
#[derive(Debug, Args)]
pub struct CheckArgs {
    /// The site file
    #[arg(value_name = "FILE")]
    pub site: PathBuf,
    /// Compare country, keyboard and time zone with this ISO's tables
    ///
    /// Without it they are compared with those of Proxmox VE 3.2 that this program has.
    #[arg(long, value_name = "IN")]
    pub iso: Option<PathBuf>,
    /// Suppose that `build` adds the packages of this directory; may be given several times
    ///
    /// What they depend on is checked only with --iso.
    #[arg(long, value_name = "DIR")]
    pub packages: Vec<PathBuf>,
    /// Suppose that `build` leaves out MooseFS or keepalived
    #[arg(long, value_name = "PROGRAM", value_delimiter = ',')]
    pub without: Vec<OmittedProgram>,
    /// Print findings or plan as JSON
    #[arg(long)]
    pub json: bool,
}

/// Prints the plan of the site. Any finding is an error.
pub(crate) fn run(args: &CheckArgs) -> Result<()> {
    let (tables, selection) = if let Some(iso) = &args.iso {
        let (image, selection) = probes::open_usable_iso(iso, &args.packages, &args.without)?;
        (
            Some(site_fit::read_installer_tables(&image, iso)?),
            selection,
        )
    } else {
        let given = local_debs::collect_local_debs(Vec::new(), &args.packages)?;
        (
            None,
            PackageSelection::for_any_image(&given, &args.without)?,
        )
    };

    let validated = cias_site::validate_site(&args.site)?.and_then(|loaded| {
        let findings = site_fit::find_misfits(&loaded, tables.as_ref());
        if findings.is_empty() {
            Ok(loaded)
        } else {
            Err(findings)
        }
    });
    match validated {
        Ok(loaded) => {
            selection.require_fits_site(&loaded.site)?;
            print_plan(&loaded, &selection, args.json)
        }
        Err(findings) if args.json => {
            output::print_json(&json!({"findings": findings}))?;
            let shown = cias_site::escape_invisible(&args.site.display().to_string());
            let number = findings.len();
            Err(ErrorClass::BadInput.error(format!(
                "{shown}: {number} finding(s), fix them and run this again"
            )))
        }
        Err(findings) => Err(site_fit::findings_error(
            &args.site,
            args.iso.as_deref(),
            &findings,
        )),
    }
}

/// Prints the plan of a valid site, its warnings, and what the cluster will not do.
fn print_plan(loaded: &LoadedSite, selection: &PackageSelection, as_json: bool) -> Result<()> {
    let plan = SitePlan::new(&loaded.site);
    let warnings = [loaded.warnings.clone(), warnings::about_servers(loaded)].concat();
    let limitations = selection.limitations();
    let shipped = selection.shipped_names();

    if as_json {
        return output::print_json(&json!({
            "site": loaded.site,
            "plan": plan,
            "warnings": warnings,
            "shipped": shipped,
            "limitations": limitations,
        }));
    }

    for warning in warnings.iter().chain(&limitations) {
        log::warn!("{warning}");
    }
    let added = if shipped.is_empty() {
        String::new()
    } else {
        format!("packages  `build` adds {}\n", shipped.join(", "))
    };
    output::print_text(&(plan.to_text(&loaded.site, selection) + &added))
}

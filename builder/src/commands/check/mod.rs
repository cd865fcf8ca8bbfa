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

use crate::io::{output, quote};
use crate::payload::local_debs;
use crate::payload::shipped::{OmittedProgram, PackageSelection};
use crate::source::secrets::{SecretsArgs, findings_error};
use crate::source::{probes, site_fit};

/// Arguments of `check`.
#[derive(Debug, Args)]
pub struct CheckArgs {
    /// The site file
    #[arg(value_name = "FILE")]
    pub site: PathBuf,
    /// Where the site's secrets come from.
    #[command(flatten)]
    pub secrets: SecretsArgs,
    /// Check only the public half of a site that was made with `init --secrets`
    ///
    /// The secrets are not read, so this works where they are unavailable, as in a pull request.
    #[arg(long, conflicts_with = "secrets")]
    pub no_secrets: bool,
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
    let (image, selection) = if let Some(iso) = &args.iso {
        let (image, selection) = probes::open_usable_iso(iso, &args.packages, &args.without)?;
        (Some(image), selection)
    } else {
        let given = local_debs::collect_local_debs(Vec::new(), &args.packages)?;
        (
            None,
            PackageSelection::for_any_image(&given, &args.without)?,
        )
    };

    let validated = if args.no_secrets {
        cias_site::validate_public_half(&args.site)?
    } else {
        args.secrets.validate_site(&args.site)?
    };
    let misfits = match (&validated, image.as_ref().zip(args.iso.as_deref())) {
        (Ok(loaded), Some((image, iso))) => site_fit::find_misfits_on(loaded, image, iso)?,
        (Ok(loaded), None) => site_fit::find_misfits(loaded),
        (Err(_), _) => Vec::new(),
    };
    let validated = if misfits.is_empty() {
        validated
    } else {
        Err(misfits)
    };

    match validated {
        Ok(loaded) => {
            let selection = selection.for_site(&loaded.site)?;
            selection.require_fits_site(&loaded.site)?;
            print_plan(&loaded, &selection, args)
        }
        Err(findings) if args.json => {
            output::print_json(&json!({"findings": findings}))?;
            let shown = cias_site::escape_invisible(&args.site.display().to_string());
            let number = findings.len();
            Err(ErrorClass::BadInput.error(format!(
                "{shown}: {number} finding(s), fix them and run this again"
            )))
        }
        Err(findings) => Err(findings_error(
            &args.site,
            &options_to_repeat(args),
            &findings,
        )),
    }
}

/// The options that lead to the same findings, each with a space before it.
fn options_to_repeat(args: &CheckArgs) -> String {
    let iso = match &args.iso {
        Some(iso) => format!(" --iso {}", quote::path(iso)),
        None => String::new(),
    };
    if args.no_secrets {
        iso + " --no-secrets"
    } else {
        iso + &args.secrets.as_option()
    }
}

/// Prints the plan of a valid site, its warnings, and what the cluster will not do.
fn print_plan(loaded: &LoadedSite, selection: &PackageSelection, args: &CheckArgs) -> Result<()> {
    let plan = SitePlan::new(&loaded.site);
    let warnings = [loaded.warnings.clone(), warnings::about_servers(loaded)].concat();
    let limitations = selection.limitations();
    let shipped = selection.shipped_names();

    if args.json {
        return output::print_json(&json!({
            "site": loaded.site,
            "plan": plan,
            "warnings": warnings,
            "shipped": shipped,
            "limitations": limitations,
            "secrets_checked": !args.no_secrets,
        }));
    }

    for warning in warnings.iter().chain(&limitations) {
        log::warn!("{warning}");
    }

    let mut text = plan.to_text(&loaded.site, selection);
    if !shipped.is_empty() {
        text += &["packages  `build` adds ", &shipped.join(", "), "\n"].concat();
    }
    if args.no_secrets {
        text += "secrets   not checked, because of --no-secrets\n";
    }
    output::print_text(&text)
}

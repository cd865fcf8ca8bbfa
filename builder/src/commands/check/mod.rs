//! `cias-builder check`: every finding in a site file, or the plan that follows from it.

mod automatic;
mod plan;
mod storage;
mod warnings;

use std::path::PathBuf;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_site::{Finding, LoadedSite};
use clap::Args;
pub(super) use plan::{SitePlan, describe_node};
use serde_json::json;
pub(super) use warnings::{NO_GATEWAY_PASSWORD, about_ceph};

use crate::image::template_images;
use crate::io::{output, quote};
use crate::payload::shipped::{OmittedProgram, PackageSelection};
use crate::payload::{ceph, local_debs};
use crate::source::family::Family;
use crate::source::secrets::{SecretsArgs, findings_error};
use crate::source::site_fit::SiteTarget;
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
    /// Check the site for this ISO: its release, countries, keyboards and time zones
    ///
    /// Without it the site must have proxmox.version.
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
    let from_iso = match &args.iso {
        Some(iso) => {
            let (image, selection) = probes::open_usable_iso(iso, &args.packages, &args.without)?;
            Some((SiteTarget::of(&image, iso)?, selection))
        }
        None => None,
    };

    let validated = if args.no_secrets {
        cias_site::validate_public_half(&args.site)?
    } else {
        args.secrets.validate_site(&args.site)?
    };
    let loaded = match validated {
        Ok(loaded) => loaded,
        Err(findings) => return fail_with_findings(&findings, args),
    };

    let (target, selection) = match from_iso {
        Some(both) => both,
        None => target_without_iso(&loaded, args)?,
    };
    let findings = target.find_misfits(&loaded);
    if !findings.is_empty() {
        return fail_with_findings(&findings, args);
    }

    let selection = selection.for_site(&loaded.site)?;
    selection.require_fits_site(&loaded.site)?;
    print_plan(&loaded, target.family, &selection, args)
}

fn target_without_iso(
    loaded: &LoadedSite,
    args: &CheckArgs,
) -> Result<(SiteTarget, PackageSelection)> {
    let Some(version) = loaded.site.proxmox.version else {
        let shown = quote::shown(&args.site);
        return Err(ErrorClass::BadInput.error(format!(
            "Proxmox VE 3.2 and 9 accept different keys, and have different plans: give --iso, or set proxmox.version in {shown}"
        )));
    };
    let given = local_debs::collect_local_debs(Vec::new(), &args.packages)?;
    let target = SiteTarget::of_version(version);
    let rules = target.family.package_rules();
    let selection = PackageSelection::for_any_image(rules, &given, &args.without)?;
    Ok((target, selection))
}

fn fail_with_findings(findings: &[Finding], args: &CheckArgs) -> Result<()> {
    if !args.json {
        return Err(findings_error(
            &args.site,
            &options_to_repeat(args),
            findings,
        ));
    }

    output::print_json(&json!({"findings": findings}))?;
    let shown = quote::shown(&args.site);
    let number = findings.len();
    Err(ErrorClass::BadInput.error(format!(
        "{shown}: {number} finding(s), fix them and run this again"
    )))
}

/// The options that lead to the same findings, each with a space before it.
fn options_to_repeat(args: &CheckArgs) -> String {
    let iso = site_fit::iso_option(args.iso.as_deref());
    if args.no_secrets {
        iso + " --no-secrets"
    } else {
        iso + &args.secrets.as_option()
    }
}

/// Prints the plan of a valid site, its warnings, and what the cluster will not do.
fn print_plan(
    loaded: &LoadedSite,
    family: &dyn Family,
    selection: &PackageSelection,
    args: &CheckArgs,
) -> Result<()> {
    let plan = SitePlan::new(&loaded.site);
    let mut warnings = [
        loaded.warnings.clone(),
        warnings::about_servers(loaded, family, !args.no_secrets),
        about_ceph(loaded),
    ]
    .concat();
    if let Some(iso) = &args.iso {
        warnings.extend(ceph::check_release(&loaded.site, iso, &args.packages)?);
    }
    // Only `build` needs the images.
    for template in template_images::templates_with_file(&loaded.site) {
        if let Err(error) = template_images::open(template, &args.site) {
            warnings.push(format!("{error:#}"));
        }
    }
    let elects_master = plan::can_fail_over(&loaded.site, selection);
    let actions = automatic::actions(&loaded.site, family.fencer(), elects_master);
    let limitations = selection.limitations();
    let shipped = selection.shipped_names();
    let urls = plan.urls(&loaded.site, selection);

    if args.json {
        return output::print_json(&json!({
            "site": loaded.site,
            "platform": family.platform().name(),
            "platform_assumed": false,
            "plan": plan,
            "automatic_actions": actions,
            "warnings": warnings,
            "shipped": shipped,
            "limitations": limitations,
            "urls": urls,
            "secrets_checked": !args.no_secrets,
        }));
    }

    for warning in warnings.iter().chain(&limitations) {
        log::warn!("{warning}");
    }

    let mut text = plan.to_text(&loaded.site, family, selection);
    for hook in &loaded.site.hooks {
        text += &[
            "hook      ",
            &hook.name,
            ": ",
            &hook.describe_schedule(),
            "\n",
        ]
        .concat();
    }
    text += &automatic::to_text(&actions);
    if !shipped.is_empty() {
        text += &["packages  `build` adds ", &shipped.join(", "), "\n"].concat();
    }
    if args.no_secrets {
        text += "secrets   not checked, because of --no-secrets\n";
    }
    text += &urls.to_text(&args.site);
    output::print_text(&text)
}

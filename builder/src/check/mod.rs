//! `cias-builder check`: every finding in a site file, or the plan that follows from it.

mod plan;
mod warnings;

use std::path::{Path, PathBuf};

use anyhow::Result;
use cias_firstboot::host::outcome::Class;
use cias_firstboot::site::tables::{self, Tables};
use cias_firstboot::site::{self, Finding, Loaded, document, region};
use clap::Args;
use serde_json::json;

use crate::iso9660::Image;
use crate::storage::{Selection, Without};
use crate::{output, packages, probes};
use plan::Plan;

/// The largest table that is read from an image, in bytes.
const TABLE_LIMIT: u64 = 1 << 20;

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
    /// Suppose that `build` adds the packages of this folder; may be given several times
    ///
    /// What they depend on is checked only with --iso.
    #[arg(long, value_name = "DIR")]
    pub packages: Vec<PathBuf>,
    /// Suppose that `build` leaves out MooseFS or keepalived
    #[arg(long, value_name = "PROGRAM", value_delimiter = ',')]
    pub without: Vec<Without>,
    /// Print findings or plan as JSON
    #[arg(long)]
    pub json: bool,
}

/// Prints the plan; any finding is bad input.
pub fn check(args: &CheckArgs) -> Result<()> {
    let (tables, selection) = if let Some(iso) = &args.iso {
        let (image, selection) = probes::usable(iso, &args.packages, &args.without)?;
        (Some(tables_of(&image, iso)?), selection)
    } else {
        let given = packages::given(Vec::new(), &args.packages)?;
        (None, Selection::for_any_image(&given, &args.without)?)
    };

    let judged = site::examine(&args.site)?.and_then(|loaded| {
        let findings = misfits(&loaded, tables.as_ref());
        if findings.is_empty() {
            Ok(loaded)
        } else {
            Err(findings)
        }
    });
    match judged {
        Ok(loaded) => {
            selection.require_fit(&loaded.site)?;
            print_plan(&loaded, &selection, args.json)
        }
        Err(findings) if args.json => {
            output::json(&json!({"findings": findings}))?;
            let shown = site::visible(&args.site.display().to_string());
            let number = findings.len();
            Err(Class::BadInput.error(format!(
                "{shown}: {number} finding(s), mend them and run this again"
            )))
        }
        Err(findings) => Err(refusal(&args.site, args.iso.as_deref(), &findings)),
    }
}

/// Prints the plan of a valid site, its warnings, and what the cluster will not do.
fn print_plan(loaded: &Loaded, selection: &Selection, as_json: bool) -> Result<()> {
    let plan = Plan::new(&loaded.site);
    let warnings = [loaded.warnings.clone(), warnings::about_servers(loaded)].concat();
    let limitations = selection.limitations();
    let shipped: Vec<&str> = selection
        .shipped
        .iter()
        .map(|package| package.name())
        .collect();

    if as_json {
        return output::json(&json!({
            "site": loaded.site,
            "plan": plan,
            "warnings": warnings,
            "shipped": shipped,
            "limitations": limitations,
        }));
    }

    for warning in warnings.iter().chain(&limitations) {
        eprintln!("warning: {warning}");
    }
    let added = if shipped.is_empty() {
        String::new()
    } else {
        format!("packages  `build` adds {}\n", shipped.join(", "))
    };
    output::text(&(plan.text(&loaded.site, selection) + &added))
}

/// Refuses a site that the installer on `image` could not carry out.
pub fn fits(loaded: &Loaded, path: &Path, image: &Image, iso: &Path) -> Result<()> {
    let findings = misfits(loaded, Some(&tables_of(image, iso)?));
    if findings.is_empty() {
        Ok(())
    } else {
        Err(refusal(path, Some(iso), &findings))
    }
}

/// Findings in a valid site that the image can't carry out: values that the installer's tables lack (without
/// an image, those of Proxmox VE 3.2), and a site file that is too long for its region.
fn misfits(loaded: &Loaded, tables: Option<&Tables>) -> Vec<Finding> {
    let mut findings =
        tables.map_or_else(|| loaded.against_builtin(), |tables| loaded.against(tables));
    if let Err((found, wanted)) = region::fits(&loaded.text) {
        let (file, key) = (site::visible(&loaded.file), "(file)".to_owned());
        findings.insert(
            0,
            Finding {
                file,
                line: 1,
                column: 1,
                key,
                found,
                wanted,
                nearest: None,
            },
        );
    }
    findings
}

/// The error that lists `findings`, with the command to repeat.
fn refusal(path: &Path, iso: Option<&Path>, findings: &[Finding]) -> anyhow::Error {
    let iso = iso.map_or_else(String::new, |iso| {
        format!(" --iso {}", crate::quote::path(iso))
    });
    let again = format!(
        "{} check{iso} {}",
        crate::cli::program(),
        crate::quote::path(path)
    );
    document::refusal(path, &again, findings)
}

/// The tables that the vendor's installer reads (docs/facts.md 3.3).
fn tables_of(image: &Image, iso: &Path) -> Result<Tables> {
    let table = |path: &str| -> Result<String> {
        let entry = image.resolve(path).ok_or_else(|| {
            Class::BadInput.error(format!(
                "{}: found no {path}, wanted an image whose installer can run: get the image again",
                iso.display()
            ))
        })?;
        Ok(String::from_utf8_lossy(&image.read(entry, TABLE_LIMIT)?).into_owned())
    };
    Ok(Tables {
        country: table(tables::COUNTRIES)?,
        zones: table(tables::ZONES)?,
    })
}

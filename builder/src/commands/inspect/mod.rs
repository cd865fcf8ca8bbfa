//! `cias-builder inspect`: probes an ISO, verifies a built one, or prints the site on it.

pub mod verify;
use std::mem;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_host::colour::Palette;
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;
use cias_site::{Site, redact, region};
use clap::Args;
use serde::Serialize;

use crate::formats::checksum;
use crate::formats::iso9660::IsoImage;
use crate::image::{plan, site_files};
use crate::io::progress::ProgressPhase;
use crate::io::{copy, output};
use crate::payload::local_debs;
use crate::payload::shipped::{OmittedProgram, PackageSelection};
use crate::source::family::{IsoFamily, OtherVersionIso};
use crate::source::probes::{ProbeFinding, ProbeLevel};
use crate::source::secrets::SecretsArgs;
use crate::source::stock_iso::StockIso;
use crate::source::{family, probes};

/// Arguments of `inspect`.
#[derive(Debug, Args)]
pub struct InspectArgs {
    /// The ISO, or the drive that it is in
    #[arg(value_name = "IN", required_unless_present = "site")]
    pub iso: Option<PathBuf>,
    /// The SHA-256 that the ISO should have (64 hexadecimal digits)
    ///
    /// A line that `sha256sum` printed will do, too. Without this option, the ISO is checked as by
    /// `build`.
    #[arg(long, value_name = "SUM", value_parser = checksum::parse)]
    pub sha256: Option<String>,
    /// Suppose that `build` adds the packages of this directory; may be given several times
    #[arg(long, value_name = "DIR", conflicts_with = "verify")]
    pub packages: Vec<PathBuf>,
    /// Leave out MooseFS or keepalived, as `build` does
    #[arg(long, value_name = "PROGRAM", value_delimiter = ',', conflicts_with_all = ["verify", "site"])]
    pub without: Vec<OmittedProgram>,
    /// Check that an ISO made by `build` is still what was built
    ///
    /// Every file is compared with the build's record of it, stock files included; the ISO is read
    /// once.
    #[arg(long, conflicts_with = "sha256")]
    pub verify: bool,
    /// Print the site on an ISO that `build` made; with --verify: it must be signed with FILE's key
    ///
    /// On its own, the option takes no site file. The text shows `[redacted]` for each secret, and
    /// the JSON has none. With --verify the ISO must belong to the site in FILE.
    #[arg(long, value_name = "FILE", num_args = 0..=1, conflicts_with_all = ["sha256", "packages"])]
    pub site: Option<Option<PathBuf>>,
    /// Where the site's secrets come from.
    #[command(flatten)]
    pub secrets: SecretsArgs,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// The three modes of `inspect`.
#[derive(Debug)]
pub enum InspectMode<'a> {
    /// Say whether the image can be built.
    Probe(&'a Path),
    /// Check that a built image is intact, and that it belongs to a site if a site file is given.
    Verify(&'a Path, Option<&'a Path>),
    /// Print the site on a built image.
    Site(&'a Path),
}

impl InspectArgs {
    /// The mode that was asked for. The path after `--site` is a site file with `--verify`, and
    /// else the image.
    pub fn mode(&self) -> Result<InspectMode<'_>> {
        let site_option = self.site.as_ref().map(Option::as_deref);
        let usage = |what: &str| Err(ErrorClass::Usage.error(what));
        let reads_site_file = self.verify && site_option.is_some();
        if self.secrets.file.is_some() && !reads_site_file {
            return usage("--secrets is for the site file of `--verify --site FILE`");
        }

        match (self.verify, self.iso.as_deref(), site_option) {
            (false, Some(iso), None) => Ok(InspectMode::Probe(iso)),
            (true, Some(iso), None) => Ok(InspectMode::Verify(iso, None)),
            (true, Some(iso), Some(Some(site))) => Ok(InspectMode::Verify(iso, Some(site))),
            (false, None, Some(Some(iso))) | (false, Some(iso), Some(None)) => {
                Ok(InspectMode::Site(iso))
            }
            (false, Some(_), Some(Some(_))) => usage(
                "--site prints the site of one ISO, but two files were given: to check an \
                       ISO against a site file, add --verify",
            ),
            (true, _, Some(_)) => usage(
                "--verify with --site wants two files: `--verify --site site.toml cluster.iso`",
            ),
            (_, None, _) => usage("no ISO was given: name one, as in `inspect --site cluster.iso`"),
        }
    }
}

/// Runs `inspect` in the mode that the arguments ask for.
pub fn run(args: &InspectArgs) -> Result<()> {
    match args.mode()? {
        InspectMode::Probe(iso) => print_probes(args, iso),
        InspectMode::Verify(iso, site_path) => print_verification(args, iso, site_path),
        InspectMode::Site(iso) => {
            let report = read_site(iso)?;
            let mut text = report.site_toml.clone();
            text.extend(report.hook_files.iter().map(HookFile::to_comment));
            output::print_result(args.json, &report, &text)
        }
    }
}

fn print_probes(args: &InspectArgs, iso: &Path) -> Result<()> {
    let interrupt = Interrupt::install()?;
    let report = interrupt.exit_on_signal_during(|| probe_iso(args, iso, &interrupt))?;
    output::print_result(args.json, &report, &report.to_text())?;
    report.require_usable(iso)
}

fn print_verification(args: &InspectArgs, iso: &Path, site_path: Option<&Path>) -> Result<()> {
    let interrupt = Interrupt::install()?;
    let report = interrupt.exit_on_signal_during(|| {
        let site_key = match site_path {
            Some(path) => Some(args.secrets.load_site(path)?.site.secrets.key),
            None => None,
        };
        verify::verify_iso(iso, site_key.as_deref(), &interrupt)
    })?;

    if args.json {
        return output::print_json(&report);
    }
    output::print_text(&format!(
        "{}: {}, build {} of {}, {} files added to {} of the stock ISO\n",
        iso.display(),
        Palette::stdout().ok("intact"),
        report.build_id,
        report.builder,
        report.added,
        report.stock_files
    ))
}

/// The results of all probes.
#[derive(Debug, Serialize)]
pub(crate) struct ProbeReport {
    /// Layout, if known.
    pub(crate) family: Option<IsoFamily>,
    /// SHA-256 of the image.
    pub(crate) sha256: String,
    /// Whether `build` would accept the image.
    pub(crate) usable: bool,
    /// All probes.
    pub(crate) probes: Vec<ProbeFinding>,
    /// The message for an ISO of another version, on which the probes are not run.
    #[serde(skip)]
    other_version: Option<String>,
}

/// The site on an image that was built.
#[derive(Debug, Serialize)]
pub(crate) struct SiteReport {
    /// Id of the build.
    pub(crate) build_id: String,
    /// The parsed site, without its secrets.
    pub(crate) site: Site,
    /// The site file as it is on the image. Each secret is replaced by `[redacted]`.
    pub(crate) site_toml: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) hook_files: Vec<HookFile>,
}

/// A hook's file on an image. `inspect --site` hides its content like a secret.
#[derive(Debug, Serialize)]
pub(crate) struct HookFile {
    hook: String,
    path: String,
    sha256: String,
}

impl HookFile {
    fn all_of(site: &Site) -> Vec<Self> {
        let mut files = Vec::new();
        for hook in &site.hooks {
            for path in hook.paths() {
                files.extend(hook.embedded.get(path).map(|bytes| Self {
                    hook: hook.name.clone(),
                    path: path.clone(),
                    sha256: copy::hash_bytes(bytes),
                }));
            }
        }
        files
    }

    /// A comment, so that the printed site stays TOML.
    fn to_comment(&self) -> String {
        format!("# hook {}: {}  {}\n", self.hook, self.sha256, self.path)
    }
}

/// Reads the site on the image at `path`.
pub(crate) fn read_site(path: &Path) -> Result<SiteReport> {
    let reading = || format!("reading the site on {}", path.display());
    let image = IsoImage::open_partially(path, &|directory| directory == plan::CIAS_DIR)?;
    let payload = region::decode(&site_files::read_region(&image).with_context(reading)?)
        .with_context(reading)?;
    let site = payload.site().with_context(reading)?;
    let site_toml = redact::without_secrets(&payload.site_toml).with_context(reading)?;
    Ok(SiteReport {
        build_id: payload.build_id,
        hook_files: HookFile::all_of(&site),
        site,
        site_toml,
    })
}

/// Runs all probes on the image at `path`, with the packages that `args` adds or leaves out. An
/// unusable image is not an error here.
pub(crate) fn probe_iso(
    args: &InspectArgs,
    path: &Path,
    interrupt: &Interrupt,
) -> Result<ProbeReport> {
    let mut original = StockIso::open(path)?;
    let given =
        local_debs::collect_local_debs(mem::take(&mut original.inherited_debs), &args.packages)?;
    let image = &original.image;
    let other_version = OtherVersionIso::identify(path)
        .filter(|other| !other.is_buildable)
        .map(|other| other.message);

    let mut phase = ProgressPhase::start("hash", original.file_size());
    let (sha256, zeros) = original.hash_file(interrupt, &mut phase)?;
    phase.finish();

    let checksum = probes::probe_checksum(&original, &sha256, args.sha256.as_deref());
    let mut probes = vec![checksum];
    if let Some(sentence) = &other_version {
        probes.push(ProbeFinding {
            probe: 1,
            name: "layout",
            level: ProbeLevel::Fatal,
            found: sentence.clone(),
        });
    } else {
        let selection = PackageSelection::for_image(image, &given, &args.without);
        probes.push(probes::probe_selection(selection));
        probes.extend(probes::run_probes(image, Some(given)).findings);
        probes.push(probes::probe_holes(image, &zeros, interrupt));
    }

    if original.recorded_sha256.is_some() {
        probes.extend(probes::probe_built_iso(&IsoImage::open(path)?));
    }
    probes.sort_by_key(|finding| finding.probe);

    Ok(ProbeReport {
        family: family::detect(image).ok(),
        sha256,
        usable: probes
            .iter()
            .all(|finding| finding.level != ProbeLevel::Fatal),
        probes,
        other_version,
    })
}

impl ProbeReport {
    /// Refuses the image at `path`, which this report is about, unless it is usable.
    pub(crate) fn require_usable(&self, path: &Path) -> Result<()> {
        if self.usable {
            return Ok(());
        }
        let fatal = || {
            format!(
                "{} can't be used, the reasons are marked FATAL",
                path.display()
            )
        };
        Err(ErrorClass::BadInput.error(self.other_version.clone().unwrap_or_else(fatal)))
    }

    pub(crate) fn to_text(&self) -> String {
        let palette = Palette::stdout();
        let line = |finding: &ProbeFinding| {
            // Padded here, because a width in the format would count the colour codes.
            let level = match finding.level {
                ProbeLevel::Ok => palette.ok("   ok"),
                ProbeLevel::Note => palette.warning(" note"),
                ProbeLevel::Fatal => palette.error("FATAL"),
            };
            format!(
                "{level}  {:>2} {}: {}\n",
                finding.probe, finding.name, finding.found
            )
        };

        let lines: String = self.probes.iter().map(line).collect();
        let verdict = if self.usable {
            palette.ok("usable")
        } else {
            palette.error("not usable")
        };
        format!("{lines}{verdict}\n")
    }
}

//! `cias-builder build`: makes an image that installs unattended from the vendor's image.

use crate::copying::{self, Copying};
use crate::embedded::Screen;
use crate::gateway::archive::{self, Archive};
use crate::grow::{self, Dates};
use crate::guard::{self, Subject};
use crate::iso9660::Image;
use crate::manifest::{self, Manifest, Tools};
use crate::original::Original;
use crate::packages::Found;
use crate::plan::{self, Added, Additions, BootFiles, Plan, Range};
use crate::probes;
use crate::progress::Progress;
use crate::shadow::{self, Shadow};
use crate::storage::{self, MirrorArgs, Selection, Without};
use crate::sums::{self, Sums};
use crate::workplace::{self, Workplace};
use crate::{binary, bootmenu, check, copy, family, firstboot_package, packages, stream, verify};
use anyhow::{Context, Result};
use cias_firstboot::host::interrupt::Interrupt;
use cias_firstboot::host::modes;
use cias_firstboot::host::runner::{Host, Runner};
use cias_firstboot::site;
use serde::Serialize;
use std::mem;
use std::path::PathBuf;
use std::thread;

/// What to build.
#[derive(Clone, Debug)]
pub struct Request {
    /// The vendor's image.
    pub iso: PathBuf,
    /// The site file.
    pub site: PathBuf,
    /// Where the new image goes; `-` is standard output.
    pub out: PathBuf,
    /// Folders whose packages are added.
    pub packages: Vec<PathBuf>,
    /// The shipped programs that are left out.
    pub without: Vec<Without>,
    /// Where their sources come from, if they have to be compiled.
    pub mirror: MirrorArgs,
    /// The archive of the gateway VM. Without one, an image that was built before keeps its own.
    pub gateway: Option<PathBuf>,
    /// Kernel arguments for our boot labels. Without any, an image that was built before keeps its own.
    pub kernel_args: Vec<String>,
    /// SHA-256 that the vendor's image must have.
    pub sha256: Option<String>,
    /// Whether an existing image is replaced.
    pub force: bool,
    /// The static binary, if not the one that this program holds.
    pub firstboot: Option<PathBuf>,
}

/// What was built.
#[derive(Debug, Serialize)]
pub struct Report {
    /// The new image.
    pub out: String,
    /// Its length.
    pub bytes: u64,
    /// Id of the build. Each server that was installed from the image has it, too.
    pub build_id: String,
    /// SHA-256 of the vendor's image.
    pub source_sha256: String,
    /// How many packages of `--packages` were added.
    pub packages: usize,
    /// The names of the packages that came with this program and were added.
    pub shipped: Vec<&'static str>,
    /// What the cluster will not do, for want of a package.
    pub limitations: Vec<String>,
    /// Whether the gateway VM is on it.
    pub gateway: bool,
    /// The smallest medium that holds it.
    pub medium: &'static str,
    /// What the user should know.
    pub warnings: Vec<String>,
}

/// Builds the image. Only the finished image is left behind, and nothing after an error.
pub fn build(request: &Request, progress: Progress, interrupt: &Interrupt) -> Result<Report> {
    let runner = Host::unchecked(|_| ()).stopped_by(interrupt.stop());
    let mut prepared =
        interrupt.at_once(|| Prepared::new(request, &runner, progress, interrupt))?;
    prepared.shipped = storage::obtain(&prepared.selection.shipped, &request.mirror, interrupt)?;
    workplace::within(&request.out, interrupt, |work| {
        steps(request, prepared, &runner, work, progress, interrupt)
    })
}

fn steps(
    request: &Request,
    prepared: Prepared,
    runner: &dyn Runner,
    work: &Workplace,
    progress: Progress,
    interrupt: &Interrupt,
) -> Result<Report> {
    let shared = prepared.original.taken_out.is_none() && copy::share(&request.iso, &work.file)?;
    let size = prepared.original.image.size();
    let kept = prepared.kept.clone();
    let overwritten = prepared.checked.overwritten.clone();
    // Ends the other threads if this one fails.
    let others = interrupt.nested();
    let copying = Copying {
        request,
        progress,
        interrupt: &others,
        file: &work.file,
    };
    let known = request.sha256.as_ref().filter(|_| shared);
    let report = thread::scope(|scope| {
        let copy = scope.spawn(|| match known {
            Some(wanted) => Ok((wanted.clone(), copying.sum()?)),
            None => copying.copy(shared),
        });
        // The build relies on the expected hash while a thread computes the real one; a mismatch fails the
        // build.
        let hash = || copying::hash_of_vendor(&work.image, size, &overwritten, &kept, &others);
        let check = known.map(|wanted| (wanted, scope.spawn(hash)));
        // The hash takes longest, and needs a processor of its own. On Linux this holds for this thread and its
        // commands alone; if it is refused, the build only takes longer.
        let _ = rustix::process::nice(5);
        let ready = Ready::new(request, prepared, runner, work, interrupt);
        let ready = ready.inspect_err(|_| others.stop().ask())?;
        let made =
            copy::joined(copy)?.and_then(|(sha256, sums)| ready.finish(progress, sha256, &sums));
        let Some((wanted, check)) = check else {
            return made;
        };
        match copy::joined(check)? {
            Ok(found) => {
                copying::matches(&request.iso.display().to_string(), wanted, &found).and(made)
            }
            // If both failed, the error of the build says more.
            Err(error) => made.and(Err(error)),
        }
    })?;
    work.finish(&request.out, request.force, progress, interrupt)?;
    Ok(report)
}

/// What is read and checked before anything is written.
struct Prepared {
    loaded: site::Loaded,
    /// The program of the nodes.
    binary: Vec<u8>,
    tools: Tools,
    original: Original,
    /// Packages from which those to be added are chosen.
    given: Vec<Found>,
    selection: Selection,
    /// The file names and bytes of the selected packages. Filled in after all checks, because that may take minutes.
    shipped: Vec<(String, Vec<u8>)>,
    gateway: Option<Added>,
    checked: Checked,
    /// The bytes that a build overwrites.
    kept: Vec<u8>,
}

impl Prepared {
    fn new(
        request: &Request,
        runner: &dyn Runner,
        progress: Progress,
        interrupt: &Interrupt,
    ) -> Result<Self> {
        let inputs = [
            Some(&request.iso),
            Some(&request.site),
            request.firstboot.as_ref(),
            request.gateway.as_ref(),
        ];
        if !stream::is_meant(&request.out) {
            workplace::check(&request.out, request.force, inputs.into_iter().flatten())?;
        }
        let loaded = site::load(&request.site)?;
        let binary = binary::load(request.firstboot.as_deref())?;
        let tools = Tools {
            xorriso: grow::version(runner)?,
            grub: guard::version(runner)?,
        };
        let mut original = Original::open(&request.iso)?;
        let given = packages::given(mem::take(&mut original.added), &request.packages)?;
        let gateway = request
            .gateway
            .as_deref()
            .map(Archive::open)
            .transpose()?
            .or(original.gateway.take());
        let source = &original.image;
        let mut checked = Checked::new(source)?;
        check::fits(&loaded, &request.site, source, &request.iso)?;
        archive::fits(&loaded.site, gateway.as_ref())?;
        let selection = Selection::for_image(source, &given, &request.without)?;
        selection.require_fit(&loaded.site)?;
        if gateway.is_some() && loaded.site.gateway.is_none() {
            checked.warnings.push(
                "the gateway VM is on the ISO, but nobody imports it: the site has no gateway.kind"
                    .into(),
            );
        }
        let gateway = gateway
            .map(|archive| archive.added(progress, interrupt))
            .transpose()?;
        let kept = bytes_of(source, &checked.overwritten)?;
        Ok(Self {
            loaded,
            binary,
            tools,
            original,
            given,
            selection,
            shipped: Vec::new(),
            gateway,
            checked,
            kept,
        })
    }
}

/// A build that only lacks the copy of the image.
struct Ready<'a> {
    request: &'a Request,
    interrupt: &'a Interrupt,
    loaded: site::Loaded,
    tools: Tools,
    original: Original,
    checked: Checked,
    /// How many packages of `--packages` are added.
    packages: usize,
    selection: Selection,
    /// The vendor's image, whose SHA-256 is not known yet.
    described: manifest::Source,
    screen: Screen,
    plan: Plan,
    /// What xorriso made of the plan. Looked at after the copy: on a full disk the copy's error says more.
    grown: Result<Shadow>,
    work: &'a Workplace,
}

impl<'a> Ready<'a> {
    /// Chooses the packages, plans the changes, makes the guard, and has xorriso put all that together.
    fn new(
        request: &'a Request,
        prepared: Prepared,
        runner: &dyn Runner,
        work: &'a Workplace,
        interrupt: &'a Interrupt,
    ) -> Result<Self> {
        let Prepared {
            loaded,
            binary,
            tools,
            original,
            given,
            selection,
            mut shipped,
            gateway,
            mut checked,
            kept,
        } = prepared;
        let source = &original.image;
        let own = firstboot_package::package(
            binary.clone(),
            env!("CARGO_PKG_VERSION"),
            checked.dates.epoch,
        )?;
        shipped.push((own.file_name(), own.write()?));
        let chosen = packages::choose(source, given, shipped, interrupt)?;
        checked.warnings.extend(chosen.notes);
        let kernel_args = if request.kernel_args.is_empty() {
            original.kernel_args.clone()
        } else {
            request.kernel_args.clone()
        };
        let additions = Additions {
            binary,
            debs: chosen.debs,
            outdated: chosen.outdated,
            kernel_args,
        };
        let mut plan = plan::changes(source, &checked.boot, additions)?;
        plan.added.extend(gateway);
        plan.add(manifest::VENDOR_SECTORS, 0o644, kept);

        let described = manifest::Source {
            sha256: String::new(),
            bytes: source.size(),
            label: source.volume().label.clone(),
            installer: checked.installer.map(str::to_owned),
            kernel: checked.kernel.clone(),
        };
        let draft =
            Manifest::new(&described, &tools, &plan, &[], &checked.overwritten).to_bytes()?;
        let image_id = manifest::image_id(&draft);
        let screen = Screen::new(source, &checked.boot)?;
        let subject = Subject {
            image_id: &image_id,
            menu: &screen.menu,
            kernel_args: &plan.kernel_args,
        };
        let guard = guard::image(runner, source, &checked.boot, &subject, &work.stage);
        plan.add(&guard::medium(&image_id), 0o644, Vec::new());
        let packages = chosen.count;
        let grown = guard.and_then(|guard| {
            plan.add(&checked.boot.resolve(bootmenu::GUARD), 0o644, guard);
            plan.add(sums::PATH, 0o644, sums::blank(source)?);
            let blank = manifest::Source {
                sha256: "0".repeat(64),
                ..described.clone()
            };
            let installed = sums::blank_installed(source)?;
            let manifest = Manifest::new(&blank, &tools, &plan, &installed, &checked.overwritten);
            plan.add(manifest::PATH, 0o644, manifest.to_bytes()?);
            grow(runner, &plan, source, &checked.dates, work)
        });
        Ok(Self {
            request,
            interrupt,
            loaded,
            tools,
            original,
            checked,
            packages,
            selection,
            described,
            screen,
            plan,
            grown,
            work,
        })
    }

    /// Adds to the copy what xorriso made, with the hash and what depends on it, then reads it back and compares.
    fn finish(self, progress: Progress, sha256: String, sums: &Sums) -> Result<Report> {
        let Self {
            request,
            interrupt,
            loaded,
            tools,
            original,
            checked,
            mut plan,
            work,
            ..
        } = self;
        let source = &original.image;
        let shadow = self.grown?;
        let mut phase = progress.phase("write", plan.bytes());
        shadow.carry_over(&work.file)?;

        let described = manifest::Source {
            sha256: sha256.clone(),
            ..self.described
        };
        let sums_file = |bytes| Added {
            path: sums::PATH.to_owned(),
            mode: 0o644,
            bytes,
            of_site: false,
            ..Added::default()
        };
        plan.fill([sums_file(sums.to_bytes())]);
        plan.remove(manifest::PATH);
        let installed = sums.installed(source)?;
        let manifest = Manifest::new(&described, &tools, &plan, &installed, &checked.overwritten)
            .to_bytes()?;
        let (build_id, files) = self.screen.filled(&loaded.site, &loaded.text, &manifest)?;
        plan.fill(files);
        plan.add(manifest::PATH, 0o644, manifest);
        let reading = "reading the new image back, which is not what was wanted";
        let made = Image::open(&work.image)?;
        for added in plan
            .added
            .iter()
            .filter(|added| added.of_site || LATE.contains(&added.path.as_str()))
        {
            shadow::replace(&made, &work.file, added).context(reading)?;
        }
        phase.add(plan.bytes());
        phase.done();

        let mut phase = progress.phase("verify", plan.bytes());
        verify::compare(source, &made, &plan, &checked.boot, interrupt, &mut phase)
            .context(reading)?;
        phase.done();
        let mut warnings = checked.warnings;
        if request.sha256.is_none() {
            warnings.push(format!(
                "the image was not checked; give --sha256 {sha256} next time if it is right"
            ));
        }
        let out = request.out.display().to_string();
        // Without modes the image is usable, but others may read its secrets.
        warnings.extend(
            modes::set(&work.file, 0o600)
                .err()
                .map(|error| format!("{out}: {error}")),
        );
        Ok(Report {
            out,
            bytes: made.size(),
            build_id,
            source_sha256: sha256,
            packages: self.packages,
            shipped: self
                .selection
                .shipped
                .iter()
                .map(|package| package.name())
                .collect(),
            limitations: self.selection.limitations(),
            gateway: plan.added.iter().any(|added| added.archive.is_some()),
            medium: archive::medium(made.size()),
            warnings,
        })
    }
}

/// The files whose content is known only once the whole image was read.
const LATE: [&str; 2] = [sums::PATH, manifest::PATH];

/// Has xorriso apply the plan to an image without the content of the vendor's files.
fn grow(
    runner: &dyn Runner,
    plan: &Plan,
    source: &Image,
    dates: &Dates,
    work: &Workplace,
) -> Result<Shadow> {
    grow::stage(plan, dates, &work.stage).context("writing the files to be added")?;
    let shadow = Shadow::new(source, &work.image.with_file_name("shadow.iso"))?;
    grow::grow(runner, plan, source, dates, &shadow.path, &work.stage)?;
    Ok(shadow)
}

/// What the probes said of a usable image.
struct Checked {
    boot: BootFiles,
    kernel: String,
    installer: Option<&'static str>,
    dates: Dates,
    overwritten: Vec<Range>,
    warnings: Vec<String>,
}

impl Checked {
    fn new(image: &Image) -> Result<Self> {
        family::require_live_root(family::detect(image)?)?;
        let survey = probes::survey(image, None);
        survey.require_usable()?;
        Ok(Self {
            warnings: survey.notes(),
            boot: survey.boot.context("finding the boot files")?,
            kernel: survey.kernel.context("finding the kernel's version")?,
            installer: survey.installer,
            dates: Dates::of(image.volume()),
            overwritten: survey.overwritten.context("finding what is overwritten")?,
        })
    }
}

/// The bytes of `ranges`, one after the other.
fn bytes_of(image: &Image, ranges: &[Range]) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    for range in ranges {
        bytes.extend(image.raw(range.offset, range.bytes, range.bytes)?);
    }
    Ok(bytes)
}

//! The steps of a build that write the new ISO in the work directory.

use std::thread;

use anyhow::{Context, Result};
use cias_host::interrupt::Interrupt;
use cias_host::modes;
use cias_host::runner::Runner;
use log::debug;

use super::inputs::{BuildInputs, BuildPayload};
use super::{BuildArgs, BuildReport};
use crate::changes::{self, Additions};
use crate::copying::{self, CopiedIso, CopyJob};
use crate::embedded::Screen;
use crate::gateway::archive;
use crate::guard::{self, Subject};
use crate::iso9660::Image;
use crate::manifest::{self, Manifest, VendorFile};
use crate::packages::chosen;
use crate::plan::{Added, Plan};
use crate::progress::Progress;
use crate::shadow::{self, Shadow};
use crate::workplace::Workplace;
use crate::{bootmenu, copy, firstboot_package, grow, sums, verify};

/// The files whose content is known only once the whole stock ISO has been read.
const FILES_FILLED_IN_LAST: [&str; 2] = [sums::PATH, manifest::PATH];

const READING_BACK: &str = "reading the new image back, which is not what was wanted";

/// A build whose inputs have been checked.
pub struct Build<'a> {
    pub args: &'a BuildArgs,
    pub inputs: &'a BuildInputs,
    pub runner: &'a dyn Runner,
    pub workdir: &'a Workplace,
    pub progress: Progress,
    pub interrupt: &'a Interrupt,
}

/// The result of the planning step.
struct PlannedBuild {
    plan: Plan,
    /// Identifies the ISO regardless of its site.
    image_id: String,
    boot_screen: Screen,
    /// How many packages of `--packages` are added.
    package_count: usize,
    package_notes: Vec<String>,
}

impl Build<'_> {
    /// Plans, copies and hashes, adds, and verifies. `shipped_debs` has file names and contents.
    pub fn write_image(
        &self,
        payload: BuildPayload,
        shipped_debs: Vec<(String, Vec<u8>)>,
    ) -> Result<BuildReport> {
        // Stops the background threads if planning fails.
        let background = self.interrupt.nested();
        let job = CopyJob {
            iso: &self.args.iso,
            expected_sha256: self.args.sha256.as_deref(),
            target: &self.workdir.file,
            is_reflink: self.try_reflink()?,
            progress: self.progress,
            interrupt: &background,
        };
        let copy_path = &self.workdir.image;
        let stock_size = self.stock_image().size();
        let overwritten = &self.inputs.probed.overwritten;
        let overwritten_bytes = &self.inputs.overwritten_bytes;

        thread::scope(|scope| {
            let copy_thread = scope.spawn(|| job.run());
            let hash_thread = job.assumed_sha256().map(|assumed| {
                scope.spawn(|| {
                    let actual = copying::hash_stock_iso_in_copy(
                        copy_path,
                        stock_size,
                        overwritten,
                        overwritten_bytes,
                        &background,
                    );
                    actual.map(|actual| job.require_sha256(assumed, &actual))
                })
            });
            yield_cpu_to_hashing();

            let planned = self.plan(payload, shipped_debs);
            let mut planned = planned.inspect_err(|_| background.stop().ask())?;
            let skeleton = self.assemble_on_skeleton(&mut planned);

            // The copy's error goes before the skeleton's: on a full disk it says more.
            let report = copy::joined(copy_thread)?
                .and_then(|copied| self.add_and_verify(planned, &skeleton?, copied));

            let Some(hash_thread) = hash_thread else {
                return report;
            };
            match copy::joined(hash_thread)? {
                // A wrong checksum explains any other error.
                Ok(comparison) => comparison.and(report),
                // If both failed, the error of the build says more.
                Err(error) => report.and(Err(error)),
            }
        })
    }

    fn stock_image(&self) -> &Image {
        &self.inputs.stock_iso.image
    }

    /// Makes the copy share the stock ISO's blocks if it can, and returns whether it does.
    fn try_reflink(&self) -> Result<bool> {
        // The file is an ISO that was built before, and so has other bytes than the stock ISO.
        if self.inputs.stock_iso.taken_out.is_some() {
            return Ok(false);
        }
        copy::share(&self.args.iso, &self.workdir.file)
    }

    /// Chooses the packages, and lists the files to add and to move.
    fn plan(
        &self,
        payload: BuildPayload,
        mut own_debs: Vec<(String, Vec<u8>)>,
    ) -> Result<PlannedBuild> {
        let stock = self.stock_image();
        let probed = &self.inputs.probed;

        let node_package = firstboot_package::package(
            payload.node_program.clone(),
            env!("CARGO_PKG_VERSION"),
            probed.dates.epoch,
        )?;
        own_debs.push((node_package.file_name(), node_package.write()?));
        let chosen = chosen::choose(stock, payload.local_debs, own_debs, self.interrupt)?;

        let kernel_args = if self.args.kernel_args.is_empty() {
            self.inputs.stock_iso.kernel_args.clone()
        } else {
            self.args.kernel_args.clone()
        };
        let additions = Additions {
            binary: payload.node_program,
            debs: chosen.debs,
            outdated: chosen.outdated,
            kernel_args,
        };
        let mut plan = changes::plan_changes(stock, &probed.boot_files, additions)?;
        plan.added.extend(payload.gateway_vm);
        plan.add(
            manifest::VENDOR_SECTORS,
            0o644,
            self.inputs.overwritten_bytes.clone(),
        );
        debug!(
            "planned {} files to add and {} to move",
            plan.added.len(),
            plan.moved.len()
        );

        let draft_manifest = self.manifest(&plan, "", &[])?;
        Ok(PlannedBuild {
            image_id: manifest::image_id(&draft_manifest),
            boot_screen: Screen::new(stock, &probed.boot_files)?,
            plan,
            package_count: chosen.count,
            package_notes: chosen.notes,
        })
    }

    /// Makes the boot check, and has xorriso apply the plan to a skeleton of the stock ISO.
    ///
    /// Files that depend on the stock ISO's checksums get placeholders of their final length.
    fn assemble_on_skeleton(&self, planned: &mut PlannedBuild) -> Result<Shadow> {
        let stock = self.stock_image();
        let probed = &self.inputs.probed;
        let staging = &self.workdir.stage;
        let plan = &mut planned.plan;

        let subject = Subject {
            image_id: &planned.image_id,
            menu: &planned.boot_screen.menu,
            kernel_args: &plan.kernel_args,
        };
        let boot_check = guard::image(self.runner, stock, &probed.boot_files, &subject, staging)?;
        plan.add(&guard::medium(&planned.image_id), 0o644, Vec::new());
        plan.add(
            &probed.boot_files.resolve(bootmenu::GUARD),
            0o644,
            boot_check,
        );

        plan.add(sums::PATH, 0o644, sums::blank(stock)?);
        let placeholder = self.manifest(plan, &"0".repeat(64), &sums::blank_installed(stock)?)?;
        plan.add(manifest::PATH, 0o644, placeholder);

        grow::stage(plan, &probed.dates, staging).context("writing the files to be added")?;
        let skeleton = Shadow::new(stock, &self.workdir.image.with_file_name("shadow.iso"))?;
        grow::grow(
            self.runner,
            plan,
            stock,
            &probed.dates,
            &skeleton.path,
            staging,
        )?;
        Ok(skeleton)
    }

    /// Adds what xorriso wrote to the copy, fills in the placeholders, and reads the result back.
    fn add_and_verify(
        &self,
        mut planned: PlannedBuild,
        skeleton: &Shadow,
        copied: CopiedIso,
    ) -> Result<BuildReport> {
        let mut phase = self.progress.phase("write", planned.plan.bytes());
        skeleton.carry_over(&self.workdir.file)?;
        let build_id = self.fill_in_placeholders(&mut planned, &copied)?;
        let plan = &planned.plan;
        let built = Image::open(&self.workdir.image)?;
        for file in &plan.added {
            if file.of_site || FILES_FILLED_IN_LAST.contains(&file.path.as_str()) {
                shadow::replace(&built, &self.workdir.file, file).context(READING_BACK)?;
            }
        }
        phase.add(plan.bytes());
        phase.done();

        let mut phase = self.progress.phase("verify", plan.bytes());
        let boot_files = &self.inputs.probed.boot_files;
        verify::compare(
            self.stock_image(),
            &built,
            plan,
            boot_files,
            self.interrupt,
            &mut phase,
        )
        .context(READING_BACK)?;
        phase.done();

        let mut report = self.report(&planned, build_id, copied.sha256, built.size());
        // On a file system without modes the ISO is usable, but others may read its secrets.
        if let Err(error) = modes::set(&self.workdir.file, 0o600) {
            report.warnings.push(format!("{}: {error}", report.out));
        }
        Ok(report)
    }

    /// Gives the CRC table, the manifest and the site's files their content. Returns the build id.
    fn fill_in_placeholders(
        &self,
        planned: &mut PlannedBuild,
        copied: &CopiedIso,
    ) -> Result<String> {
        let plan = &mut planned.plan;
        plan.fill([Added {
            path: sums::PATH.to_owned(),
            mode: 0o644,
            bytes: copied.crcs.to_bytes(),
            ..Added::default()
        }]);

        // The manifest does not list itself.
        plan.remove(manifest::PATH);
        let installer_files = copied.crcs.installed(self.stock_image())?;
        let manifest = self.manifest(plan, &copied.sha256, &installer_files)?;

        let site_file = &self.inputs.site_file;
        let (build_id, site_files) =
            planned
                .boot_screen
                .filled(&site_file.site, &site_file.text, &manifest)?;
        plan.fill(site_files);
        plan.add(manifest::PATH, 0o644, manifest);
        Ok(build_id)
    }

    /// The serialised manifest of `plan`.
    fn manifest(
        &self,
        plan: &Plan,
        stock_sha256: &str,
        installer_files: &[VendorFile],
    ) -> Result<Vec<u8>> {
        let stock = self.stock_image();
        let probed = &self.inputs.probed;
        let source = manifest::Source {
            sha256: stock_sha256.to_owned(),
            bytes: stock.size(),
            label: stock.volume().label.clone(),
            installer: probed.installer.map(str::to_owned),
            kernel: probed.kernel_version.clone(),
        };
        Manifest::new(
            &source,
            &self.inputs.tool_versions,
            plan,
            installer_files,
            &probed.overwritten,
        )
        .to_bytes()
    }

    fn report(
        &self,
        planned: &PlannedBuild,
        build_id: String,
        source_sha256: String,
        bytes: u64,
    ) -> BuildReport {
        let mut warnings = [&self.inputs.warnings[..], &planned.package_notes].concat();
        if self.args.sha256.is_none() {
            warnings.push(format!(
                "the image was not checked; give --sha256 {source_sha256} next time if it is right"
            ));
        }

        let selection = &self.inputs.selection;
        BuildReport {
            out: self.args.out.display().to_string(),
            bytes,
            build_id,
            source_sha256,
            packages: planned.package_count,
            shipped: selection.shipped_names(),
            limitations: selection.limitations(),
            gateway: planned.plan.added.iter().any(|file| file.archive.is_some()),
            medium: archive::medium(bytes),
            warnings,
        }
    }
}

/// Hashing takes longest, and needs a processor of its own. On Linux, `nice` applies only to the
/// calling thread and the commands that it starts.
fn yield_cpu_to_hashing() {
    if let Err(error) = rustix::process::nice(5) {
        debug!("could not lower the priority, so the build may take longer: {error}");
    }
}

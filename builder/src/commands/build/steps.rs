//! The steps of a build that write the new ISO in the work directory.

use std::thread;

use anyhow::{Context, Result};
use cias_host::interrupt::Interrupt;
use cias_host::runner::Runner;
use log::debug;

use super::copy_source::{CopiedIso, CopyJob};
use super::inputs::{BuildInputs, BuildPayload};
use super::{BuildArgs, BuildReport, MediaKind};
use crate::commands::check::SitePlan;
use crate::formats::iso9660::IsoImage;
use crate::image::manifest::{Manifest, StockFileRecord};
use crate::image::plan::{AddedFile, BuildPlan};
use crate::image::site_files::BootScreen;
use crate::image::{crc_table, manifest};
use crate::io::copy;
use crate::io::progress::ProgressPhase;
use crate::io::workdir::WorkDir;
use crate::payload::{choose, node_package};
use crate::remaster::boot_check::BootCheckJob;
use crate::remaster::changes::IsoAdditions;
use crate::remaster::skeleton::SkeletonIso;
use crate::remaster::{skeleton, verify, xorriso};

/// The files whose content is known only once the whole stock ISO has been read.
const FILES_FILLED_IN_LAST: [&str; 2] = [crc_table::CRC_TABLE_PATH, manifest::MANIFEST_PATH];

const READING_BACK: &str = "the new image failed its verification";

/// A build whose inputs have been checked.
pub(crate) struct BuildSteps<'a> {
    pub(crate) args: &'a BuildArgs,
    pub(crate) inputs: &'a BuildInputs,
    pub(crate) runner: &'a dyn Runner,
    pub(crate) workdir: &'a WorkDir,
    pub(crate) interrupt: &'a Interrupt,
}

/// The result of the planning step.
struct PlannedBuild {
    plan: BuildPlan,
    /// Identifies the ISO regardless of its site.
    image_id: String,
    boot_screen: BootScreen,
    /// How many packages of `--packages` are added.
    package_count: usize,
    package_notes: Vec<String>,
    has_gateway_vm: bool,
}

impl BuildSteps<'_> {
    /// Plans, copies and hashes, adds, and verifies.
    pub(crate) fn write_image(
        &self,
        payload: BuildPayload,
        shipped_debs: Vec<AddedFile>,
    ) -> Result<BuildReport> {
        // Stops the background threads if planning fails.
        let background = self.interrupt.nested();
        let job = CopyJob {
            args: self.args,
            inputs: self.inputs,
            workdir: self.workdir,
            is_reflink: self.try_reflink()?,
            interrupt: &background,
        };

        thread::scope(|scope| {
            let copy_thread = scope.spawn(|| job.run());
            let hash_thread = job.assumed_sha256().map(|assumed| {
                scope.spawn(|| {
                    let actual = job.hash_stock_iso_in_copy();
                    actual.map(|actual| job.require_sha256(assumed, &actual))
                })
            });
            yield_cpu_to_hashing();

            let planned = self.plan(payload, shipped_debs);
            let mut planned = planned.inspect_err(|_| background.cancel_token().cancel())?;
            let skeleton = self.assemble_on_skeleton(&mut planned);

            // The copy's error goes before the skeleton's: on a full disk it says more.
            let report = copy::join_thread(copy_thread)?
                .and_then(|copied| self.add_and_verify(planned, &skeleton?, copied));

            let Some(hash_thread) = hash_thread else {
                return report;
            };
            match copy::join_thread(hash_thread)? {
                // A wrong checksum explains any other error.
                Ok(comparison) => comparison.and(report),
                // If both failed, the error of the build says more.
                Err(error) => report.and(Err(error)),
            }
        })
    }

    fn stock_image(&self) -> &IsoImage {
        &self.inputs.stock_iso.image
    }

    /// Makes the copy share the stock ISO's blocks if it can, and returns whether it does.
    fn try_reflink(&self) -> Result<bool> {
        // The file is an ISO that was built before, and so has other bytes than the stock ISO.
        if self.inputs.stock_iso.recorded_sha256.is_some() {
            return Ok(false);
        }
        copy::try_reflink(&self.args.iso, &self.workdir.image_file)
    }

    /// Chooses the packages, and lists the files to add and to move.
    fn plan(&self, payload: BuildPayload, mut own_debs: Vec<AddedFile>) -> Result<PlannedBuild> {
        let stock = self.stock_image();
        let probed = &self.inputs.probed;

        let program = payload.node_program.to_vec();
        own_debs.push(node_package::file_for(stock, program, probed.dates.epoch)?);
        let chosen = choose::choose_packages(stock, payload.local_debs, own_debs, self.interrupt)?;

        let kernel_args = if self.args.kernel_args.is_empty() {
            self.inputs.stock_iso.inherited_kernel_args.clone()
        } else {
            self.args.kernel_args.clone()
        };
        let additions = IsoAdditions {
            node_program: payload.node_program,
            debs: chosen.debs,
            outdated_debs: chosen.outdated,
            kernel_args,
        };
        let mut plan = probed
            .family
            .plan_changes(stock, &probed.boot_files, additions)?;
        let has_gateway_vm = payload.gateway_vm.is_some();
        plan.added.extend(payload.gateway_vm);
        plan.added.extend(payload.template_images);
        let stock_sectors = self.inputs.overwritten_bytes.clone();
        plan.add(manifest::STOCK_SECTORS_PATH, 0o644, stock_sectors);
        debug!(
            "planned {} files to add and {} to move",
            plan.added.len(),
            plan.moved.len()
        );

        let draft_manifest = self.manifest(&plan, "", &[])?;
        Ok(PlannedBuild {
            image_id: manifest::image_id(&draft_manifest),
            boot_screen: probed.family.boot_screen(stock, &probed.boot_files)?,
            plan,
            package_count: chosen.user_package_count,
            package_notes: chosen.notes,
            has_gateway_vm,
        })
    }

    /// Makes the boot check, and has xorriso apply the plan to a skeleton of the stock ISO.
    ///
    /// Files that depend on the stock ISO's checksums get placeholders of their final length.
    fn assemble_on_skeleton(&self, planned: &mut PlannedBuild) -> Result<SkeletonIso> {
        let stock = self.stock_image();
        let probed = &self.inputs.probed;
        let staging = &self.workdir.staging_dir;
        let plan = &mut planned.plan;

        let job = BootCheckJob {
            runner: self.runner,
            stock,
            boot: &probed.boot_files,
            image_id: &planned.image_id,
            scratch: staging,
        };
        probed.family.add_boot_check(plan, &job)?;

        let table = crc_table::placeholder_table(stock)?;
        plan.add(crc_table::CRC_TABLE_PATH, 0o644, table);
        let installer_files = crc_table::placeholder_installer_files(stock)?;
        let placeholder = self.manifest(plan, &"0".repeat(64), &installer_files)?;
        plan.add(manifest::MANIFEST_PATH, 0o644, placeholder);

        xorriso::stage_files(plan, &probed.dates, staging)
            .context("writing the files to be added")?;
        let skeleton =
            SkeletonIso::create(stock, &self.workdir.image_path.with_file_name("shadow.iso"))?;
        xorriso::apply_plan(
            self.runner,
            plan,
            stock,
            &probed.dates,
            probed.family.boot_records(),
            &skeleton.path,
            staging,
        )?;
        Ok(skeleton)
    }

    /// Adds what xorriso wrote to the copy, fills in the placeholders, and reads the result back.
    fn add_and_verify(
        &self,
        mut planned: PlannedBuild,
        skeleton: &SkeletonIso,
        copied: CopiedIso,
    ) -> Result<BuildReport> {
        let mut phase = ProgressPhase::start("write", planned.plan.added_bytes());
        skeleton.transfer_changes_to(&self.workdir.image_file)?;
        let build_id = self.fill_in_placeholders(&mut planned, &copied)?;
        let plan = &planned.plan;
        let built = IsoImage::open(&self.workdir.image_path)?;
        for file in &plan.added {
            if file.depends_on_site || FILES_FILLED_IN_LAST.contains(&file.path.as_str()) {
                skeleton::overwrite_file(&built, &self.workdir.image_file, file)
                    .context(READING_BACK)?;
            }
        }
        phase.add(plan.added_bytes());
        phase.finish();

        let mut phase = ProgressPhase::start("verify", plan.added_bytes());
        let stock = self.stock_image();
        let boot = &self.inputs.probed.boot_files;
        let family = self.inputs.probed.family;
        verify::verify_built_iso(stock, &built, plan, boot, self.interrupt, &mut phase)
            .context(READING_BACK)?;
        family
            .require_bootable(stock, &built, boot)
            .context(READING_BACK)?;
        phase.finish();

        Ok(self.report(&planned, build_id, copied.sha256, built.size()))
    }

    /// Gives the CRC table, the manifest and the site's files their content. Returns the build id.
    fn fill_in_placeholders(
        &self,
        planned: &mut PlannedBuild,
        copied: &CopiedIso,
    ) -> Result<String> {
        let plan = &mut planned.plan;
        let table = copied.crcs.to_bytes();
        plan.fill_placeholders([AddedFile::new(crc_table::CRC_TABLE_PATH, 0o644, table)]);

        // The manifest does not list itself.
        plan.remove(manifest::MANIFEST_PATH);
        let installer_files = copied.crcs.installer_files(self.stock_image())?;
        let manifest = self.manifest(plan, &copied.sha256, &installer_files)?;

        let site_file = &self.inputs.site_file;
        let (build_id, site_files) =
            planned
                .boot_screen
                .site_files(&site_file.site, &site_file.text, &manifest)?;
        plan.fill_placeholders(site_files);
        plan.add(manifest::MANIFEST_PATH, 0o644, manifest);
        Ok(build_id)
    }

    /// The serialised manifest of `plan`.
    ///
    /// A build needs three different ones. The draft yields the image id, which goes into the boot
    /// check. The placeholder lists the boot check too, and gives xorriso the final length while
    /// the copy still runs. Only the last has the stock ISO's checksums. Each added file is hashed
    /// only once.
    fn manifest(
        &self,
        plan: &BuildPlan,
        stock_sha256: &str,
        installer_files: &[StockFileRecord],
    ) -> Result<Vec<u8>> {
        let stock = self.stock_image();
        let probed = &self.inputs.probed;
        let source = manifest::StockIsoRecord {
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
        let family = self.inputs.probed.family;
        warnings.extend(family.kernel_args_note(&planned.plan.kernel_args));

        let selection = &self.inputs.selection;
        let site = &self.inputs.site_file.site;
        BuildReport {
            out: self.args.out.display().to_string(),
            bytes,
            build_id,
            source_sha256,
            packages: planned.package_count,
            shipped: selection.shipped_names(),
            limitations: selection.limitations(),
            gateway: planned.has_gateway_vm,
            media: MediaKind::smallest_for(bytes),
            warnings,
            urls: SitePlan::new(site).urls(site, selection),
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

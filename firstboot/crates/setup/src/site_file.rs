//! The step in which a node that is [behind](cias_cluster::site_file) takes the cluster's site
//! file, and the data disks that wait for it.

use std::cell::OnceCell;
use std::fmt;

use anyhow::Result;
use cias_cluster::migrations::undone_login_changes;
use cias_cluster::site_file::fetch::{self, SiteUpdate};
use cias_cluster::site_file::{self, PREVIOUS_SITE_FILE, changes};
use cias_cluster::{enrol, last_cluster};
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_site::NodeIdentity;
use cias_state::journal::{Journal, JournalState, NodeRole, PROVISION_STAGE, WorkProgress};
use cias_state::step::{Step, StepFinding};
use cias_storage::disks::DataDisks;
use cias_storage::disks::barriers::WriteBarriersStep;

use crate::migrations;
use crate::site_change::NodeChanges;

const STEP_NAME: &str = "take the cluster's site file";

/// Marks a server that is about to join. The steps that a newcomer has run without the cluster's
/// file do not count, so its data disks are still those of a first setup.
pub(crate) fn prepare_newcomer(root: &Sysroot, journal: &mut Journal) -> Result<()> {
    if journal.state().role == Some(NodeRole::Node) {
        site_file::mark_newcomer(root)?;
    }
    if !site_file::is_newcomer(root)? {
        return Ok(());
    }
    journal.update(|state| {
        let steps = state.stage_mut(PROVISION_STAGE).steps.iter_mut();
        for step in steps.skip_while(|step| step.name != STEP_NAME) {
            step.progress = WorkProgress::Pending;
        }
    })
}

/// Whether the `disks` come after [`TakeSiteFile`]. Once there, they stay until they are done, so
/// that a stage resumes in the order in which it began.
pub(crate) fn defers_disks(
    root: &Sysroot,
    state: &JournalState,
    disks: &DataDisks,
) -> Result<bool> {
    let Some(identity) = &state.identity else {
        return Ok(false);
    };
    let steps = state.stages.iter().flat_map(|stage| &stage.steps);
    let are_pending = steps
        .skip_while(|step| step.name != STEP_NAME)
        .any(|step| step.name == disks.name() && !step.progress.is_done());
    Ok(are_pending || site_file::is_behind(root, &identity.name)?)
}

/// Ends a stage whose steps were made from the old file, so that it can begin again.
#[derive(Debug)]
pub(crate) struct SiteFileReplaced;

impl fmt::Display for SiteFileReplaced {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("the site file has changed")
    }
}

pub struct TakeSiteFile {
    node_name: String,
    /// What the check has fetched.
    update: OnceCell<SiteUpdate>,
}

impl TakeSiteFile {
    pub fn new(identity: &NodeIdentity) -> Self {
        Self {
            node_name: identity.name.clone(),
            update: OnceCell::new(),
        }
    }
}

impl Step for TakeSiteFile {
    fn name(&self) -> &'static str {
        STEP_NAME
    }

    /// A file that cannot be had is only a warning, so that the node and its guests still start.
    fn check(&self, system: &System) -> Result<StepFinding> {
        let root = &system.root;
        if last_cluster::read(root).is_none() || !site_file::is_behind(root, &self.node_name)? {
            let mut finding = migrations::check_new_defaults(root)?;
            let logins = undone_login_changes(root)?;
            finding.todo.extend(logins.describe());
            return Ok(finding);
        }

        match fetch::find_update(system, &self.node_name) {
            Ok(None) => Ok(StepFinding::todo(
                "record that this node has the cluster's settings",
            )),
            Ok(Some(update)) => {
                let update = self.update.get_or_init(|| update);
                Ok(StepFinding::todo(format!("take {}", describe(update))))
            }
            Err(error) if ErrorClass::of(&error) == ErrorClass::Interrupted => Err(error),
            Err(error) => Ok(warning(format!(
                "this node lacks the cluster's site file: {error:#}; it asks again every minute, and `cias site apply` gives it one too"
            ))),
        }
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let root = &system.root;
        // `cias site apply` may have brought a newer file since the check.
        let is_behind = site_file::is_behind(root, &self.node_name)?;
        let Some(update) = self.update.get().filter(|_| is_behind) else {
            site_file::confirm(root, &self.node_name)?;
            undone_login_changes(root)?.apply(root)?;
            if migrations::take_new_defaults(system)? {
                return Err(begin_again());
            }
            return Ok(Vec::new());
        };

        // At boot, Proxmox VE rewrites the cluster's keys as soon as it has quorum. A node that was
        // off may do that from its old copy, and so undo what was added or revoked meanwhile.
        NodeChanges::brought_by(system, &site_file::parse(root, &update.text)?)?.apply(system)?;

        // The copy of the old file must not hold the join key.
        enrol::remove_join_key(system)?;
        site_file::replace(root, &update.text)?;
        site_file::confirm(root, &self.node_name)?;
        log::info!(
            "took {}; the old one is {PREVIOUS_SITE_FILE}",
            describe(update)
        );
        for line in changes::delayed_effects(&update.changed_keys.iter().cloned().collect()) {
            log::warn!("{line}");
        }

        // A run begins its stage again only once.
        migrations::take_new_defaults(system)?;
        Err(begin_again())
    }
}

fn begin_again() -> anyhow::Error {
    let error = ErrorClass::TryLater.error("the stage begins again");
    error.context(SiteFileReplaced)
}

fn describe(update: &SiteUpdate) -> String {
    let keys = update.changed_keys.join(", ");
    format!("the site file of {}, which changes {keys}", update.source)
}

fn warning(message: String) -> StepFinding {
    StepFinding::warnings([message])
}

/// The data disks of a node that is behind, which come after [`TakeSiteFile`]. If that has failed,
/// a newcomer leaves them alone. A member does not, because the cluster needs its chunks.
pub(crate) struct DeferredDataDisks {
    disks: DataDisks,
    /// For the new disks. The barriers' own step has run before the join, for the system disk.
    barriers: WriteBarriersStep,
}

impl DeferredDataDisks {
    pub(crate) fn new(disks: DataDisks) -> Self {
        Self {
            disks,
            barriers: WriteBarriersStep::default(),
        }
    }
}

impl Step for DeferredDataDisks {
    fn name(&self) -> &str {
        self.disks.name()
    }

    fn expected_duration(&self) -> std::time::Duration {
        self.disks.expected_duration()
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        if site_file::is_newcomer(&system.root)? {
            return Ok(warning(
                "the data disks are left alone until this node has the cluster's site file".into(),
            ));
        }
        let mut finding = self.disks.check(system)?;
        finding.todo.extend(self.barriers.check(system)?.todo);
        Ok(finding)
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let mut warnings = Vec::new();
        for step in [&self.disks as &dyn Step, &self.barriers] {
            if !step.check(system)?.todo.is_empty() {
                warnings.extend(step.apply(system)?);
            }
        }
        Ok(warnings)
    }
}

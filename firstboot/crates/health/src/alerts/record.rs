//! The problems of which the administrator has heard. A node's own are recorded on its system disk,
//! and the site's on `/etc/pve`, where the next Master finds them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::system::Sysroot;
use cias_host::wait;
use cias_platform::cluster::liveness;
use cias_platform::json_file::{JsonFile, Replaceable};
use cias_platform::pmxcfs;
use cias_platform::pmxcfs::cias::{MAILED_SITE_PROBLEMS, MORE_SITE_PROBLEMS};
use cias_status_page::promises::{Problem, PromiseState};
use serde::{Deserialize, Serialize};

use crate::probes::{Scope, backups};

static MAILED_NODE_PROBLEMS: JsonFile<MailedProblems, Replaceable> =
    JsonFile::local("/var/lib/cias/mailed-problems.json", 0o600);

/// `/etc/pve` blocks for less than this when a node dies.
const ACCESS_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MailedProblem {
    pub(crate) probe: String,
    pub(crate) problem: Problem,
}

/// By the problem's id.
pub(crate) type MailedProblems = BTreeMap<String, MailedProblem>;

/// Moves the backup warnings of a `node` that leaves the cluster into the site's record. Its guests
/// outlive it, so the Master must report when they have their backups.
pub fn hand_alerts_to_master(root: &Sysroot, node: &str) -> Result<()> {
    let ids = backups::alerts_sent_by(root, node)?;
    if ids.is_empty() {
        return Ok(());
    }

    let files = RecordFiles::default();
    let mut mailed = files.read(root, Scope::Site)?;
    for id in ids {
        let message = format!("a guest of {node} has missed its backup");
        let entry = MailedProblem {
            probe: "backups".to_owned(),
            problem: Problem::new(PromiseState::Warning, &id, message).reported_by(node),
        };
        mailed.insert(id, entry);
    }
    files.write(root, Scope::Site, mailed)
}

/// The lock is held during an access, so a file system that hangs costs only one thread.
#[derive(Default)]
pub(crate) struct RecordFiles(Arc<Mutex<()>>);

impl RecordFiles {
    /// A damaged file counts as empty: that repeats some mails, where an error would stop all.
    pub(crate) fn read(&self, root: &Sysroot, scope: Scope) -> Result<MailedProblems> {
        self.access(root, move |root| {
            let parse =
                |text: &str| serde_json::from_str::<MailedProblems>(text).unwrap_or_default();
            if scope == Scope::Node {
                return MAILED_NODE_PROBLEMS.read_or_default(root);
            }
            let mut mailed = parse(&pmxcfs::read_or_empty(root, MAILED_SITE_PROBLEMS)?);
            // Releases 0.4.0 and 0.5.0 have stored some of the problems in a second file.
            mailed.extend(parse(&pmxcfs::read_or_empty(root, MORE_SITE_PROBLEMS)?));
            Ok(mailed)
        })
    }

    pub(crate) fn write(&self, root: &Sysroot, scope: Scope, mailed: MailedProblems) -> Result<()> {
        self.access(root, move |root| {
            if scope == Scope::Node {
                return MAILED_NODE_PROBLEMS.write(root, &mailed);
            }
            liveness::refuse_false_quorum(root)?;
            pmxcfs::write_shared(
                &root.path(MAILED_SITE_PROBLEMS),
                serde_json::to_vec(&mailed)?,
            )?;
            pmxcfs::write_shared(&root.path(MORE_SITE_PROBLEMS), "{}")
        })
    }

    fn access<T: Send + 'static>(
        &self,
        root: &Sysroot,
        work: impl FnOnce(&Sysroot) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let root = root.clone();
        let lock = Arc::clone(&self.0);
        let result = wait::within(ACCESS_TIMEOUT, move || {
            let _guard = lock.try_lock().ok()?;
            Some(work(&root))
        });
        result
            .flatten()
            .context("the file system with the record of sent alerts hangs")?
    }
}

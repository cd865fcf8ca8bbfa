//! The step *configure `MooseFS`*: writes its files and disables the init scripts of its packages.

use std::os::unix::fs::MetadataExt;

use anyhow::{Context, Result};
use cias_platform::init;
use nix::unistd::geteuid;

use super::super::account::{account, is_owned};
use super::super::auth;
use super::super::conf::{DRAINING, conf};
use super::super::config_file::{FOLDER, File, MARK};
use super::super::daemon::Daemon;
use super::super::data_disks::{State, data_disks};
use super::super::dialect::Dialect;
use super::super::parse::parse;
use super::{Node, Part};
use crate::host::files;
use crate::host::system::{Sysroot, System};
use crate::state::step::Finding;

/// The mode of a file without a secret.
const MODE: u32 = 0o644;

/// The mode of a file with the authentication code. The daemons reload it after dropping root
/// privileges, so their group must be able to read it.
const SECRET_MODE: u32 = 0o640;

pub(super) struct Files;

enum Action {
    Disable(&'static str),
    SetAside(File),
    Write(File, String),
}

impl Action {
    fn sentence(&self) -> String {
        match self {
            Self::Disable(script) => {
                format!("keep {script} from starting at boot: `cias run` starts what is needed")
            }
            Self::SetAside(file) => {
                format!("rename {0}, which is not ours, to {0}.before", file.path())
            }
            Self::Write(file, _) => format!("write {}", file.path()),
        }
    }

    fn apply(&self, system: &System) -> Result<()> {
        let root = &system.root;
        match self {
            Self::Disable(script) => init::disable(system.runner, script),
            Self::SetAside(file) => files::rename(
                &root.path(&file.path()),
                &root.path(&format!("{}.before", file.path())),
            ),
            Self::Write(file, text) => {
                reader(*file).will_be_unread(root)?;
                if !root.has(FOLDER) {
                    files::make_folder(&root.path(FOLDER), 0o755)?;
                }

                let path = root.path(&file.path());
                if auth::code_in(text).is_none() {
                    return files::write(&path, text, MODE);
                }
                files::write(&path, text, SECRET_MODE)?;
                files::set_owner(&path, secret_owner(root)?)
            }
        }
    }
}

/// The owner and group of a file with the code: root, who runs this program, and the daemons'
/// group.
fn secret_owner(root: &Sysroot) -> Result<(u32, u32)> {
    Ok((geteuid().as_raw(), account(root)?.1))
}

/// Whether `file` has the owner and mode that its `text` requires.
fn has_right_access(root: &Sysroot, file: File, text: &str) -> Result<bool> {
    if auth::code_in(text).is_none() {
        return Ok(true);
    }
    let path = file.path();
    let has_mode =
        std::fs::metadata(root.path(&path)).is_ok_and(|found| found.mode() & 0o777 == SECRET_MODE);
    Ok(has_mode && is_owned(root, &path, secret_owner(root)?))
}

/// The daemon that reads the file.
fn reader(file: File) -> Daemon {
    match file {
        File::Master | File::Exports => Daemon::Master,
        File::Metalogger => Daemon::Metalogger,
        File::Chunkserver | File::Disks => Daemon::Chunkserver,
    }
}

fn deeds(node: &Node, dialect: &dyn Dialect, system: &System) -> Result<Vec<Action>> {
    let scripts = dialect.scripts().iter().copied();
    let enabled = scripts.filter(|script| init::starts(&system.root, script));
    let mut actions: Vec<Action> = enabled.map(Action::Disable).collect();

    let mut disks = data_disks(system)?;
    if system.root.has(DRAINING) {
        for disk in disks.iter_mut().filter(|disk| disk.is_usable()) {
            disk.state = State::ReadOnly;
        }
    }

    let requires_auth = auth::is_required(&system.root);
    for file in File::ALL {
        let wanted = conf(
            dialect,
            file,
            &node.site,
            &node.place,
            &disks,
            requires_auth,
        )?;
        let existing = if system.root.has(&file.path()) {
            Some(system.root.text(&file.path())?)
        } else {
            None
        };

        let is_ours = existing
            .as_ref()
            .is_some_and(|existing| existing.starts_with(MARK));
        let is_current = is_ours && existing.as_deref().map(parse) == Some(parse(&wanted));
        if is_current && has_right_access(&system.root, file, &wanted)? {
            continue;
        }
        if existing.is_some() && !is_ours {
            actions.push(Action::SetAside(file));
        }
        actions.push(Action::Write(file, wanted));
    }
    Ok(actions)
}

impl Part for Files {
    fn name(&self) -> &'static str {
        "configure MooseFS"
    }

    fn check(&self, node: &Node, dialect: &dyn Dialect, system: &System) -> Result<Finding> {
        let todo = deeds(node, dialect, system)?
            .iter()
            .map(Action::sentence)
            .collect();
        Ok(Finding {
            todo,
            warnings: Vec::new(),
        })
    }

    fn apply(&self, node: &Node, dialect: &dyn Dialect, system: &System) -> Result<Vec<String>> {
        for action in deeds(node, dialect, system)? {
            action.apply(system).with_context(|| action.sentence())?;
        }
        Ok(Vec::new())
    }
}

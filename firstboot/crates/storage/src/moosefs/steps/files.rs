//! The step *configure `MooseFS`*: writes its files and disables the init scripts of its packages.

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::system::{Sysroot, System};
use cias_platform::init;
use cias_site::Site;
use cias_state::owned_file;
use cias_state::role::MasterRole;
use cias_state::step::StepFinding;

use super::super::account::{SECRET_MODE, has_secret_access, secret_owner};
use super::super::conf::{DRAIN_MARKER, MAX_REVEALED_BYTES, render_closed_exports, render_config};
use super::super::config_file::{
    ConfigFile, GENERATED_HEADER, ensure_config_dir, normalized_lines,
};
use super::super::daemon::MfsDaemon;
use super::super::data_disks::{DiskAccess, mounted_data_disks};
use super::super::dialect::Dialect;
use super::super::key_rounds::{self, local as own_key};
use super::super::password::{self, MountPassword};
use super::super::{auth, detect, open_mounts};
use super::{MooseFsNode, MooseFsStep};
use crate::disks::record::{DiskRecord, MountState};
use crate::migrations::remember_configured_disks;
use crate::recovery::{chunks, hold};

/// The mode of a file without a secret.
const PUBLIC_MODE: u32 = 0o644;

pub(super) const WRITE_CONFIG: MooseFsStep = MooseFsStep {
    name: "configure MooseFS",
    check,
    apply,
};

enum Action {
    KeepChunks(String),
    DisableInitScript(&'static str),
    SetAside(ConfigFile),
    Write(ConfigFile, String),
    UpdatePassword(MountPassword),
    RequireFirstKey,
    UpdateKeyFile,
    NameKeyFileForMounts(bool),
}

impl Action {
    fn describe(&self) -> String {
        match self {
            Self::KeepChunks(point) => {
                format!("keep the chunks on {point} until `cias recover --accept`")
            }
            Self::DisableInitScript(script) => {
                format!("keep {script} from starting at boot: `cias run` starts what is needed")
            }
            Self::SetAside(file) => {
                format!("rename {0}, which is not ours, to {0}.before", file.path())
            }
            Self::Write(file, _) => format!("write {}", file.path()),
            Self::UpdatePassword(password) => format!("update the password in {}", password.file()),
            Self::RequireFirstKey => "make the cluster's storage key".to_owned(),
            Self::UpdateKeyFile => format!("write {}", own_key::KEY_FILE),
            Self::NameKeyFileForMounts(_) => {
                format!("update mfskeyfile in {}", MountPassword::Node.file())
            }
        }
    }

    fn apply(&self, system: &System, site: &Site) -> Result<()> {
        let root = &system.root;
        match self {
            Self::KeepChunks(point) => {
                files::write(&root.path(hold::KEEPS_CHUNKS_MARKER), "", 0o644)?;
                chunks::keep(root, point)
            }
            Self::DisableInitScript(script) => init::forbid(system, script),
            Self::SetAside(file) => owned_file::set_aside(root, &file.path()),
            Self::UpdatePassword(password) => {
                if site.moosefs.is_closed() {
                    open_mounts::remember_open_mount(root)?;
                }
                password.update_file(root, site)
            }
            Self::RequireFirstKey => key_rounds::require_first_key(root),
            Self::UpdateKeyFile => own_key::follow_cluster(root, site).map(drop),
            Self::NameKeyFileForMounts(is_named) => own_key::name_for_mounts(root, *is_named),
            Self::Write(file, text) => {
                if *file == ConfigFile::Disks {
                    remember_configured_disks(root)?;
                }
                daemon_reading(*file).mark_needs_reload(root)?;
                ensure_config_dir(root)?;

                let path = file.path();
                if !has_secret(text) {
                    return owned_file::write(root, &path, text, PUBLIC_MODE);
                }
                owned_file::write(root, &path, text, SECRET_MODE)?;
                files::set_owner(&root.path(&path), secret_owner(root)?)
            }
        }
    }
}

fn has_secret(text: &str) -> bool {
    auth::parse_auth_code(text).is_some() || password::is_in_exports(text)
}

/// The daemon that reads the file.
fn daemon_reading(file: ConfigFile) -> MfsDaemon {
    match file {
        ConfigFile::Master | ConfigFile::Exports => MfsDaemon::Master,
        ConfigFile::Metalogger => MfsDaemon::Metalogger,
        ConfigFile::Chunkserver | ConfigFile::Disks => MfsDaemon::Chunkserver,
    }
}

/// The key file comes before all that names it, because a program refuses connections without it.
fn plan_key_file(node: &MooseFsNode, root: &Sysroot, can_prove: bool) -> Result<Vec<Action>> {
    let mut actions = Vec::new();
    let makes_first_key = node.role == MasterRole::Founder && node.site.moosefs.is_closed();
    if can_prove && makes_first_key && key_rounds::is_before_first_key(root)? {
        actions.extend([Action::RequireFirstKey, Action::UpdateKeyFile]);
    } else if can_prove && !own_key::is_key_file_current(root, &node.site)? {
        actions.push(Action::UpdateKeyFile);
    }

    if own_key::is_named_for_mounts(root)? != can_prove {
        actions.push(Action::NameKeyFileForMounts(can_prove));
    }
    Ok(actions)
}

fn plan(node: &MooseFsNode, dialect: &Dialect, system: &System) -> Result<Vec<Action>> {
    let scripts = dialect.init_scripts.iter().copied();
    let enabled = scripts.filter(|script| init::can_start(&system.root, script));
    let mut actions: Vec<Action> = enabled.map(Action::DisableInitScript).collect();

    let mut disks = mounted_data_disks(system)?;
    hold::check(&system.root, &node.site, &disks, || node.is_server_up())?;
    let late_disks = hold::late_disks(&system.root, &disks)?;
    actions.extend(late_disks.into_iter().map(Action::KeepChunks));

    let record = DiskRecord::read(&system.root)?;
    let drains_all = system.root.try_exists(DRAIN_MARKER)?;
    for disk in disks.iter_mut().filter(|disk| disk.is_usable()) {
        if drains_all || record.state(&disk.mount_point) == Some(MountState::Draining) {
            disk.access = DiskAccess::ReadOnly;
        }
    }

    let can_prove = detect::can_prove_key(&system.root)?;
    actions.extend(plan_key_file(node, &system.root, can_prove)?);

    let requires_auth = auth::is_required(&system.root);
    let requires_password = open_mounts::is_password_required(&system.root, &node.site)?;
    for file in ConfigFile::ALL {
        let mut wanted = if file == ConfigFile::Exports && requires_password {
            render_closed_exports(dialect, &node.site)?
        } else {
            render_config(dialect, file, node, &disks, requires_auth)?
        };
        wanted.extend(own_key::setting_line(file).filter(|_| can_prove));
        let existing = if system.root.exists(&file.path()) {
            Some(system.root.read_text(&file.path())?)
        } else {
            None
        };
        let text = existing.as_deref().unwrap_or_default();
        let is_ours = text.starts_with(GENERATED_HEADER);
        let is_current = is_ours && normalized_lines(text) == normalized_lines(&wanted);
        let lacks_padding = password::is_in_exports(text) && text.len() <= MAX_REVEALED_BYTES;
        let has_right_access =
            !has_secret(&wanted) || has_secret_access(&system.root, &file.path())?;
        if is_current && !lacks_padding && has_right_access {
            continue;
        }
        if existing.is_some() && !is_ours {
            actions.push(Action::SetAside(file));
        }
        actions.push(Action::Write(file, wanted));
    }

    // A takeover mounts with this node's password, which must exist while its exports ask for it.
    let position = if node.site.moosefs.is_closed() {
        0
    } else {
        actions.len()
    };
    for password in MountPassword::ALL {
        if !password.is_file_current(&system.root, &node.site)? {
            actions.insert(position, Action::UpdatePassword(password));
        }
    }
    Ok(actions)
}

fn check(node: &MooseFsNode, dialect: &Dialect, system: &System) -> Result<StepFinding> {
    let actions = plan(node, dialect, system)?;
    Ok(StepFinding {
        todo: actions.iter().map(Action::describe).collect(),
        warnings: Vec::new(),
    })
}

fn apply(node: &MooseFsNode, dialect: &Dialect, system: &System) -> Result<Vec<String>> {
    for action in plan(node, dialect, system)? {
        action
            .apply(system, &node.site)
            .with_context(|| action.describe())?;
    }
    Ok(Vec::new())
}

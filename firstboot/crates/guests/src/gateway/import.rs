//! The steps before the gateway VM first starts: it is imported, and an appliance gets its seed.

use std::fs::File;
use std::io::Read;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_gateway::vm::GATEWAY_VM_ID;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::{files, hex};
use cias_platform::guests::commands::{self, RestoreOptions};
use cias_platform::guests::list::GuestList;
use cias_platform::guests::{config, local, vma};
use cias_site::Site;
use cias_site::gateway::{self, ARCHIVE_EXTENSIONS, ARCHIVE_ON_NODE, ArchiveDownload, GatewayKind};
use cias_site::values::redacted_url;
use cias_state::step::{EXPECTED_LONG_STEP_DURATION, Step, StepFinding};
use cias_storage::definitions::step::sync_gateway_backup_job;
use sha2::{Digest, Sha256};

use super::seed;
use super::ssh::{self, SshKeyPair};
use super::vm::{self, GatewayVm, LOCAL_IMAGES_DIR, SetupRecord};
use crate::local::control;
use crate::restore::placeholder::{remove_placeholder, restore_over_placeholder};

/// How long downloading, restoring or writing an archive may take.
pub(crate) const ARCHIVE_TIMEOUT: Duration = Duration::from_hours(2);

/// The step that creates the VM from its archive, once in the life of a cluster.
pub(crate) struct ImportGateway(pub(crate) GatewayVm);

pub(super) fn local_archive(root: &Sysroot) -> Option<String> {
    ARCHIVE_EXTENSIONS
        .iter()
        .map(|extension| format!("{ARCHIVE_ON_NODE}{extension}"))
        .find(|path| root.exists(path))
}

/// The placeholder that an interrupted import has left on this node does not count.
fn vm_exists(root: &Sysroot) -> Result<bool> {
    if vm::is_on_this_node(root) {
        return Ok(config::restore_placeholder(root, GATEWAY_VM_ID)?.is_none());
    }
    Ok(GuestList::read(root)?.ids.contains_key(&GATEWAY_VM_ID))
}

fn warning(message: String) -> StepFinding {
    StepFinding::warnings([message])
}

impl Step for ImportGateway {
    fn expected_duration(&self) -> Duration {
        EXPECTED_LONG_STEP_DURATION
    }

    fn name(&self) -> &'static str {
        "import the gateway"
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let root = &system.root;
        let exists = vm_exists(root)?;
        let record = SetupRecord::read(root)?;
        let was_imported = record.is_imported;

        if exists {
            if vm::is_on_this_node(root) && !self.0.is_ours(root)? {
                return Ok(warning(format!(
                    "the guest {GATEWAY_VM_ID} is left alone, as it is not what gateway.kind \
                     says: an appliance lies on the storage local, and is as `cias-builder \
                     gateway-image` makes it; a Zentyal has a MAC address of the one that was imported, \
                     unless you name it {} and delete any {}/record.json",
                    vm::HANDOVER_NAME,
                    vm::GATEWAY_STATE_DIR
                )));
            }
            if !vm::is_on_this_node(root) {
                if vm::recorded_vm(root, &self.0.site)?.is_some() {
                    return Ok(StepFinding::done());
                }
                return Ok(warning(format!(
                    "the guest {GATEWAY_VM_ID} is left alone: if it is the gateway, migrate it to the \
                     Master, and run `cias run` there"
                )));
            }
            if was_imported && vm::present_macs(root)?.unwrap_or_default() == record.macs {
                return Ok(StepFinding::done());
            }
            return Ok(StepFinding::todo(format!(
                "take the guest {GATEWAY_VM_ID} as the gateway"
            )));
        }

        if was_imported {
            return Ok(warning(format!(
                "the guest {GATEWAY_VM_ID} is gone, unless it is being moved just now: \
                 `qmrestore ARCHIVE {GATEWAY_VM_ID} -storage local` and `cias run` bring it back"
            )));
        }

        let download = self.0.gateway.download.as_ref();
        let source =
            local_archive(root).or_else(|| download.map(|download| redacted_url(&download.url)));
        Ok(match source {
            Some(source) => {
                StepFinding::todo(format!("import the guest {GATEWAY_VM_ID} from {source}"))
            }
            None => warning(format!(
                "found no archive of the gateway: copy it to {ARCHIVE_ON_NODE}.vma.gz (or .vma, \
                 .vma.lzo), and run `cias run`"
            )),
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let root = &system.root;
        if !vm_exists(root)? {
            self.restore(system)?;
        }

        let macs = vm::present_macs(root)?.unwrap_or_default();
        if SetupRecord::read(root)?.is_imported {
            SetupRecord::update(root, |record| record.macs = macs)?;
            return Ok(Vec::new());
        }

        // A custom archive may lack this option, and the site would have no gateway after a power
        // cut.
        if vm::is_on_this_node(root) && !vm::read_settings(root)?.has_onboot() {
            control::run(system, commands::enable_start_at_boot(GATEWAY_VM_ID))?;
        }

        // The step that writes the backup schedules has already run, without the VM.
        sync_gateway_backup_job(system, &self.0.site)?;
        SetupRecord::update(root, |record| {
            *record = SetupRecord {
                is_imported: true,
                macs,
                ..SetupRecord::default()
            };
        })?;
        Ok(Vec::new())
    }
}

impl ImportGateway {
    fn restore(&self, system: &System) -> Result<()> {
        let root = &system.root;
        let archive = if let Some(archive) = local_archive(root) {
            archive
        } else {
            let download = self.0.gateway.download.as_ref();
            download_archive(
                system,
                &self.0.site,
                download.context("finding the archive")?,
            )?
        };

        if local::is_being_moved(root, GATEWAY_VM_ID) {
            return Err(ErrorClass::TryLater.error(format!(
                "a task of Proxmox VE is at work on the guest {GATEWAY_VM_ID}"
            )));
        }
        remove_placeholder(root, &vm::config_file(), GATEWAY_VM_ID)?;

        // Disks are removed only if our own interrupted import has left them.
        let disks = format!("{LOCAL_IMAGES_DIR}/{GATEWAY_VM_ID}");
        if SetupRecord::read(root)?.is_importing {
            files::remove_dir_all(&root.path(&disks))?;
        } else if root.try_list_dir(&disks)?.is_empty() {
            SetupRecord::update(root, |record| record.is_importing = true)?;
        }

        let options = RestoreOptions {
            storage: Some("local"),
            // All sites have the same appliance image, and two may share a network. Zentyal must
            // keep its MAC addresses, by which it identifies its NICs.
            new_macs: self.0.gateway.kind == GatewayKind::Appliance,
        };
        let restored = vma::with_accepted_name(root, &archive, GATEWAY_VM_ID, |path| {
            let restore =
                commands::restore_vm(path, GATEWAY_VM_ID, options).timeout(ARCHIVE_TIMEOUT);
            let run = |command: &Command| system.runner.run(command).map(drop);
            restore_over_placeholder(root, &vm::config_file(), GATEWAY_VM_ID, restore, run)
        });

        // After a failure that has left nothing, the next guest with this id is an administrator's.
        if let Err(error) = &restored
            && ErrorClass::of(error) != ErrorClass::Interrupted
            && root.try_list_dir(&disks)?.is_empty()
        {
            SetupRecord::update(root, |record| record.is_importing = false)?;
        }
        restored
    }
}

/// Downloads the archive and returns its path. The file gets its final name only after it has
/// matched the site's checksum.
fn download_archive(
    system: &System,
    site: &Site,
    ArchiveDownload { url, sha256 }: &ArchiveDownload,
) -> Result<String> {
    let partial = system.root.path(&format!("{ARCHIVE_ON_NODE}.part"));
    let host = redacted_url(url);
    files::write(&partial, "", 0o600)?;

    // The URL may be a secret, so it goes through stdin, and wget's messages, which repeat it, are
    // dropped.
    let mut command = Command::new("wget")
        .args(["-i", "-", "-o", "/dev/null", "--tries=3", "--timeout=60"])
        .args(["-O", &partial.display().to_string()])
        .stdin(format!("{url}\n"))
        .timeout(ARCHIVE_TIMEOUT);
    if let Some(proxy) = site.proxy_for(url) {
        command = command.env("http_proxy", proxy).env("https_proxy", proxy);
    }
    let output = system.runner.output(&command)?;
    if output.code != 0 {
        let why = match output.code {
            3 => "the disk is full",
            4 => {
                "it was not reached; a host outside the LAN needs network.wan_address and \
                 network.wan_gateway"
            }
            5 => "its certificate does not pass",
            _ => "it has not given the file",
        };
        return Err(
            ErrorClass::Failed.error(format!("gateway.url: found no archive at {host}: {why}"))
        );
    }

    let mut file = File::open(&partial)?;
    let mut hasher = digest_io::IoWrapper(Sha256::new());
    let mut magic = Vec::new();
    file.by_ref().take(8).read_to_end(&mut magic)?;
    std::io::copy(&mut magic.chain(&file), &mut hasher).context("reading the archive")?;
    let checksum = hex::encode(hasher.0.finalize());

    let extension = match gateway::archive_extension(&magic) {
        Some(extension) if checksum == *sha256 => extension,
        _ => {
            files::remove(&partial)?;
            return Err(ErrorClass::BadInput.error(format!(
                "gateway.url: the file at {host} does not match gateway.sha256, or is not an \
                 archive of a VM: it has the SHA-256 {checksum}"
            )));
        }
    };

    files::sync_file(&file).context("syncing the archive")?;
    let path = format!("{ARCHIVE_ON_NODE}{extension}");
    files::rename(&partial, &system.root.path(&path))?;
    Ok(path)
}

/// The step that writes the seed. A disk with another seed or none comes from a new image, so the
/// VM is then set up from scratch.
pub(crate) struct WriteSeed(pub(crate) GatewayVm);

impl WriteSeed {
    fn seed(&self, login_key: &SshKeyPair, host_key: &SshKeyPair) -> Result<Vec<u8>> {
        let lan = self.0.lan();
        let addresses = format!(
            "{}/{} {}\n",
            lan.address, lan.network.prefix, self.0.site.network.vip
        );
        seed::build(&[
            ("host_key", &host_key.private),
            ("authorized_keys", &login_key.public),
            ("addresses", &addresses),
        ])
    }
}

impl Step for WriteSeed {
    fn name(&self) -> &'static str {
        "give the gateway its keys"
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let root = &system.root;
        if !self.0.is_ours(root)? {
            return Ok(StepFinding::done());
        }

        let login_key = SshKeyPair::read(root, ssh::LOGIN_KEY);
        let host_key = SshKeyPair::read(root, ssh::HOST_KEY);
        let wanted = match (login_key, host_key) {
            (Some(login_key), Some(host_key)) => Some(self.seed(&login_key, &host_key)?),
            _ => None,
        };

        let current = vm::disk_and_seed(root)?.map(|(_, seed)| seed);
        if current == wanted {
            return Ok(StepFinding::done());
        }
        Ok(StepFinding::todo(format!(
            "write keys and addresses to the disk of the guest {GATEWAY_VM_ID}, while it is off"
        )))
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let root = &system.root;
        let seed = self.seed(
            &SshKeyPair::ensure(system, ssh::LOGIN_KEY)?,
            &SshKeyPair::ensure(system, ssh::HOST_KEY)?,
        )?;

        SetupRecord::update(root, |record| record.done.clear())?;
        vm::shut_down(system)?;
        let (disk, _) = vm::disk_and_seed(root)?.context("finding the gateway's disk")?;
        seed::write(&disk, &seed)?;
        Ok(Vec::new())
    }
}

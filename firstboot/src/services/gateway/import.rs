//! The steps before the gateway VM first starts: it is imported, and an appliance gets its seed.

use std::fs::File;
use std::io::Read;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_gateway::vm::GATEWAY_VM_ID;
use cias_platform::guests::commands::{self, RestoreOptions};
use cias_platform::guests::list::GuestList;
use sha2::{Digest, Sha256};

use super::link::{self, Key};
use super::machine::{self, IMAGES, Machine, Record};
use super::seed;
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::runner::Command;
use crate::host::system::{Sysroot, System};
use crate::services::storage::step::follow_the_gateway;
use crate::site::gateway::{self, Download, ENDINGS, Kind, ON_NODE};
use crate::site::values::host_of;
use crate::state::step::{Finding, Step};

/// How long downloading, restoring or writing an archive may take.
pub const LONG: Duration = Duration::from_hours(2);

/// The step that creates the VM from its archive, once in the life of a cluster.
pub struct Import(pub Machine);

fn archive(root: &Sysroot) -> Option<String> {
    ENDINGS
        .iter()
        .map(|ending| format!("{ON_NODE}{ending}"))
        .find(|path| root.has(path))
}

fn exists(root: &Sysroot) -> Result<bool> {
    Ok(machine::is_here(root) || GuestList::read(root)?.ids.contains_key(&GATEWAY_VM_ID))
}

fn warning(message: String) -> Finding {
    Finding {
        todo: Vec::new(),
        warnings: vec![message],
    }
}

impl Step for Import {
    fn name(&self) -> &'static str {
        "import the gateway"
    }

    fn check(&self, system: &System) -> Result<Finding> {
        let root = &system.root;
        let exists = exists(root)?;
        let was_imported = Record::read(root)?.is_imported;

        if exists {
            if machine::is_here(root) && !self.0.is_ours(root)? {
                return Ok(warning(format!(
                    "the guest {GATEWAY_VM_ID} is left alone, as it is not what gateway.kind says: an \
                     appliance lies on the storage local, and is as `cias-builder gateway-image` \
                     makes it"
                )));
            }
            if was_imported {
                return Ok(Finding::done());
            }
            return Ok(Finding::todo(format!(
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
        let source = archive(root).or_else(|| download.map(|download| host_of(&download.url)));
        Ok(match source {
            Some(source) => {
                Finding::todo(format!("import the guest {GATEWAY_VM_ID} from {source}"))
            }
            None => warning(format!(
                "found no archive of the gateway: copy it to {ON_NODE}.vma.gz (or .vma, \
                 .vma.lzo), and run `cias run`"
            )),
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let root = &system.root;
        if !exists(root)? {
            self.restore(system)?;
        }

        // A custom archive may lack this option, and the site would have no gateway after a power
        // cut.
        if machine::is_here(root) && !machine::starts_at_boot(root)? {
            machine::enable_start_at_boot(system)?;
        }

        // The step that writes the backup schedules has already run, without the VM.
        follow_the_gateway(root, &self.0.site)?;
        Record::update(root, |record| {
            *record = Record {
                is_imported: true,
                ..Record::default()
            };
        })?;
        Ok(Vec::new())
    }
}

impl Import {
    fn restore(&self, system: &System) -> Result<()> {
        let root = &system.root;
        let archive = if let Some(archive) = archive(root) {
            archive
        } else {
            let download = self.0.gateway.download.as_ref();
            fetch(system, download.context("finding the archive")?)?
        };

        // Disks are removed only if our own interrupted import has left them.
        let disks = format!("{IMAGES}/{GATEWAY_VM_ID}");
        if Record::read(root)?.is_importing {
            files::remove_folder(&root.path(&disks))?;
        } else if root.names(&disks).is_empty() {
            Record::update(root, |record| record.is_importing = true)?;
        }

        let options = RestoreOptions {
            storage: Some("local"),
            // All sites have the same appliance image, and two may share a network. Zentyal must
            // keep its MAC addresses, by which it identifies its NICs.
            new_macs: self.0.gateway.kind == Kind::Appliance,
        };
        system
            .runner
            .run(&commands::restore_vm(&archive, GATEWAY_VM_ID, options).limit(LONG))?;
        Ok(())
    }
}

/// Downloads the archive and returns its path. The file gets its final name only after it has
/// matched the site's checksum.
fn fetch(system: &System, Download { url, sha256 }: &Download) -> Result<String> {
    let partial = system.root.path(&format!("{ON_NODE}.part"));
    let host = host_of(url);
    files::write(&partial, "", 0o600)?;

    // The URL may be a secret, so it goes through stdin, and wget's messages, which repeat it, are
    // dropped.
    let command = Command::new("wget")
        .args(["-i", "-", "-o", "/dev/null", "--tries=3", "--timeout=60"])
        .args(["-O", &partial.display().to_string()])
        .stdin(format!("{url}\n"))
        .limit(LONG);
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
        return Err(Class::Failed.error(format!("gateway.url: found no archive at {host}: {why}")));
    }

    let mut file = File::open(&partial)?;
    let mut hasher = Sha256::new();
    let mut magic = Vec::new();
    file.by_ref().take(8).read_to_end(&mut magic)?;
    std::io::copy(&mut magic.chain(&file), &mut hasher).context("reading the archive")?;
    let checksum = format!("{:x}", hasher.finalize());

    let extension = match gateway::ending(&magic) {
        Some(extension) if checksum == *sha256 => extension,
        _ => {
            files::remove(&partial)?;
            return Err(Class::BadInput.error(format!(
                "gateway.url: found a file with the SHA-256 {checksum} at {host}, wanted an \
                 archive of a virtual machine with that of gateway.sha256"
            )));
        }
    };

    file.sync_all().context("syncing the archive")?;
    let path = format!("{ON_NODE}{extension}");
    files::rename(&partial, &system.root.path(&path))?;
    Ok(path)
}

/// The step that writes the seed. A disk with another seed or none comes from a new image, so the
/// VM is then set up from scratch.
pub struct Sow(pub Machine);

impl Sow {
    fn seed(&self, master: &Key, host: &Key) -> Result<Vec<u8>> {
        let lan = self.0.lan();
        let addresses = format!(
            "{}/{} {}\n",
            lan.address, lan.network.prefix, self.0.site.network.vip
        );
        seed::of(&[
            ("host_key", &host.private),
            ("authorized_keys", &master.public),
            ("addresses", &addresses),
        ])
    }
}

impl Step for Sow {
    fn name(&self) -> &'static str {
        "give the gateway its keys"
    }

    fn check(&self, system: &System) -> Result<Finding> {
        let root = &system.root;
        if !self.0.is_ours(root)? {
            return Ok(Finding::done());
        }

        let keys = Key::read(root, link::MASTER).zip(Key::read(root, link::HOST));
        let wanted = keys
            .map(|(master, host)| self.seed(&master, &host))
            .transpose()?;
        Ok(if machine::seeded(root)?.map(|(_, seed)| seed) == wanted {
            Finding::done()
        } else {
            Finding::todo(format!(
                "write keys and addresses to the disk of the guest {GATEWAY_VM_ID}, while it is off"
            ))
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let root = &system.root;
        let seed = self.seed(
            &Key::ensure(system, link::MASTER)?,
            &Key::ensure(system, link::HOST)?,
        )?;

        Record::update(root, |record| record.done.clear())?;
        if machine::runs(root) {
            machine::shut_down(system)?;
        }
        let (disk, _) = machine::seeded(root)?.context("finding the gateway's disk")?;
        seed::write(&disk, &seed)?;
        Ok(Vec::new())
    }
}

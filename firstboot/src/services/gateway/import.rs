//! The steps before the gateway first starts: it is imported, and an appliance gets its seed.

use std::fs::File;
use std::io::Read;
use std::time::Duration;

use anyhow::{Context, Result};
use sha2::{Digest, Sha256};

use super::link::{self, Key};
use super::machine::{self, IMAGES, Machine, Record};
use super::seed;
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::runner::Command;
use crate::host::system::{Sysroot, System};
use crate::services::inventory::guests;
use crate::services::storage::schedule::GATEWAY;
use crate::services::storage::step::follow_the_gateway;
use crate::site::gateway::{self, Download, ENDINGS, Kind, ON_NODE};
use crate::site::values::host_of;
use crate::state::step::{Finding, Step};

/// How long an archive may take to be fetched or restored.
pub const LONG: Duration = Duration::from_hours(2);

/// The step that makes the guest from the archive, once in the life of a cluster.
pub struct Import(pub Machine);

fn archive(root: &Sysroot) -> Option<String> {
    ENDINGS
        .iter()
        .map(|ending| format!("{ON_NODE}{ending}"))
        .find(|path| root.has(path))
}

fn exists(root: &Sysroot) -> Result<bool> {
    Ok(machine::is_here(root) || guests::read(root)?.ids.contains_key(&GATEWAY))
}

fn warning(sentence: String) -> Finding {
    Finding {
        todo: Vec::new(),
        warnings: vec![sentence],
    }
}

impl Step for Import {
    fn name(&self) -> &'static str {
        "import the gateway"
    }

    fn check(&self, system: &System) -> Result<Finding> {
        let root = &system.root;
        let source =
            archive(root).or_else(|| Some(host_of(&self.0.gateway.download.as_ref()?.url)));
        Ok(
            match (exists(root)?, Record::read(root)?.is_imported, source) {
                (true, ..) if machine::is_here(root) && !self.0.is_ours(root)? => warning(format!(
                    "the guest {GATEWAY} is left alone, as it is not what gateway.kind says: an appliance lies on the storage local, and is as `cias-builder gateway-image` makes it"
                )),
                (true, true, _) => Finding::done(),
                (true, false, _) => {
                    Finding::todo(format!("take the guest {GATEWAY} as the gateway"))
                }
                (false, true, _) => warning(format!(
                    "the guest {GATEWAY} is gone, unless it is being moved just now: `qmrestore ARCHIVE {GATEWAY} -storage local` and `cias run` bring it back"
                )),
                (false, false, Some(source)) => {
                    Finding::todo(format!("import the guest {GATEWAY} from {source}"))
                }
                (false, false, None) => warning(format!(
                    "found no archive of the gateway: copy it to {ON_NODE}.vma.gz (or .vma, .vma.lzo), and run `cias run`"
                )),
            },
        )
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let root = &system.root;
        if !exists(root)? {
            self.restore(system)?;
        }
        // Somebody's own archive may lack it, and after a power cut the site would have no gateway.
        if machine::is_here(root) && !machine::starts_at_boot(root)? {
            machine::qm(system, "set", &["-onboot", "1"])?;
        }
        // The step that writes the schedules has come before this one.
        follow_the_gateway(root, &self.0.site)?;
        Record::update(root, |record| {
            *record = Record {
                is_imported: true,
                ..Record::default()
            }
        })?;
        Ok(Vec::new())
    }
}

impl Import {
    fn restore(&self, system: &System) -> Result<()> {
        let root = &system.root;
        let archive = match archive(root) {
            Some(archive) => archive,
            None => fetch(
                system,
                self.0
                    .gateway
                    .download
                    .as_ref()
                    .context("finding the archive")?,
            )?,
        };
        let disks = format!("{IMAGES}/{GATEWAY}");
        if Record::read(root)?.is_importing {
            files::remove_folder(&root.path(&disks))?;
        } else if root.names(&disks).is_empty() {
            Record::update(root, |record| record.is_importing = true)?;
        }
        let call = Command::new("qmrestore")
            .args([&archive, &GATEWAY.to_string()])
            .args(["-storage", "local"]);
        // All sites have the same image, and two may share a wire. Zentyal knows its cards by their addresses.
        let call = if self.0.gateway.kind == Kind::Appliance {
            call.args(["-unique", "1"])
        } else {
            call
        };
        system.runner.run(&call.limit(LONG)).map(drop)
    }
}

/// Fetches the archive, and returns its path. It gets its name only when it is what the site says.
fn fetch(system: &System, Download { url, sha256 }: &Download) -> Result<String> {
    let part = system.root.path(&format!("{ON_NODE}.part"));
    let host = host_of(url);
    files::write(&part, "", 0o600)?;
    // wget's messages have the URL, which may be a secret.
    let call = Command::new("wget").args([
        "-i",
        "-",
        "-o",
        "/dev/null",
        "--tries=3",
        "--timeout=60",
        "-O",
    ]);
    let output = system.runner.output(
        &call
            .arg(part.display().to_string())
            .stdin(format!("{url}\n"))
            .limit(LONG),
    )?;
    if output.code != 0 {
        let why = match output.code {
            3 => "the disk is full",
            4 => {
                "it was not reached; a host outside the LAN needs network.wan_address and network.wan_gateway"
            }
            5 => "its certificate does not pass",
            _ => "it has not given the file",
        };
        return Err(Class::Failed.error(format!("gateway.url: found no archive at {host}: {why}")));
    }
    let mut file = File::open(&part)?;
    let mut hasher = Sha256::new();
    let mut head = Vec::new();
    file.by_ref().take(8).read_to_end(&mut head)?;
    std::io::copy(&mut head.chain(&file), &mut hasher).context("reading the archive")?;
    let found = format!("{:x}", hasher.finalize());
    let Some(ending) = gateway::ending(&head).filter(|_| found == *sha256) else {
        files::remove(&part)?;
        return Err(Class::BadInput.error(format!(
            "gateway.url: found a file with the SHA-256 {found} at {host}, wanted an archive of a virtual machine with that of gateway.sha256"
        )));
    };
    file.sync_all().context("syncing the archive")?;
    let path = format!("{ON_NODE}{ending}");
    files::rename(&part, &system.root.path(&path)).map(|()| path)
}

/// The step that writes the seed. A disk without it is that of a new image, which is then set up from the start.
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
                "write keys and addresses to the disk of the guest {GATEWAY}, while it is off"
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
            machine::qm(system, "shutdown", &["-timeout", "120", "-forceStop", "1"])?;
        }
        let (disk, _) = machine::seeded(root)?.context("finding the gateway's disk")?;
        seed::write(&disk, &seed).map(|()| Vec::new())
    }
}

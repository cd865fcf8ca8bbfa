//! A NAS on the segment: nfs-ganesha with one export, and the portmapper that Proxmox VE asks
//! first.

use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cias_host::runner::Command;

use crate::net::LabNetwork;
use crate::wait;

/// How long the server may take to start.
const START_TIMEOUT: Duration = Duration::from_mins(1);

const CONFIG_FILE: &str = "ganesha.conf";

/// An NFS server that is stopped when this is dropped.
pub(crate) struct Nas<'n> {
    net: &'n LabNetwork,
    directory: PathBuf,
    name: String,
    address: String,
    server: Option<Child>,
    /// The exported directory.
    pub(crate) export: PathBuf,
}

impl<'n> Nas<'n> {
    /// Starts a NAS at `address` that exports `/NAME`. The files are below `directory`.
    pub(crate) fn start(
        net: &'n LabNetwork,
        directory: &Path,
        name: &str,
        address: &str,
    ) -> Result<Self> {
        let directory = directory.join(name);
        let export = directory.join("export");
        for made in [&export, &directory.join("clients")] {
            std::fs::create_dir_all(made).with_context(|| format!("making {}", made.display()))?;
        }
        std::fs::write(
            directory.join(CONFIG_FILE),
            ganesha_config(name, &directory),
        )
        .context("writing the NAS's configuration")?;

        let name = name.to_owned();
        let address = address.to_owned();
        let mut nas = Self {
            net,
            directory,
            name,
            address,
            server: None,
            export,
        };
        nas.power_on()?;
        Ok(nas)
    }

    /// Powers the NAS on, and waits until it answers.
    fn power_on(&mut self) -> Result<()> {
        self.net
            .ip(&format!("address add {}/8 dev lan", self.address))?;
        let log = self.directory.join("log");
        let output =
            std::fs::File::create(self.directory.join("output")).context("making the NAS's log")?;

        // The NAS has its own /run for the portmapper's sockets, and all its processes end with the
        // first.
        let line = format!(
            "mount -t tmpfs tmpfs /run && mkdir /run/ganesha /run/rpcbind && {{ rpcbind -f & exec ganesha.nfsd -F -f {} -L {} -p /run/ganesha.pid; }}",
            self.directory.join(CONFIG_FILE).display(),
            log.display()
        );
        let [first, rest @ ..] = self.net.command_prefix();
        let mut server = std::process::Command::new(first)
            .args(rest)
            .args([
                "unshare",
                "--mount",
                "--pid",
                "--fork",
                "--kill-child",
                "sh",
                "-c",
                &line,
            ])
            .stdin(Stdio::null())
            .stdout(output.try_clone().context("sharing the NAS's log")?)
            .stderr(output)
            .spawn()
            .context("starting the NAS")?;

        let list_exports =
            Command::new("showmount").args(["--exports", "--no-headers", &self.address]);
        let answered = wait::until(START_TIMEOUT, || {
            if let Some(status) = server.try_wait()? {
                bail!("the NAS ended ({status}): {} shows why", log.display());
            }
            let output = self.net.output(&list_exports.clone())?;
            Ok(output
                .stdout
                .contains(&format!("/{} ", self.name))
                .then_some(()))
        });
        self.server = Some(server);

        ensure!(
            answered?.is_some(),
            "no NAS at {} within {} s: {} shows why",
            self.address,
            START_TIMEOUT.as_secs(),
            log.display()
        );
        Ok(())
    }
}

impl Drop for Nas<'_> {
    fn drop(&mut self) {
        if let Some(mut server) = self.server.take() {
            // The server may have ended by itself, so errors are expected.
            let _ = server.kill();
            let _ = server.wait();
        }
    }
}

/// The configuration: no root squash, and no grace period for clients of an earlier run.
fn ganesha_config(name: &str, directory: &Path) -> String {
    let directory = directory.display();
    format!(
        "NFS_CORE_PARAM {{ Protocols = 3, 4; Enable_NLM = false; Enable_RQUOTA = false; mount_path_pseudo = true; }}\n\
         NFSV4 {{ Graceless = true; RecoveryBackend = fs; RecoveryRoot = \"{directory}/clients\"; }}\n\
         EXPORT {{ Export_Id = 1; Path = \"{directory}/export\"; Pseudo = \"/{name}\"; Access_Type = RW; Squash = No_root_squash; SecType = sys; \
         Protocols = 3, 4; Transports = TCP; FSAL {{ Name = VFS; }} }}\n\
         LOG {{ Default_Log_Level = EVENT; }}\n"
    )
}

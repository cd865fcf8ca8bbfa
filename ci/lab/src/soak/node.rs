//! A minimal node in a container: real keepalived, `MooseFS`, election daemon and failover manager.
//! The node has no agent and never runs `cias run`, so that nothing touches the host's disks.

use std::cell::Cell;
use std::fs;
use std::io::Write;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_election::founder::MachineId;
use cias_election::founder::ledger::{Ledger, LedgerEntry, LedgerState};
use cias_firstboot::master::elector::view::ElectorView;
use cias_firstboot::services::keepalived::conf::{self as keepalived, VrrpMode};
use cias_firstboot::services::moosefs::config_file::ConfigFile;
use cias_firstboot::services::moosefs::data_disks::{DataDisk, DiskAccess};
use cias_firstboot::services::moosefs::old_mount::RETRY_FOREVER;
use cias_firstboot::services::moosefs::{conf as moosefs, detect};
use cias_firstboot::state::journal::{self, Journal, NodeRole, StageRecord, WorkProgress};
use cias_host::files;
use cias_host::runner::{Command, HostRunner, Output, Runner};
use cias_host::system::Sysroot;
use cias_site::NodeIdentity;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::pve;
use super::storage::StoragePrograms;
use crate::backends::container::{Container, ContainerKind};
use crate::net::LabNetwork;
use crate::wait;

/// What the nodes of a round are made from.
pub(crate) struct NodeRecipe<'a> {
    /// Where their directories are.
    pub(crate) directory: &'a Path,
    /// The program under test.
    pub(crate) firstboot: &'a Path,
    /// Their `MooseFS` and keepalived.
    pub(crate) storage: &'a StoragePrograms,
    /// The precaution that their program leaves out (`--without`), or an empty string.
    pub(crate) omitted_precaution: &'a str,
    /// The text of the site file.
    pub(crate) site: String,
    /// How many there are.
    pub(crate) count: u8,
}

/// Makes a node's directory `$1` from this machine's files and the program `$2`.
const COPY_HOST_FILES: &str = "mkdir -p \"$1\" && cd \"$1\" && mkdir -p usr var/lib/dpkg var/lib/mfs var/log mnt/mfs mnt/new mnt/guests mnt/disk \
    && cp -a /etc . && cp -a /usr/sbin usr && cp /var/lib/dpkg/status var/lib/dpkg && cp \"$2\" usr/sbin/cias-firstboot \
    && ln -s cias-firstboot usr/sbin/cias && chown mfs:mfs var/lib/mfs mnt/disk";

const SEARCH_PATH: &str = "/usr/sbin:/usr/bin";

/// A soak node runs the host's programs, with its own directories mounted over the host's.
const CONTAINER_KIND: ContainerKind = ContainerKind {
    shell: "sh",
    boot_script: include_str!("boot.sh"),
    is_whole_system: false,
};

/// A node of a soak round. Dropping it cuts the power.
pub(crate) struct SoakNode<'n> {
    net: &'n LabNetwork,
    number: u8,
    /// The node's name and address.
    pub(crate) identity: NodeIdentity,
    /// The directory that stands in for the node's disk.
    pub(crate) directory: PathBuf,
    /// The container and its first process, while the node is on.
    running: Option<(Container, Pid)>,
    is_connected: Cell<bool>,
    omitted_precaution: String,
}

fn planned_identity(number: u8) -> NodeIdentity {
    let (row, position) = if number == 0 { (0, 1) } else { (1, number) };
    let name = format!("pve-rack-a-{row}-{position}");
    NodeIdentity {
        address: Ipv4Addr::new(10, 254, row, position),
        fqdn: format!("{name}.example.com"),
        name,
    }
}

/// Writes `cluster.conf` and the address ledger of a cluster of `count` nodes into a node's
/// `directory`.
fn write_membership(directory: &Path, count: u8) -> Result<()> {
    let put = |path: &str, mode, text: &str| crate::base::write_file(directory, path, mode, text);

    let mut ledger = Ledger::default();
    let mut nodes = Vec::new();
    for other in 0..count {
        ledger.insert(LedgerEntry {
            machine: MachineId([other; 16]),
            state: LedgerState::Member,
            identity: planned_identity(other),
            serial: None,
        })?;
        nodes.push(format!(
            "<clusternode name=\"{}\"/>\n",
            planned_identity(other).name
        ));
    }
    put("/etc/pve/cluster.conf", 0o644, &nodes.concat())?;
    for (row, text) in ledger.to_files()? {
        put(&format!("/../pve/priv/cias/ledger/{row}"), 0o600, &text)?;
    }
    Ok(())
}

impl<'n> SoakNode<'n> {
    /// A node with the files that `cias run` leaves on a member of the cluster; number 0 is the
    /// founder.
    pub(crate) fn install(net: &'n LabNetwork, recipe: &NodeRecipe, number: u8) -> Result<Self> {
        let own_identity = planned_identity(number);
        let directory = recipe.directory.join(format!("node-{number}"));
        let paths = [&directory, recipe.firstboot].map(|path| path.display().to_string());
        HostRunner::unrestricted().run(
            &Command::new("sh")
                .args(["-c", COPY_HOST_FILES, "sh"])
                .args(paths),
        )?;

        let root = Sysroot::new(&directory);
        let put =
            |path: &str, mode, text: &str| crate::base::write_file(&directory, path, mode, text);
        put(cias_site::installed::SITE_FILE, 0o600, &recipe.site)?;
        let site = cias_site::installed::load(&root)?;
        pve::install(
            &directory,
            &own_identity.name,
            &own_identity.address.to_string(),
        )?;
        put("/etc/hostname", 0o644, &own_identity.name)?;
        put(
            "/etc/hosts",
            0o644,
            &format!(
                "127.0.0.1 localhost\n{} cias-pve-master\n",
                site.network.vip
            ),
        )?;
        put(
            keepalived::KEEPALIVED_CONF,
            0o600,
            &keepalived::render_config(
                cias_platform::keepalived::of(&root),
                &site,
                &own_identity.name,
                VrrpMode::Normal(50 - number),
                keepalived::SCRIPT_PROGRAM,
            )?,
        )?;

        recipe.storage.install(&directory)?;
        let dialect = detect::installed_dialect(&root)?
            .context("found no MooseFS on this machine: run ci/setup")?;
        let disks = [DataDisk {
            mount_point: "/mnt/disk".to_owned(),
            size: 0,
            access: DiskAccess::ReadWrite,
        }];
        for file in ConfigFile::ALL {
            let requires_auth = true;
            put(
                &file.path(),
                0o644,
                &moosefs::render_config(
                    dialect,
                    file,
                    &site,
                    &own_identity,
                    &disks,
                    requires_auth,
                )?,
            )?;
        }

        write_membership(&directory, recipe.count)?;

        Journal::open(&root)?.update(|state| {
            state.machine_id = Some(MachineId([number; 16]));
            state.identity = Some(own_identity.clone());
            state.role = Some(if number == 0 {
                NodeRole::Founder
            } else {
                NodeRole::Node
            });
            let name = journal::PROVISION_STAGE.to_owned();
            state.stages = vec![StageRecord {
                name,
                progress: WorkProgress::Done,
                reason: None,
                steps: Vec::new(),
                resumed: None,
            }];
        })?;
        files::write(&directory.join("etc/no-guard"), "", 0o644)?;

        Ok(Self {
            net,
            number,
            identity: own_identity,
            directory,
            running: None,
            is_connected: Cell::default(),
            omitted_precaution: recipe.omitted_precaution.to_owned(),
        })
    }

    fn port(&self) -> String {
        format!("port{}", self.number)
    }

    /// Boots the node. Only the election daemon and the failover manager start by themselves.
    pub(crate) fn power_on(&mut self) -> Result<()> {
        let mut boot_command = CONTAINER_KIND.boot_command(&self.directory.join("console"))?;
        boot_command
            .env("PATH", SEARCH_PATH)
            .env("CIAS_WITHOUT", &self.omitted_precaution)
            .arg(&self.directory)
            .arg(self.identity.address.to_string())
            .stdin(Stdio::piped());
        let mut container = Container::start(&mut boot_command)?;
        let boot_input = container.take_stdin();
        let first = wait::until(Duration::from_secs(30), || Ok(container.first_process()))?;
        let first = first.context("the node has no first process")?;
        self.running = Some((container, first));

        let port = self.port();
        let number = self.number;
        let add = format!(
            "link add {port} type veth peer name bond0 address 52:54:00:cc:00:{number:02x} netns {first}"
        );
        self.net.run(&Command::new("ip").args(add.split(' ')))?;
        self.net.set_link(&port, true)?;
        self.set_connected(true)?;
        // The boot script waits for this line before it sets up the network.
        writeln!(boot_input.context("finding the node's input")?)?;

        let booted = wait::until(Duration::from_secs(30), || {
            Ok(self.root()?.exists("/run/booted").then_some(()))
        })?;
        booted.with_context(|| {
            format!(
                "the node did not boot: see {}/console",
                self.directory.display()
            )
        })
    }

    /// Cuts the node's power, with no last packet to the others. Unlike on a real disk, even
    /// unsynced writes survive.
    pub(crate) fn power_off(&mut self) -> Result<()> {
        let Some((container, first)) = self.running.take() else {
            return Ok(());
        };
        let unplugged = self.net.remove_port(&self.port());
        kill(first, Signal::SIGKILL)?;
        container.wait_for_exit()?;
        unplugged
    }

    /// Makes the node's switch port pass everything or nothing. The link stays up.
    pub(crate) fn set_connected(&self, is_connected: bool) -> Result<()> {
        self.is_connected.set(is_connected);
        self.net.set_connected(&self.port(), is_connected)
    }

    /// Whether the node is on and connected.
    pub(crate) fn is_reachable(&self) -> bool {
        self.running.is_some() && self.is_connected.get()
    }

    /// Whether the watchdog or the failover manager would have reset a real server.
    pub(crate) fn wants_reset(&self) -> bool {
        self.root().is_ok_and(|root| root.exists("/run/reset"))
    }

    fn first_process(&self) -> Result<Pid> {
        self.running
            .as_ref()
            .map(|(_, first)| *first)
            .with_context(|| format!("{} is off", self.identity.name))
    }

    /// The node's files as its own programs see them.
    pub(crate) fn root(&self) -> Result<Sysroot> {
        Ok(Sysroot::new(format!(
            "/proc/{}/root",
            self.first_process()?
        )))
    }

    /// What the node's election daemon reports now.
    pub(crate) fn view(&self) -> Option<ElectorView> {
        ElectorView::read_fresh(&self.root().ok()?)
    }

    fn shell_command(&self, line: &str) -> Result<Command> {
        Ok(CONTAINER_KIND
            .enter_command(self.first_process()?)
            .args(["sh", "-c", line])
            .env("PATH", SEARCH_PATH)
            .timeout(wait::scaled(Duration::from_mins(2))))
    }

    /// The output of a line that must succeed on the node.
    pub(crate) fn run(&self, line: &str) -> Result<String> {
        Ok(HostRunner::unrestricted()
            .run(&self.shell_command(line)?)?
            .stdout)
    }

    /// Runs a line on the node, whatever its exit code.
    pub(crate) fn output(&self, line: &str) -> Result<Output> {
        HostRunner::unrestricted().output(&self.shell_command(line)?)
    }

    /// Mounts `MooseFS` at `point`, which options may follow, as soon as the metadata server lets
    /// it.
    pub(crate) fn mount(&self, point: &str) -> Result<()> {
        let address = self.identity.address;
        let line = format!(
            "mfsmount -o {RETRY_FOREVER} {point} -o mfsmaster=cias-pve-master,mfsbind={address}"
        );
        let mounted = wait::until(Duration::from_mins(1), || {
            Ok((self.output(&line)?.code == 0).then_some(()))
        })?;
        if mounted.is_none() {
            // One more attempt gives the reason.
            self.run(&line)?;
        }
        Ok(())
    }

    /// All mails that the node has sent.
    pub(crate) fn mails(&self) -> String {
        fs::read_to_string(self.directory.join("var/log/mails")).unwrap_or_default()
    }
}

impl Drop for SoakNode<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.power_off() {
            eprintln!("lab: {error:#}");
        }
    }
}

//! The steps that configure the running gateway VM. Each is recorded when it is done, so that a
//! later boot neither waits for the VM nor starts one that an administrator has stopped.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_gateway::initial::InitialConfig;
use cias_gateway::vm::GATEWAY_VM_ID;
use cias_gateway::{ROUTER_TOML_PATH, load, probe, script, store};
use cias_host::hex;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_host::wait::POLL_INTERVAL;
use cias_platform::guests::commands;
use cias_site::gateway::GatewayKind;
use cias_state::step::{EXPECTED_LONG_STEP_DURATION, Step, StepFinding};
use cias_storage::backup::schedule::BackupStorages;
use cias_storage::moosefs::detect;
use cias_storage::moosefs::diskless::is_diskless;
use cias_storage::moosefs::full::may_writes_wait;
use cias_storage::moosefs::mount_point::{MFS_MOUNT_POINT, is_moosefs_mounted};
use sha2::{Digest, Sha256};

use super::import::ARCHIVE_TIMEOUT;
use super::ssh::{self, SshKeyPair};
use super::vm::{GatewayVm, SetupRecord};
use super::{dhcp, duties};

/// The key of [`SetupTask::Configure`] in the record.
pub(crate) const CONFIGURED_KEY: &str = "configuration";

const PROGRAM: &str = "/usr/sbin/cias-firstboot";

/// How often the Master probes the services. This is a count and not a deadline, because one probe
/// can fail at once or take many seconds.
const PROBE_ATTEMPTS: u32 = 7;

/// What one setup step does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SetupTask {
    /// Gives an appliance `router.toml`, and a Zentyal the scripts and its addresses.
    Configure,
    /// Creates the administrator's account.
    CreateAdministrator,
    /// Probes DNS, DHCP and the proxy from the Master.
    ProbeServices,
    /// Backs up the VM, so that another node can restore it.
    Backup,
}

pub(crate) struct SetupStep {
    pub(crate) vm: GatewayVm,
    pub(crate) task: SetupTask,
}

/// Why the Master cannot log in to the VM, while a task still needs that.
pub(super) fn login_error(
    root: &Sysroot,
    vm: &GatewayVm,
    record: &SetupRecord,
) -> Result<Option<String>> {
    for task in [SetupTask::Configure, SetupTask::CreateAdministrator] {
        let step = SetupStep {
            vm: vm.clone(),
            task,
        };
        if step.is_due(root, record)? {
            return Ok(record.login_error.clone());
        }
    }
    Ok(None)
}

impl SetupStep {
    fn is_due(&self, root: &Sysroot, record: &SetupRecord) -> Result<bool> {
        let entry = self.record_entry(root, record)?;
        Ok(entry.is_some_and(|(key, hash)| record.done.get(&key) != Some(&hash)))
    }

    /// The task's key in the record and a hash of its inputs, or `None` if the task does not apply.
    fn record_entry(
        &self,
        root: &Sysroot,
        record: &SetupRecord,
    ) -> Result<Option<(String, String)>> {
        let GatewayVm { gateway, site } = &self.vm;
        let is_configured = record.done.contains_key(CONFIGURED_KEY);
        let (key, inputs) = match self.task {
            SetupTask::Configure if gateway.kind == GatewayKind::Zentyal3 => {
                (CONFIGURED_KEY, self.zentyal_address_calls().concat())
            }
            SetupTask::Configure => (CONFIGURED_KEY, String::new()),
            SetupTask::CreateAdministrator if is_configured => {
                let Some(hash) = &site.secrets.gateway_password_hash else {
                    return Ok(None);
                };
                ("administrator", format!("{}:{hash}", gateway.admin))
            }
            SetupTask::ProbeServices if is_configured => ("services", String::new()),
            SetupTask::Backup if detect::installed_dialect(root)?.is_some() => {
                // With a key of its own, the backup is made again once there is shared storage.
                let key = if is_diskless(root) {
                    "local-backup"
                } else {
                    "backup"
                };
                let inputs = [CONFIGURED_KEY, "administrator"].map(|key| record.done.get(key));
                (key, format!("{inputs:?}"))
            }
            _ => return Ok(None),
        };
        Ok(Some((key.to_owned(), hex::encode(Sha256::digest(inputs)))))
    }

    /// The script calls that give a Zentyal its addresses.
    fn zentyal_address_calls(&self) -> Vec<String> {
        let gateway = &self.vm.gateway;
        let mask = gateway.netmask;
        let mut calls = vec![format!(
            "setup_ip_proxmox.sh {} {mask} {}",
            gateway.proxmox_address, gateway.gateway
        )];
        if let Some(address) = gateway.nas_address {
            calls.push(format!("setup_ip_nas.sh {address} {mask}"));
        }
        for (index, address) in gateway.indexed_vm_addresses() {
            calls.push(format!("setup_ip_vm.sh {index} {address} {mask}"));
        }
        calls
    }

    /// Performs the task. The inner error is only a warning, which does not stop the run.
    fn run_task(&self, system: &System) -> Result<Result<(), String>> {
        let GatewayVm { gateway, site } = &self.vm;
        if self.task == SetupTask::Backup {
            if may_writes_wait(&system.root, site) {
                let warning = "the gateway is not backed up while a data disk is full: free some \
                               space, and run `cias run`";
                return Ok(Err(warning.to_owned()));
            }
            return back_up(system).map(Ok);
        }

        let key = SshKeyPair::ensure(system, ssh::LOGIN_KEY)?;
        let login = self.vm.start_and_wait_for_ssh(system)?;
        let login_error = login.err().map(|why| self.describe_login_error(&why, &key));
        if SetupRecord::read(&system.root)?.login_error != login_error {
            SetupRecord::update(&system.root, |record| {
                record.login_error.clone_from(&login_error);
            })?;
        }
        if let Some(error) = login_error {
            return match gateway.kind {
                GatewayKind::Appliance => Err(ErrorClass::Failed.error(error)),
                GatewayKind::Zentyal3 => Ok(Err(error)),
            };
        }

        match (self.task, gateway.kind) {
            (SetupTask::Configure, GatewayKind::Appliance) => self.configure_appliance(system)?,
            (SetupTask::Configure, GatewayKind::Zentyal3) => self.configure_zentyal(system)?,
            (SetupTask::CreateAdministrator, _) => {
                let hash = site
                    .secrets
                    .gateway_password_hash
                    .as_deref()
                    .unwrap_or_default();
                let line = format!("{}/create_user.sh {}", script::SCRIPT_DIR, gateway.admin);
                self.vm.run_remote(system, &line, format!("{hash}\n"))?;
            }
            _ => return self.probe_services(system),
        }
        Ok(Ok(()))
    }

    fn describe_login_error(&self, why: &str, key: &SshKeyPair) -> String {
        let address = self.vm.lan().address;
        let vip = self.vm.site.network.vip;
        let found = format!("the guest {GATEWAY_VM_ID} does not let {vip} in at {address} ({why})");
        match self.vm.gateway.kind {
            GatewayKind::Appliance => format!("{found}: its console may show why"),
            GatewayKind::Zentyal3 => format!(
                "{found}: log in once from here by `ssh -b {vip} ACCOUNT@{address}`, add the line \
                 `{}` to root's .ssh/authorized_keys there, and run `cias run`",
                key.public.trim()
            ),
        }
    }

    /// Hands `router.toml` to an appliance. Only the first version comes from the site file; a new
    /// image gets the current one.
    fn configure_appliance(&self, system: &System) -> Result<()> {
        let GatewayVm { gateway, site } = &self.vm;
        let initial = InitialConfig {
            domain: site.site.domain.clone(),
            lan: self.vm.lan(),
            master: site.network.vip,
            isolated: gateway.isolated,
            netmask: gateway.netmask,
            gateway: gateway.gateway,
            forwarders: gateway.forwarders.clone(),
            pve: gateway.proxmox_address,
            nas: gateway.nas_address,
            vm: gateway.indexed_vm_addresses().collect(),
        };

        store::initialise(&system.root, &initial.render())?;
        duties::sync_router_members(&system.root, site)?;
        self.vm.run_remote(
            system,
            "/usr/sbin/cias gateway adopt",
            store::handover(&system.root)?,
        )
    }

    /// Installs this program on a Zentyal under the names of the scripts, and calls them.
    fn configure_zentyal(&self, system: &System) -> Result<()> {
        let program = std::fs::read(system.root.path(PROGRAM))
            .with_context(|| format!("reading {PROGRAM}"))?;
        let upload = format!("{PROGRAM}.new");
        let script_dir = script::SCRIPT_DIR;
        let links = script::SCRIPT_NAMES
            .map(|name| format!("ln -sf {PROGRAM} {script_dir}/{name}"))
            .join(" && ");
        let line = format!(
            "cat >{upload} && chmod 755 {upload} && mv {upload} {PROGRAM} && mkdir -p \
             {script_dir} && {links}"
        );
        self.vm.run_remote(system, &line, program)?;

        for call in self.zentyal_address_calls() {
            self.vm
                .run_remote(system, &format!("{script_dir}/{call}"), "")?;
        }
        Ok(())
    }

    /// Probes the services that `router.toml` enables as a LAN client, and the proxy's WAN address
    /// too.
    fn probe_services(&self, system: &System) -> Result<Result<(), String>> {
        let text = store::newest(&system.root)?
            .context("finding router.toml")?
            .text;
        let router = load::load(ROUTER_TOML_PATH, &text)?.router;
        let lan = self.vm.lan().address;
        let vip = self.vm.site.network.vip;
        let probe_once = || -> Result<()> {
            let name = format!("{}.{}", probe::DEFAULT_HOSTNAME, router.site.domain);
            let found = probe::resolve(lan, &name).context("DNS")?;
            ensure!(found == lan, "DNS: found {found} for {name}, wanted {lan}");
            if router.dhcp.enable {
                dhcp::probe(vip, lan).context("DHCP")?;
            }
            // A Master without a WAN address reaches the second address through the gateway VM
            // itself.
            for address in [lan, router.external.pve] {
                probe::check_proxy(address, router.proxy.http_port).context("proxy")?;
            }
            Ok(())
        };

        let mut result = probe_once();
        for _ in 1..PROBE_ATTEMPTS {
            if result.is_ok() {
                break;
            }
            system.runner.sleep(POLL_INTERVAL)?;
            result = probe_once();
        }
        Ok(result.map_err(|error| {
            format!("the gateway does not serve the Master: {error:#}; `cias run` looks again")
        }))
    }
}

fn back_up(system: &System) -> Result<()> {
    if !is_moosefs_mounted(&system.root) {
        return Err(ErrorClass::TryLater.error(format!(
            "the gateway cannot be backed up, because {MFS_MOUNT_POINT} is not mounted"
        )));
    }
    let storage = BackupStorages::new(is_diskless(&system.root)).gateway;
    system
        .runner
        .run(&commands::back_up(GATEWAY_VM_ID, storage).timeout(ARCHIVE_TIMEOUT))?;
    Ok(())
}

impl Step for SetupStep {
    fn expected_duration(&self) -> Duration {
        EXPECTED_LONG_STEP_DURATION
    }

    fn name(&self) -> &'static str {
        match self.task {
            SetupTask::Configure => "configure the gateway",
            SetupTask::CreateAdministrator => "make the gateway's administrator",
            SetupTask::ProbeServices => "try the gateway's DNS, DHCP and proxy",
            SetupTask::Backup => "back the gateway up",
        }
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let root = &system.root;
        let record = SetupRecord::read(root)?;
        Ok(if self.vm.is_ours(root)? && self.is_due(root, &record)? {
            StepFinding::todo(self.name())
        } else {
            StepFinding::done()
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let root = &system.root;
        let entry = self.record_entry(root, &SetupRecord::read(root)?)?;
        if let Err(warning) = self.run_task(system)? {
            return Ok(vec![warning]);
        }
        SetupRecord::update(root, |record| record.done.extend(entry))?;
        Ok(Vec::new())
    }
}

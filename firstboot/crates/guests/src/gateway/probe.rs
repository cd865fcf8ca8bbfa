//! Finds out whether the gateway serves, and whether its certificates are valid. The probes run no
//! program and wait at most 10 s for the network. They read `/etc/pve`, which may hang. An error
//! means that the state is unknown.

use std::fmt;
use std::net::SocketAddrV4;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_gateway::certificates::{self, CertificateHealth};
use cias_gateway::load::TlsMode;
use cias_gateway::vm::GATEWAY_VM_ID;
use cias_gateway::{ROUTER_TOML_PATH, load, probe, store};
use cias_host::system::Sysroot;
use cias_platform::guests::{config, local};
use cias_platform::pmxcfs;
use cias_site::Site;
use cias_site::gateway::GatewayKind;

use super::monitor::LastRun;
use super::vm::{self, GatewayVm, SetupRecord};
use super::{import, setup};

/// Where the proxy of a Zentyal listens, on a WAN address.
const ZENTYAL_PROXY_PORT: u16 = 80;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GatewayState {
    NotInSite,
    SettingUp,
    /// Proxmox VE is migrating, restoring or stopping the VM on this node.
    Moving,
    /// There is no archive to import, or the VM has been destroyed.
    Missing,
    StoppedByUser,
    Crashed,
    /// The VM is off, and nobody has seen why. That is also so between a boot and its start.
    Down,
    /// The VM runs here, or belongs to another node.
    Running(GatewayAnswers),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GatewayAnswers {
    pub dns: Result<(), String>,
    pub proxy: Result<(), String>,
    /// Fails while a step of the setup cannot log in. Nothing else needs a login.
    pub login: Result<(), String>,
    /// `None` if the VM belongs to another node, or the clock was set back.
    pub running_for: Option<Duration>,
}

impl fmt::Display for GatewayState {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::NotInSite => "the site has no gateway",
            Self::SettingUp => "the VM is being set up",
            Self::Moving => "the VM is being moved",
            Self::Missing => "the VM is missing",
            Self::StoppedByUser => "the VM was stopped",
            Self::Crashed => "the VM has crashed",
            Self::Down => "the VM is off",
            Self::Running(answers) => return answers.fmt(out),
        })
    }
}

impl fmt::Display for GatewayAnswers {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let errors: Vec<String> = [&self.dns, &self.proxy, &self.login]
            .into_iter()
            .filter_map(|answer| answer.clone().err())
            .collect();
        if errors.is_empty() {
            return out.write_str("DNS and the proxy answer");
        }
        out.write_str(&errors.join("; "))
    }
}

/// What the probes need of a version of `router.toml`.
struct RouterSummary {
    version: u64,
    own_name: String,
    http_port: u16,
    tls: TlsMode,
}

/// Keep one between probes, because parsing a large `router.toml` takes a second.
#[derive(Default)]
pub struct GatewayProber {
    router: Option<RouterSummary>,
}

impl GatewayProber {
    /// The state of the VM and its services. Only the VM's own node knows why it is off.
    pub fn service(&mut self, root: &Sysroot, site: &Site) -> Result<GatewayState> {
        let Some(vm) = GatewayVm::of(site) else {
            return Ok(GatewayState::NotInSite);
        };
        pmxcfs::require_mounted(root)?;
        let record = SetupRecord::read(root)?;
        if !record.is_imported {
            let has_source = vm.gateway.download.is_some() || import::local_archive(root).is_some();
            return Ok(if has_source {
                GatewayState::SettingUp
            } else {
                GatewayState::Missing
            });
        }

        let login_error = setup::login_error(root, &vm, &record)?;
        if login_error.is_none() && !record.done.contains_key(setup::CONFIGURED_KEY) {
            return Ok(GatewayState::SettingUp);
        }
        if let Some(state) = state_unless_running(root, site)? {
            return Ok(state);
        }

        let (dns, proxy) = match vm.gateway.kind {
            GatewayKind::Appliance => self.probe_appliance(root, &vm)?,
            GatewayKind::Zentyal3 => (
                // Any other name might need an answer from the internet.
                probe::check_any_dns(vm.lan().address, "localhost"),
                probe_zentyal_proxy(&vm),
            ),
        };
        Ok(GatewayState::Running(GatewayAnswers {
            dns: dns.map_err(|error| format!("{error:#}")),
            proxy: proxy.map_err(|error| format!("{error:#}")),
            login: login_error.map_or(Ok(()), Err),
            running_for: running_for(root),
        }))
    }

    /// The certificates that an appliance uses. Those of a Zentyal are not known.
    pub fn certificates(&mut self, root: &Sysroot, site: &Site) -> Result<Vec<CertificateHealth>> {
        if site.gateway.as_ref().map(|gateway| gateway.kind) != Some(GatewayKind::Appliance) {
            return Ok(Vec::new());
        }
        pmxcfs::require_mounted(root)?;
        // The store takes a directory that it cannot list for an empty one.
        root.try_list_dir(pmxcfs::cias::GATEWAY_VERSIONS_DIR)?;
        match self.router(root)? {
            Some(router) => certificates::health(root, router.tls),
            None => Ok(Vec::new()),
        }
    }

    /// The answers of DNS and of the proxy.
    fn probe_appliance(
        &mut self,
        root: &Sysroot,
        vm: &GatewayVm,
    ) -> Result<(Result<()>, Result<()>)> {
        let router = self
            .router(root)?
            .context("the gateway has no router.toml yet: `cias status` on the Master shows why")?;
        let address = vm.lan().address;
        let resolve = || probe::resolve(address, &router.own_name).map(drop);
        Ok((
            // A datagram may get lost.
            resolve().or_else(|_| resolve()),
            probe::check_proxy(address, router.http_port),
        ))
    }

    fn router(&mut self, root: &Sysroot) -> Result<Option<&RouterSummary>> {
        self.router
            .take_if(|known| known.version != store::newest_number(root));
        if self.router.is_none()
            && let Some(newest) = store::newest(root)?
        {
            let router = load::load(ROUTER_TOML_PATH, &newest.text)?.router;
            self.router = Some(RouterSummary {
                version: newest.number,
                own_name: format!("{}.{}", router.site.hostname, router.site.domain),
                http_port: router.proxy.http_port,
                tls: router.proxy.tls,
            });
        }
        Ok(self.router.as_ref())
    }
}

/// `None` if the VM runs here, or may run on another node.
fn state_unless_running(root: &Sysroot, site: &Site) -> Result<Option<GatewayState>> {
    if vm::recorded_vm(root, site)?.is_none() {
        return Ok(Some(GatewayState::Missing));
    }
    if vm::is_running(root) && !runs_only_for_backup(root)? {
        return Ok(None);
    }
    if local::is_being_moved(root, GATEWAY_VM_ID) {
        return Ok(Some(GatewayState::Moving));
    }
    if !root.try_exists(&vm::config_file())? {
        let owner = config::find_guest(root, GATEWAY_VM_ID)?;
        return Ok(owner.is_none().then_some(GatewayState::Missing));
    }

    Ok(Some(match LastRun::read(root)? {
        LastRun::Stopped => GatewayState::StoppedByUser,
        LastRun::Crashed => GatewayState::Crashed,
        LastRun::Unknown | LastRun::Watched => GatewayState::Down,
    }))
}

/// vzdump starts a paused process for a VM that is off.
fn runs_only_for_backup(root: &Sysroot) -> Result<bool> {
    Ok(
        matches!(LastRun::read(root)?, LastRun::Stopped | LastRun::Crashed)
            && vm::read_settings(root)?.lock() == Some("backup"),
    )
}

/// QEMU writes its pid file once, when it starts.
fn running_for(root: &Sysroot) -> Option<Duration> {
    let pid_file = root.path(&local::vm_pid_file(GATEWAY_VM_ID));
    let started = pid_file.metadata().ok()?.modified().ok()?;
    started.elapsed().ok().filter(|_| vm::is_running(root))
}

/// A Zentyal's own settings say at which WAN address its proxy listens, so any of them will do.
fn probe_zentyal_proxy(vm: &GatewayVm) -> Result<()> {
    let listeners: Vec<SocketAddrV4> = vm
        .gateway
        .indexed_vm_addresses()
        .map(|(_, address)| address)
        .chain([vm.gateway.proxmox_address])
        .map(|address| SocketAddrV4::new(address, ZENTYAL_PROXY_PORT))
        .collect();
    ensure!(
        probe::backends_up(&listeners)?.contains(&true),
        "no proxy answers at port {ZENTYAL_PROXY_PORT} of the gateway's WAN addresses"
    );
    Ok(())
}

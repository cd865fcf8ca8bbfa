//! Activates a version of `router.toml` inside the gateway VM.
//!
//! A version is rendered into whichever of two directories is not in use. Each program checks its
//! file, and then all are switched over and tested. Only then does the link `current` move to the
//! new directory. So after any failure or crash `current` names one complete version, and
//! [`service`] brings the running programs back to it.

mod admin_page;
mod certificate_files;
mod daemons;
mod flows;
pub mod leases;
mod network;
mod proxy_log;
pub mod service;

use std::fmt;
use std::io::Read;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;

use super::render::{NETWORK_JSON, NFTABLES_CONF, NetworkPlan, RenderedFiles};
use super::schema::{RouterConfig, TlsMode};
use super::store::{Handover, ROUTER_TOML};
use super::version_store::{ConfigVersion, VersionId, VersionStore};
use super::wire::{GatewayRequest, MasterClient};
use super::{RUNTIME_DIR, lock, probe, working_copy};

/// An empty file that marks the gateway's image. Without it, the network is never touched.
pub const APPLIANCE_MARKER: &str = "/etc/cias-router/appliance";

/// The pending ACME challenges, as a map of `haproxy` from the path to the answer.
pub(crate) const ACME_CHALLENGE_MAP: &str = "/run/cias-router/acme.map";

/// Where `haproxy` sends its log, by UDP.
pub(crate) const PROXY_LOG_ADDRESS: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 7793);

pub(crate) const CONFIG_DIR: &str = "/etc/cias-router";
const CURRENT_LINK: &str = "/etc/cias-router/current";

/// Exists while the running programs use the configuration in `current`.
const IN_SYNC_MARKER: &str = "/run/cias-router/whole";

/// The appliance runs Debian 12, so this is not in the table of a node's programs.
const NFT: &str = "nft";

/// How long the programs may take to answer after a switch, even on an emulated CPU.
const SELF_TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the Master may be unreachable after a switch.
const MASTER_TEST_TIMEOUT: Duration = Duration::from_secs(5);

const TEST_INTERVAL: Duration = Duration::from_millis(100);

/// Activating more machines than this takes long enough to tell the user.
const MANY_MACHINES: usize = 5000;
/// The older logs end in `.1`, which is the newest, up to this number.
const ROTATED_LOGS: u8 = 5;

/// A version failed, and the previous one is still active.
#[derive(Debug)]
pub(crate) struct ActivationFailed(pub(crate) String);

impl fmt::Display for ActivationFailed {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl std::error::Error for ActivationFailed {}

/// Whether this machine is the appliance.
pub(crate) fn is_appliance(root: &Sysroot) -> bool {
    root.is_real() && root.exists(APPLIANCE_MARKER)
}

fn require_appliance(root: &Sysroot) -> Result<()> {
    if is_appliance(root) {
        return Ok(());
    }
    Err(ErrorClass::Refused.error(format!(
        "this is not the gateway VM ({APPLIANCE_MARKER} is missing), and the command would \
         replace its addresses and its firewall: run it in the gateway VM"
    )))
}

/// The active version.
pub(super) fn active_version(root: &Sysroot) -> Option<ConfigVersion> {
    root.read_json(&format!("{CURRENT_LINK}/version.json"))
}

/// The id of the active version, which is cheaper to read than its text.
pub(super) fn active_version_id(root: &Sysroot) -> VersionId {
    root.read_json(&format!("{CURRENT_LINK}/stamp.json"))
        .unwrap_or_default()
}

fn read_network_plan(root: &Sysroot, directory: &str) -> Result<NetworkPlan> {
    root.read_json(&format!("{directory}/{NETWORK_JSON}"))
        .with_context(|| format!("reading {directory}/{NETWORK_JSON}"))
}

/// The Master that has adopted this appliance.
pub(super) fn adopting_master(root: &Sysroot) -> Option<MasterClient> {
    Some(MasterClient {
        address: read_network_plan(root, CURRENT_LINK).ok()?.master,
        key: VersionStore::local(root).key()?,
    })
}

/// Reads a key and a version, as [`super::store::handover`] writes them, and follows that Master
/// from now on. A newer version from the same Master is kept. Returns the active version's number.
pub fn adopt(system: &System, input: impl Read) -> Result<u64> {
    require_appliance(&system.root)?;
    // The parser's message could quote the key.
    let Handover { key, version } = serde_json::from_reader(std::io::BufReader::new(input))
        .map_err(|_| {
            ErrorClass::BadInput
                .error("standard input does not hold the key and version that a Master sends")
        })?;

    let _lock = lock(&system.root, "apply")?;
    let versions = VersionStore::local(&system.root);
    let active = active_version_id(&system.root);
    if versions.key().as_ref() != Some(&key) || active.number < version.number {
        switch_to(system, &version, None)?;
        versions.set_key(&key)?;
        record_active(&system.root)?;
    } else if !system.root.exists(IN_SYNC_MARKER) {
        restore_current(system)?;
    }
    Ok(active_version_id(&system.root).number)
}

/// Activates `version`, or fails with [`ActivationFailed`]. A version that cuts the appliance off
/// from `master` fails too, because nobody could roll it back.
pub(super) fn activate_version(
    system: &System,
    version: &ConfigVersion,
    master: Option<&MasterClient>,
) -> Result<()> {
    require_appliance(&system.root)?;
    let _lock = lock(&system.root, "apply")?;
    if version.number <= active_version_id(&system.root).number {
        return Ok(());
    }

    switch_to(system, version, master)?;
    record_active(&system.root)
}

/// Activates the current version again.
pub(super) fn reactivate(system: &System) -> Result<()> {
    let _lock = lock(&system.root, "apply")?;
    restore_current(system)
}

/// Where the active version gets its certificates.
pub fn active_tls_mode(root: &Sysroot) -> Option<TlsMode> {
    let network = read_network_plan(root, CURRENT_LINK).ok()?;
    Some(network.tls)
}

/// Has the proxy use the certificate files as they are now. Returns the path of each file that was
/// left out, with the reason.
pub fn reload_certificates(system: &System) -> Result<Vec<(String, String)>> {
    let root = &system.root;
    let _lock = lock(root, "apply")?;
    if !root.exists(CURRENT_LINK) {
        return Ok(Vec::new());
    }

    let network = read_network_plan(root, CURRENT_LINK)?;
    let installed = certificate_files::install(system, CURRENT_LINK, &network)?;
    // Without the marker, the service is about to start everything anyway.
    if installed.has_changed && root.exists(IN_SYNC_MARKER) {
        // If the reload fails or is interrupted, the missing marker has the service repeat it.
        files::remove(&root.path(IN_SYNC_MARKER))?;
        daemons::reload_haproxy(system, CURRENT_LINK)?;
        files::write(&root.path(IN_SYNC_MARKER), "", 0o644)?;
    }
    Ok(installed.problems)
}

fn switch_to(
    system: &System,
    version: &ConfigVersion,
    master: Option<&MasterClient>,
) -> Result<()> {
    let root = &system.root;
    let name = if root.link_target_name(CURRENT_LINK).as_deref() == Some("a") {
        "rendered/b"
    } else {
        "rendered/a"
    };
    let directory = format!("{CONFIG_DIR}/{name}");
    let number = version.number;
    let failed = |error: anyhow::Error, outcome: &str| {
        if ErrorClass::of(&error) != ErrorClass::Failed {
            return error;
        }
        ActivationFailed(format!("version {number} failed, {outcome}: {error:#}")).into()
    };

    let router = render_and_check(system, version, &directory)
        .map_err(|error| failed(error, "and nothing was changed"))?;

    files::remove(&root.path(IN_SYNC_MARKER))?;
    let switched = start_programs(system, &directory, &router)
        .and_then(|()| test_master(system, master))
        .and_then(|()| point_current_at(root, name));
    let Err(error) = switched else {
        // Only now, so that a version that fails ends no connection.
        flows::end_stale(system, &router);
        return Ok(());
    };
    drop(router);

    if !root.exists(CURRENT_LINK) {
        daemons::stop(system)?;
        return Err(failed(error, "and none is in force"));
    }
    restore_current(system)
        .with_context(|| format!("going back after version {number} failed ({error:#})"))?;
    let restored = active_version_id(root).number;
    let outcome = format!("and version {restored} is in force again");
    Err(failed(error, &outcome))
}

fn test_master(system: &System, master: Option<&MasterClient>) -> Result<()> {
    let Some(master) = master else { return Ok(()) };
    let ask = || {
        master
            .request::<serde_json::Value>(&GatewayRequest::Progress)
            .map(|_progress| ())
    };

    // Drop the class "try later": it is the version that has failed, not the moment that is wrong.
    retry_test(system, MASTER_TEST_TIMEOUT, ask).map_err(|error| anyhow::anyhow!("{error:#}"))
}

/// Replaces the link `current` atomically.
fn point_current_at(root: &Sysroot, target: &str) -> Result<()> {
    let link = root.path(CURRENT_LINK).with_extension("new");
    files::remove(&link)?;
    files::symlink(&link, target)?;
    files::rename(&link, &root.path(CURRENT_LINK))
}

/// Renders `version` into `directory`, and has each program check its file.
fn render_and_check(
    system: &System,
    version: &ConfigVersion,
    directory: &str,
) -> Result<RouterConfig> {
    let router = version.router()?;
    if router.site.is_zentyal {
        return Err(ErrorClass::BadInput.error(format!(
            "{ROUTER_TOML}: site.mode: found zentyal3, wanted appliance here"
        )));
    }

    let count = router.machines.len();
    if count > MANY_MACHINES {
        log::info!("rendering and loading the rules of {count} machines");
    }

    let mut rendered = RenderedFiles::with_own_certificates(&router)?;
    rendered.0.extend([
        ("version.json", serde_json::to_string(version)?),
        ("stamp.json", serde_json::to_string(&version.id())?),
    ]);

    let path = system.root.path(directory);
    files::remove_dir_all(&path)?;
    rendered.write(&path)?;
    // A large site takes much memory, and nft is about to need more.
    drop(rendered);
    files::sync_parent_dir(&path)?;

    let network = read_network_plan(&system.root, directory)?;
    network::require_nics(&[&network.lan, &network.wan])?;
    let rules = format!("{directory}/{NFTABLES_CONF}");
    system.runner.run(&nft().args(["-c", "-f", &rules]))?;
    certificate_files::install(system, directory, &network)?.log_problems();
    daemons::check(system, directory)?;
    Ok(router)
}

fn nft() -> Command {
    Command::new(NFT).timeout(Duration::from_mins(10))
}

/// Configures the firewall, the NICs and the daemons from `directory`, and tests them. The
/// directory was rendered from `router`.
fn start_programs(system: &System, directory: &str, router: &RouterConfig) -> Result<()> {
    let network = read_network_plan(&system.root, directory)?;

    // Load the firewall first, so that no address is ever unprotected.
    let rules = format!("{directory}/{NFTABLES_CONF}");
    system.runner.run(&nft().args(["-f", &rules]))?;
    network::configure_routing(system, &network)?;
    daemons::reload_dnsmasq(system, directory, router)?;
    daemons::reload_haproxy(system, directory)?;

    let own_address = network.lan.addresses[0];
    retry_test(system, SELF_TEST_TIMEOUT, || {
        let found = probe::resolve(own_address, &network.name)?;
        anyhow::ensure!(
            found == own_address,
            "the DNS gives {found} for {}",
            network.name
        );
        probe::check_proxy(own_address, network.http_port)
    })
}

/// Repeats `test` until it passes. After `timeout`, returns its last error.
fn retry_test(system: &System, timeout: Duration, test: impl Fn() -> Result<()>) -> Result<()> {
    let mut result = Ok(());
    Wait::new(system.runner, timeout)
        .every(TEST_INTERVAL)
        .until(|| {
            result = test();
            Ok(result.is_ok())
        })?;
    result.context("testing itself")
}

/// Brings the running programs back to the current version.
fn restore_current(system: &System) -> Result<()> {
    files::remove(&system.root.path(IN_SYNC_MARKER))?;
    let version = active_version(&system.root)
        .with_context(|| format!("reading {CURRENT_LINK}/version.json"))?;
    let router = version.router()?;

    let network = read_network_plan(&system.root, CURRENT_LINK)?;
    match certificate_files::install(system, CURRENT_LINK, &network) {
        Ok(installed) => installed.log_problems(),
        Err(error) => log::warn!("keeping the proxy's certificates as they are: {error:#}"),
    }

    start_programs(system, CURRENT_LINK, &router)?;
    flows::end_stale(system, &router);
    record_active(&system.root)
}

/// Stores the current version, which is now running, and marks the programs as in sync with it.
fn record_active(root: &Sysroot) -> Result<()> {
    let version =
        active_version(root).with_context(|| format!("reading {CURRENT_LINK}/version.json"))?;
    let versions = VersionStore::local(root);
    if versions.get(version.number).ok().as_ref() != Some(&version) {
        versions.put(&version)?;
    }

    working_copy::refresh(root)?;
    files::create_dir(&root.path(RUNTIME_DIR), 0o755)?;
    files::write(&root.path(IN_SYNC_MARKER), "", 0o644)
}

/// Makes `log_file` the newest of its older logs, and drops the oldest. The image has no logrotate.
pub fn rotate_log(root: &Sysroot, log_file: &str) -> Result<()> {
    let rotated = |number: u8| root.path(&format!("{log_file}.{number}"));
    for number in (1..ROTATED_LOGS).rev() {
        if rotated(number).exists() {
            files::rename(&rotated(number), &rotated(number + 1))?;
        }
    }
    files::rename(&root.path(log_file), &rotated(1))
}

/// Runs a program whose output is of no interest.
fn run_program(system: &System, program: &str, args: &[&str]) -> Result<()> {
    let command = Command::new(program).args(args.iter().copied());
    system.runner.run(&command).map(drop)
}

//! `cias gateway run`, the appliance's only service. It keeps the last good version and the admin
//! page running, writes the proxy's log, and polls the Master for a newer version.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::Result;
use cias_host::files;
use cias_host::system::System;
use cias_site::InterfaceAddress;

use super::admin_page::AdminPageProcess;
use super::{
    CURRENT_LINK, IN_SYNC_MARKER, activate_version, active_version_id, adopting_master, daemons,
    network, nft, proxy_log, require_appliance, restore_current,
};
use crate::render::{self, NicPlan};
use crate::version_store::ConfigVersion;
use crate::wire::GatewayRequest;
use crate::{RUNTIME_DIR, lock};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A failed version is retried after this long, because the cause may have passed.
const UPDATE_RETRY_INTERVAL: Duration = Duration::from_mins(1);

/// How often to retry the current version while its programs do not come up.
const REPAIR_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Why a version does not run.
struct VersionFailure {
    at: Instant,
    number: u64,
    reason: String,
}

impl VersionFailure {
    fn new(number: u64, error: &anyhow::Error) -> Self {
        Self {
            at: Instant::now(),
            number,
            reason: format!("{error:#}"),
        }
    }
}

/// Runs forever. Until there is a version, `lan0` has the address `lan` and admits only `master`.
pub fn run(system: &System, lan: InterfaceAddress, master: Ipv4Addr) -> Result<()> {
    require_appliance(&system.root)?;
    files::create_dir(&system.root.path(RUNTIME_DIR), 0o755)?;
    let lock_file = system.root.path(&format!("{RUNTIME_DIR}/run.lock"));
    let _instance_lock = files::try_lock(&lock_file, || "it runs already".into())?;

    if let Err(error) = proxy_log::spawn_writer(&system.root) {
        log::error!("gateway: the proxy's requests are not logged: {error:#}");
    }
    crate::certificates::spawn_services(&system.root)?;
    crate::administrators::spawn_service(&system.root)?;

    let mut admin_page = AdminPageProcess::default();
    let mut failed_update = None;
    let mut failed_current: Option<VersionFailure> = None;
    let mut last_poll_error = None;
    loop {
        let is_repair_due = failed_current.as_ref().is_none_or(|failure| {
            failure.at.elapsed() > REPAIR_RETRY_INTERVAL || system.root.exists(IN_SYNC_MARKER)
        });
        if is_repair_due {
            let previous_reason = failed_current.take().map(|failure| failure.reason);
            if let Err(error) = ensure_running(system, lan, master) {
                let failure = VersionFailure::new(active_version_id(&system.root).number, &error);
                if previous_reason.as_ref() != Some(&failure.reason) {
                    log::error!("gateway: {}", failure.reason);
                }
                failed_current = Some(failure);
            }
        }

        if let Err(error) = admin_page.supervise(&system.root) {
            log::error!("gateway: the admin page: {error:#}");
        }

        let polled = poll_master(system, &mut failed_update, failed_current.as_ref());
        crate::warn_if_new(&mut last_poll_error, "gateway", polled.as_ref().err());
        let has_received = polled.unwrap_or(false);

        // After a new version, poll again at once: somebody is waiting for the result.
        if !has_received {
            system.runner.sleep(POLL_INTERVAL)?;
        }
    }
}

/// Restores the current version after a boot, an interrupted switch, or the death of a daemon.
fn ensure_running(system: &System, lan: InterfaceAddress, master: Ipv4Addr) -> Result<()> {
    let root = &system.root;
    let is_in_sync = || {
        root.exists(IN_SYNC_MARKER) && !(root.exists(CURRENT_LINK) && daemons::has_any_died(root))
    };
    if is_in_sync() {
        return Ok(());
    }

    let _lock = lock(root, "apply")?;
    if is_in_sync() {
        return Ok(());
    }

    if root.exists(CURRENT_LINK) {
        restore_current(system)?;
        let number = active_version_id(root).number;
        log::info!("gateway: version {number} is in force");
        return Ok(());
    }

    let nic = NicPlan::new("lan0", lan);
    let rules = render::closed_firewall(&nic.device, master)?;
    system.runner.run(&nft().args(["-f", "-"]).stdin(rules))?;
    daemons::stop(system)?;
    network::require_nics(&[&nic])?;
    network::bring_up(system, &[&nic], "")?;
    log::info!(
        "gateway: waiting at {} for the first router.toml",
        lan.address
    );
    files::write(&root.path(IN_SYNC_MARKER), "", 0o644)
}

/// Polls the Master and activates the version that it sends, if any. Returns whether it sent one.
/// The poll reports the failure of a newer version, or else that of the current one.
fn poll_master(
    system: &System,
    failed_update: &mut Option<VersionFailure>,
    failed_current: Option<&VersionFailure>,
) -> Result<bool> {
    let Some(master) = adopting_master(&system.root) else {
        return Ok(false);
    };

    let active = active_version_id(&system.root);
    let active_number = active.number;
    failed_update.take_if(|failure| {
        failure.at.elapsed() > UPDATE_RETRY_INTERVAL || failure.number <= active_number
    });

    let failed = failed_update
        .as_ref()
        .or(failed_current)
        .map(|failure| (failure.number, failure.reason.clone()));
    let received = master.request::<Option<ConfigVersion>>(&GatewayRequest::Poll {
        has: active,
        failed,
    })?;

    let Some(version) = received.filter(|version| version.number > active_number) else {
        return Ok(false);
    };

    match activate_version(system, &version, Some(&master)) {
        Ok(()) => log::info!("gateway: version {} is in force", version.number),
        Err(error) => {
            log::error!("gateway: {error:#}");
            *failed_update = Some(VersionFailure::new(version.number, &error));
        }
    }
    Ok(true)
}

//! The repairs of `cias doctor --fix`. None of them loses data.

use std::time::Duration;

use anyhow::{Context, Result};
use cias_cluster::{database, membership_steps, peers};
use cias_host::files;
use cias_host::system::System;
use cias_platform::cluster::{self, conf_recovery, credentials, daemon, pvecm, stack};
use cias_platform::guests::{commands, config};
use cias_platform::pmxcfs::{self, BACKUP_SCHEDULE};
use cias_site::Site;
use cias_state::journal;
use cias_status_page::problem::Fix;
use cias_storage::moosefs::daemon::MfsDaemon;
use nix::sys::signal::Signal;

use crate::probes::{configuration, drive_cache};

pub(super) fn describe(fix: &Fix) -> String {
    match fix {
        Fix::Restart => "restart the cluster stack".to_owned(),
        Fix::StartCorosync => "start the cluster stack".to_owned(),
        Fix::RestartCorosync => "restart corosync".to_owned(),
        Fix::EndSplit => "stop corosync, and start it again after a pause".to_owned(),
        Fix::RestartOrFetchFrom(node) => {
            format!(
                "restart the cluster stack; if that fails, {}",
                describe(&Fix::FetchFrom(node.clone()))
            )
        }
        Fix::FetchFrom(node) => {
            format!(
                "keep the database below {}, and fetch that of {node}",
                database::SAVED_DIR
            )
        }
        Fix::FetchConfFrom(node) => {
            format!("fetch the cluster's configuration from {node}, and restart corosync")
        }
        Fix::ClusterConf => "put the cluster's configuration back from its other copy".to_owned(),
        Fix::Credentials => "make and publish what is missing".to_owned(),
        Fix::Cron => "make comments of the wrong lines, and end the last one".to_owned(),
        Fix::Unlock(id) => format!("unlock guest {id}"),
        Fix::Metalogger => "restart the metalogger".to_owned(),
        Fix::WriteThrough(id) => {
            format!("set cache=writethrough on the MooseFS drives of VM {id}")
        }
    }
}

pub(super) fn apply(fix: &Fix, system: &System, site: &Site) -> Result<()> {
    let root = &system.root;
    let shared_conf = cluster::of(root).shared_conf;
    let local_conf = cluster::of(root).local_conf;
    match fix {
        Fix::Restart => {
            database::restart_stack(system).context("if its database is damaged: `cias rebuild`")
        }
        Fix::StartCorosync => {
            let _lock = database::lock_journal(system)?;
            daemon::start_and_wait(system)
        }
        Fix::RestartOrFetchFrom(node) => database::restart_stack(system).or_else(|error| {
            log::info!("the restart failed, so the database of {node} is fetched: {error:#}");
            fetch_database(system, site, node)
        }),
        Fix::RestartCorosync => daemon::restart_after_absence(system),
        Fix::EndSplit => daemon::restart_to_end_split(system),
        Fix::FetchFrom(node) => fetch_database(system, site, node),
        Fix::FetchConfFrom(node) => fetch_conf(system, node),
        Fix::ClusterConf if conf_recovery::is_conf_missing(root) => {
            conf_recovery::restore_conf_with_quorum(system)
        }
        Fix::ClusterConf if root.exists(shared_conf) => files::write(
            &root.path(local_conf),
            files::encode_lossless(&root.read_text(shared_conf)?),
            0o640,
        ),
        Fix::ClusterConf => pmxcfs::write_text(root, shared_conf, &root.read_text(local_conf)?),
        Fix::Credentials => {
            let certificate = pmxcfs::node_tls_certificate(&journal::read_identity(root)?.name);
            if configuration::is_of_another_cluster(system, &certificate) {
                files::rename(
                    &root.path(&certificate),
                    &root.path(&format!("{certificate}.before")),
                )?;
            }
            credentials::create_missing(system)?;
            let complaint = pvecm::attempt(system.runner, &pvecm::update_certificates())?;
            // The next examination tells whether anything is still missing.
            if !complaint.is_empty() {
                log::debug!("updating the certificates: {complaint}");
            }
            Ok(())
        }
        Fix::Cron => {
            let text = configuration::comment_out_invalid_lines(&root.read_text(BACKUP_SCHEDULE)?);
            pmxcfs::write_text(root, BACKUP_SCHEDULE, &text)
        }
        Fix::Unlock(id) => {
            let (_, kind) =
                config::find_guest(root, *id)?.with_context(|| format!("guest {id} is gone"))?;
            system.runner.run(&commands::unlock(kind, *id))?;
            Ok(())
        }
        Fix::WriteThrough(id) => drive_cache::set_writethrough(system, *id),
        Fix::Metalogger => {
            anyhow::ensure!(
                !root.exists(&MfsDaemon::Metalogger.hold_marker()),
                "a takeover is under way"
            );
            MfsDaemon::Metalogger.stop_with_signal(
                system,
                Signal::SIGKILL,
                Duration::from_mins(1),
            )?;
            MfsDaemon::Metalogger.control_unless_held(system, "start")
        }
    }
}

/// Replaces this node's outdated copy of the cluster's configuration with that of `node`.
pub fn fetch_conf(system: &System, node: &str) -> Result<()> {
    let root = &system.root;
    // A running cman would never reload a file that we have put there.
    stack::require_stoppable(root)?;
    let membership = super::request_local_membership(system, &peers::find(root, node)?)?;
    membership.install_newer_conf(root, &journal::read_identity(root)?.name)?;
    daemon::restart_after_absence(system)
}

/// Starts over with an empty database, which pmxcfs then fills from the other nodes. Unlike the old
/// one, an empty database can never win against theirs.
fn fetch_database(system: &System, site: &Site, node: &str) -> Result<()> {
    let root = &system.root;
    let membership = super::request_membership(system, &peers::find(root, node)?)?;
    database::replace_database(system, "doctor", Some(&membership))?;
    membership_steps::wait_for_quorum(system, &site.site.cluster_name)?;

    // These daemons were started before the certificate was there.
    stack::restart_services(system, &stack::DATABASE_READERS)?;
    stack::start_failed_services(system)
}

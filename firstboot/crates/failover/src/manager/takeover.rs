//! The takeover by a node that has won an election: it restores the freshest metadata, and starts
//! the metadata server while the firewall still keeps everybody out. Then it admits the daemons,
//! and last the clients.
//!
//! An interrupted takeover is not continued. The next one has a new term, and finds the metadata
//! either unchanged or wholly replaced.

mod event;
mod load;
mod skip_inodes;

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::panic::resume_unwind;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Result, bail, ensure};
use cias_cluster::voting::view::{ElectorView, TakeoverStage};
use cias_election::master::defect::NodeDefect;
use cias_election::master::message::Term;
use cias_election::master::metadata::MetadataPosition;
use cias_election::master::state::ElectorPhase;
use cias_guests::failover_context::lock;
use cias_host::failpoint::{Precaution, is_left_out};
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_host::{clock, files};
use cias_notify::Event;
use cias_storage::moosefs::chunks::MetadataClient;
use cias_storage::moosefs::daemon::services_were_stopped;
use cias_storage::moosefs::{protocol, web};

use self::event::TakeoverEvent;
use self::skip_inodes::SKIPPED_INODES;
use super::metadata_sources::{self, MetadataSource};
use super::{FailoverManager, PendingTimeline, guest_takeover, quarantine, stop_metadata_server};

/// How long the other nodes may take to fetch the new metadata, and their chunkservers to connect.
const PEER_TIMEOUT: Duration = Duration::from_secs(30);

/// How long after connecting a chunkserver may take to report its size.
const SIZE_REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the new server may refuse mounts: 1.6.27 does for two minutes while chunks are missing.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(150);

/// How long the takeover's mail waits for guests. Those that take longer get a mail of their own.
const MAIL_DELAY_FOR_GUESTS: Duration = Duration::from_mins(3);

/// Where the file system is mounted while clients are still kept out.
const TAKEOVER_MOUNT_POINT: &str = "/run/cias/takeover";

/// The smallest write cache that `mfsmount` accepts. The takeover writes no data, and a node that is
/// short of memory may be refused the default of 256 MiB.
const WRITE_CACHE_MIB: u32 = 16;

struct MasterTakeover<'a> {
    manager: &'a Arc<FailoverManager>,
    system: &'a System<'a>,
    term: Term,
    /// What happened and when, for the administrator.
    timeline: Vec<String>,
    /// The same for the status page, which shows each step at once.
    event: TakeoverEvent,
}

/// Takes over in `term`, and reports the result to the administrator.
pub(super) fn run(
    manager: &Arc<FailoverManager>,
    system: &System,
    view: &ElectorView,
    term: Term,
) -> Result<()> {
    let mut takeover = MasterTakeover {
        manager,
        system,
        term,
        timeline: Vec::new(),
        event: TakeoverEvent::new(&manager.node.identity.name, term),
    };
    let result = takeover.run_steps(view);
    let failure = result.as_ref().err().map(|error| format!("{error:#}"));
    takeover.event.finish(&system.root, failure.as_deref());
    manager.update_report(|report| report.takeover_error.clone_from(&failure))?;

    let Some(reason) = failure else {
        takeover.finish();
        return Ok(());
    };

    if takeover.ensure_still_elected().is_err() {
        // The takeover is no longer wanted, so its failure is nothing to report.
        log::debug!("takeover: given up: {reason}");
        return manager.report_takeover_stage(term, TakeoverStage::Lost);
    }

    manager.report_takeover_stage(term, TakeoverStage::Failed)?;
    let here = cias_notify::local_node(&system.root);
    manager.notify(
        cias_notify::send_event_rate_limited,
        Event::takeover_failed(&manager.node.site, &here, &reason, &takeover.timeline),
    );
    result
}

/// Mails the pending timeline if its term `is_due`. None is pending if it was sent with the mail
/// about guests.
fn send_pending_timeline(manager: &Arc<FailoverManager>, is_due: impl Fn(Term) -> bool) {
    let pending = lock(&manager.pending_timeline).take_if(|timeline| is_due(timeline.term));
    if let Some(timeline) = pending {
        let here = cias_notify::local_node(&manager.node.root);
        manager.notify_of_failover(Event::master_moved(
            &manager.node.site,
            &here,
            timeline.term,
            &timeline.lines,
        ));
    }
}

/// The election daemon's current view. Fails if the takeover in `term` is no longer wanted.
fn view_if_elected(root: &Sysroot, term: Term) -> Result<ElectorView> {
    match ElectorView::read_fresh(root) {
        Some(view) if view.leading_term() == Some(term) && !services_were_stopped(root) => Ok(view),
        _ => bail!("this node has lost its majority or the VIP"),
    }
}

impl MasterTakeover<'_> {
    fn run_steps(&mut self, view: &ElectorView) -> Result<()> {
        let manager = self.manager;
        let system = self.system;
        manager.report_takeover_stage(self.term, TakeoverStage::Begun)?;
        manager.update_report(|report| report.takeover_obstacle = None)?;
        self.record_election(view);

        let Some(dialect) = manager.dialect else {
            self.announce_ready()?;
            self.add_to_timeline("this node is the Master");
            return Ok(());
        };

        stop_metadata_server(system, dialect)?;
        // An interrupted takeover may have left its mount behind.
        self.unmount()?;

        let sources = metadata_sources::ask_majority(manager, view)?;
        let summary = self.load_freshest(view, &sources)?;

        let must_skip_inodes =
            skip_inodes::is_needed(view, &summary) && !is_left_out(Precaution::SkipInodes);
        let skip_directory = system.root.path(TAKEOVER_MOUNT_POINT).join(".cias-skipped");
        let admitted =
            self.admit_daemons_and_clients(&sources, must_skip_inodes.then_some(&skip_directory));

        // Clients need not wait for this cleanup, and the next takeover removes whatever it leaves.
        let removed = if self.is_mounted()? {
            files::remove_dir_all(&skip_directory)
        } else {
            Ok(())
        };
        let unmounted = self.unmount();
        if let Err(error) = removed.and(unmounted) {
            log::debug!("takeover: its mount is not cleaned up: {error:#}");
        }
        admitted
    }

    /// Starts the timeline with the reasons for this takeover.
    fn record_election(&mut self, view: &ElectorView) {
        for peer in view.peers.values() {
            if peer.status.phase == ElectorPhase::Master {
                self.add_to_timeline_at(
                    peer.last_heard,
                    &format!("{} was last heard as the Master", peer.status.name),
                );
            }
        }

        let voters: Vec<&str> = view
            .reachable()
            .filter(|(id, status)| view.is_voter(*id) && status.ballot == view.status.ballot)
            .map(|(_, status)| status.name.as_str())
            .collect();
        self.add_to_timeline(&format!("votes of {}", voters.join(", ")));

        for (_, status) in view.reachable() {
            if !status.is_leaving
                && let Some(defect) = status.defect
            {
                self.add_to_timeline(&format!("{}: {defect}", status.name));
            }
        }
    }

    /// After a successful takeover, schedules the mail and starts the web interface.
    fn finish(self) {
        let manager = self.manager;
        let term = self.term;
        let waits_for_guests = self
            .ensure_still_elected()
            .is_ok_and(|view| guest_takeover::will_report_guests(manager, &view));

        // The timeline of an earlier term must not be overwritten unsent.
        send_pending_timeline(manager, |_| true);
        *lock(&manager.pending_timeline) = Some(PendingTimeline {
            term,
            lines: self.timeline,
        });
        manager.spawn(move |manager| {
            if waits_for_guests {
                std::thread::sleep(MAIL_DELAY_FOR_GUESTS);
            }
            send_pending_timeline(manager, |pending_term| pending_term == term);
        });

        let Some(dialect) = manager.dialect else {
            return;
        };
        manager.spawn(move |manager| {
            let is_listening = || protocol::is_port_open(web::PROBE_ADDRESS, web::WEB_VIEW_PORT);
            // An error is logged, and nothing depends on the web interface.
            let _ = manager.with_log(|system| web::start(system, dialect, is_listening));
        });
    }

    /// Admits the daemons and then the clients. If there is a `skip_directory`, inode numbers are
    /// skipped in it before the clients come.
    fn admit_daemons_and_clients(
        &mut self,
        sources: &[MetadataSource],
        skip_directory: Option<&Path>,
    ) -> Result<()> {
        let Some(directory) = skip_directory else {
            self.admit_daemons(sources)?;
            return self.admit_clients(sources);
        };

        let (manager, term) = (self.manager, self.term);
        let dialect = manager.dialect()?;
        let skip = |system: &System| skip_inodes::run(system, dialect, term, directory);
        if self.is_mounted()? {
            // Meanwhile the other nodes fetch the metadata, and their chunkservers, which try only
            // once a second, connect.
            std::thread::scope(|scope| {
                let skipping = scope.spawn(|| manager.with_log(skip));
                self.admit_daemons(sources)?;
                skipping.join().unwrap_or_else(|panic| resume_unwind(panic))
            })?;
        } else {
            // 1.6.27 accepts no mount before its chunkservers are connected.
            self.admit_daemons(sources)?;
            self.mount()?;
            skip(self.system)?;
        }
        self.add_to_timeline(&format!("{SKIPPED_INODES} numbers of files skipped"));
        self.admit_clients(sources)
    }

    /// Asks the election daemon to admit chunkservers and metaloggers.
    fn admit_daemons(&mut self, sources: &[MetadataSource]) -> Result<()> {
        // This must precede the admission of the metaloggers, each of which would append the new
        // history to its old one.
        self.wait_for_followers(sources)?;
        quarantine::refuse_absent_nodes(
            &self.system.root,
            &self.ensure_still_elected()?,
            &BTreeSet::new(),
        )?;
        self.manager
            .report_takeover_stage(self.term, TakeoverStage::Started)
    }

    /// Waits until the `sources` have fetched the new history, as far as they are able to.
    fn wait_for_followers(&mut self, sources: &[MetadataSource]) -> Result<()> {
        let term = self.term;
        self.wait_for_all_nodes("the new metadata", |view| {
            let mut behind = Vec::new();
            for (id, status) in view.reachable() {
                let is_source = sources.iter().any(|source| source.id == id);
                let can_fetch =
                    !status.is_leaving && !status.defect.is_some_and(NodeDefect::is_disk_defect);
                if is_source && can_fetch && status.history < term {
                    behind.push(status.name.clone());
                }
            }
            behind
        })
    }

    /// Asks the election daemon to admit clients, and waits until it has.
    fn admit_clients(&mut self, sources: &[MetadataSource]) -> Result<()> {
        let dialect = self.manager.dialect()?;
        if !is_left_out(Precaution::Gate) {
            self.wait_for_chunkservers(sources)?;
        }
        if dialect.ignores_registered_size {
            // Without this, clients would get their new chunks only a minute later.
            self.wait_until(SIZE_REPORT_TIMEOUT, |_| {
                MetadataClient::on_loopback(dialect)
                    .repeat_size_report()
                    .unwrap_or(false)
            })?;
        }

        self.announce_ready()?;
        self.add_to_timeline("clients write again");
        Ok(())
    }

    /// Tells the election daemon that this node can serve, and waits until it does.
    fn announce_ready(&self) -> Result<()> {
        let term = self.term;
        self.manager.update_report(|report| {
            report.takeover_stage = Some((term, TakeoverStage::Ready));
            report.position = MetadataPosition {
                history: term,
                version: 0,
            };
        })?;
        let are_clients_admitted =
            self.wait_until(PEER_TIMEOUT, |view| view.serving_term == Some(term))?;
        ensure!(
            are_clients_admitted,
            "too few nodes have the new metadata, so a later takeover could miss it"
        );
        Ok(())
    }

    /// The election daemon's current view. Fails if this takeover is no longer wanted.
    fn ensure_still_elected(&self) -> Result<ElectorView> {
        view_if_elected(&self.system.root, self.term)
    }

    /// Returns whether `condition` came true within `timeout`. Fails as soon as this takeover is no
    /// longer wanted.
    fn wait_until(
        &self,
        timeout: Duration,
        mut condition: impl FnMut(&ElectorView) -> bool,
    ) -> Result<bool> {
        Wait::fast(self.system.runner, timeout)
            .until(|| Ok(condition(&self.ensure_still_elected()?)))
    }

    /// Waits until no node is `lacking` the thing called `what`, and goes on without those that
    /// take too long.
    fn wait_for_all_nodes(
        &mut self,
        what: &str,
        lacking: impl Fn(&ElectorView) -> Vec<String>,
    ) -> Result<()> {
        if self.wait_until(PEER_TIMEOUT, |view| lacking(view).is_empty())? {
            self.add_to_timeline(&format!("all living nodes have {what}"));
        } else {
            let late_nodes = lacking(&self.ensure_still_elected()?).join(", ");
            self.add_to_timeline(&format!("WARNING: without {what}: {late_nodes}"));
        }
        Ok(())
    }

    fn is_mounted(&self) -> Result<bool> {
        let mounts = self.system.root.read_text("/proc/mounts")?;
        Ok(mounts.contains(TAKEOVER_MOUNT_POINT))
    }

    /// Mounts the file system at [`TAKEOVER_MOUNT_POINT`] through the loopback interface, which the
    /// firewall leaves open.
    fn mount(&self) -> Result<()> {
        let mount_point = self.system.root.path(TAKEOVER_MOUNT_POINT);
        files::create_dir(&mount_point, 0o700)?;
        let options = format!(
            "mfsmaster=127.0.0.1,mfsbind={},mfsioretries=3,mfswritecachesize={WRITE_CACHE_MIB}",
            self.manager.node.identity.address
        );
        let command =
            Command::new("mfsmount").args([&mount_point.display().to_string(), "-o", &options]);

        let mut last_error = None;
        self.wait_until(MOUNT_TIMEOUT, |_| {
            last_error = self.system.runner.run(&command).err();
            let obstacle = last_error.as_ref().map(|error| format!("{error:#}"));
            // This is only for `cias status`, and must not end the takeover.
            let _ = self
                .manager
                .update_report(|report| report.takeover_obstacle = obstacle);
            last_error.is_none()
        })?;
        last_error.map_or(Ok(()), Err)
    }

    fn unmount(&self) -> Result<()> {
        if !self.is_mounted()? {
            return Ok(());
        }

        let mount_point = self.system.root.path(TAKEOVER_MOUNT_POINT);
        let command = Command::new("umount")
            .args(["--no-canonicalize", "-l"])
            .arg(mount_point.display().to_string());
        self.system.runner.output(&command)?;
        Ok(())
    }

    /// The server learns from its chunkservers which chunk ids are in use. A client that came first
    /// could be given one of them again.
    fn wait_for_chunkservers(&mut self, sources: &[MetadataSource]) -> Result<()> {
        let dialect = self.manager.dialect()?;
        let server_address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, protocol::MASTER_CLIENT_PORT);

        self.wait_for_all_nodes("a connected chunkserver", |view| {
            // A server that does not answer yet has no chunkservers.
            let chunkservers =
                protocol::list_chunkservers(dialect, server_address).unwrap_or_default();

            let mut missing = Vec::new();
            for (id, status) in view.reachable() {
                // A node that can send but not receive is heard, although its chunkserver cannot
                // connect.
                let hears_us = status.ballot == view.status.ballot
                    || sources.iter().any(|source| source.id == id);
                let is_connected = chunkservers
                    .iter()
                    .any(|server| server.is_connected && Some(server.address) == status.address);
                if hears_us && status.has_chunks && !status.is_leaving && !is_connected {
                    missing.push(status.name.clone());
                }
            }
            missing
        })
    }

    /// Adds a line to the timeline and to the log.
    fn add_to_timeline(&mut self, what: &str) {
        self.add_to_timeline_at(clock::monotonic(), what);
    }

    fn add_to_timeline_at(&mut self, at: Duration, what: &str) {
        let time = SystemTime::now() - clock::since(at);
        self.event.add_step(&self.system.root, time, what);

        let line = format!("{} {what}", humantime::format_rfc3339_millis(time));
        log::debug!("takeover: {line}");
        self.timeline.push(line);
    }
}

#[cfg(test)]
mod tests {
    use cias_cluster::testing::voting::single_voter_view;
    use cias_cluster::voting::node::VotingNode;
    use cias_cluster::voting::view::{FailoverReport, publish};
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;
    use cias_state::role::ELECTOR_VIEW_FILE;
    use cias_storage::moosefs::dialect::V3_0;
    use cias_storage::moosefs::history::{self, HistoryLabel, MetadataSummary};

    use super::*;

    #[test]
    fn a_node_that_has_lost_its_majority_begins_no_restore() {
        for (phase, begins) in [
            (ElectorPhase::TakingOver, true),
            (ElectorPhase::Voter, false),
        ] {
            let tree = Tree::from_text("/var/lib/mfs/\n/run/cias/\n");
            let runner = Fake::default();
            let elected = single_voter_view(ElectorPhase::TakingOver);
            let system = System::new(tree.root(), &runner);
            let manager = FailoverManager::new(
                VotingNode::example(tree.root()),
                Some(&V3_0),
                FailoverReport::default(),
            );
            let label = HistoryLabel {
                term: 1,
                ..HistoryLabel::default()
            };
            let summary = MetadataSummary {
                label,
                version: 9,
                ..MetadataSummary::default()
            };
            let sources = [MetadataSource {
                id: elected.me,
                status: &elected.status,
                summary,
            }];
            publish(&system.root, ELECTOR_VIEW_FILE, &single_voter_view(phase)).unwrap();

            let mut takeover = MasterTakeover {
                manager: &manager,
                system: &system,
                term: 2,
                timeline: Vec::new(),
                event: TakeoverEvent::new("a", 2),
            };
            // This machine has no MooseFS, so a restore that begins fails, too.
            let error = takeover
                .restore_first_good(&[&sources[0]])
                .unwrap_err()
                .to_string();
            assert_eq!(system.root.exists(history::INCOMING_DIR), begins, "{error}");
            assert_eq!(error.contains("lost its majority"), !begins, "{error}");
        }
    }

    #[test]
    fn the_mount_asks_for_little_memory_and_reports_why_it_fails() {
        let tree = Tree::from_text("/run/cias/\n");
        let root = tree.root();
        let view = single_voter_view(ElectorPhase::TakingOver);
        let runner = Fake::default().fails("mfsmount", 1, "out of memory");
        let manager = FailoverManager::new(
            VotingNode::example(tree.root()),
            Some(&V3_0),
            FailoverReport::default(),
        );
        let takeover = MasterTakeover {
            manager: &manager,
            system: &runner.on(tree.root()),
            term: 2,
            timeline: Vec::new(),
            event: TakeoverEvent::new("a", 2),
        };

        publish(&root, ELECTOR_VIEW_FILE, &view).unwrap();
        takeover.mount().unwrap_err();
        assert!(runner.lines()[0].contains("mfswritecachesize=16"));

        let obstacle = FailoverReport::read_last(&root).takeover_obstacle.unwrap();
        assert!(obstacle.contains("out of memory"), "{obstacle}");
    }
}

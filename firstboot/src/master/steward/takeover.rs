//! The takeover by a node that has won an election: it restores the freshest metadata, and starts
//! the metadata server while the firewall still keeps everybody out. Then it admits the daemons,
//! and last the clients.
//!
//! An interrupted takeover is not continued. The next one has a new term, and finds the metadata
//! either unchanged or wholly replaced.

mod load;

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Result, bail, ensure};

use super::{PendingTimeline, Steward, end_server, locked, quarantine, rehome, sources};
use crate::host::failpoint::{Precaution, is_left_out};
use crate::host::runner::Command;
use crate::host::system::System;
use crate::host::wait::Wait;
use crate::host::{clock, files};
use crate::master::fitness::Defect;
use crate::master::guard::message::Reign;
use crate::master::guard::state::Phase;
use crate::master::guard::view::{Stage, View};
use crate::notify::{self, Event};
use crate::services::moosefs::chunks::Server;
use crate::services::moosefs::history::Mark;
use crate::services::moosefs::{ask, shutdown, web};

/// How long the other nodes may take to fetch the new metadata, and their chunkservers to connect.
const OTHERS: Duration = Duration::from_secs(30);

/// How long after connecting a chunkserver may take to report its size.
const SIZES: Duration = Duration::from_secs(2);

/// How long the new server may refuse mounts: 1.6.27 does for two minutes while chunks are missing.
const MOUNT: Duration = Duration::from_secs(150);

/// How long the takeover's mail waits for guests. Those that take longer get a mail of their own.
const GUESTS: Duration = Duration::from_mins(3);

/// Where the file system is mounted while clients are still kept out.
const POINT: &str = "/run/cias/takeover";

/// How many inode numbers are skipped.
const SKIPPED: usize = 1000;

/// After how many skipped inode numbers the takeover checks again that it is still wanted.
const SKIPS_BETWEEN_CHECKS: usize = 100;

struct Takeover<'a> {
    steward: &'a Arc<Steward>,
    system: &'a System<'a>,
    reign: Reign,
    /// What happened and when, for the administrator.
    timeline: Vec<String>,
}

/// Takes over in `term`, and reports the result to the administrator.
pub(super) fn run(manager: &Arc<Steward>, system: &System, view: &View, term: Reign) -> Result<()> {
    let mut takeover = Takeover {
        steward: manager,
        system,
        reign: term,
        timeline: Vec::new(),
    };
    let result = takeover.steps(view);
    let failure = result.as_ref().err().map(|error| format!("{error:#}"));
    manager.tell(|report| report.failure.clone_from(&failure))?;

    let Some(reason) = failure else {
        takeover.finish();
        return Ok(());
    };

    if takeover.view().is_err() {
        // The takeover is no longer wanted, so its failure is nothing to report.
        log::debug!("takeover: given up: {reason}");
        return manager.reach(term, Stage::Lost);
    }

    manager.reach(term, Stage::Failed)?;
    let here = notify::here(&system.root);
    manager.notify(
        notify::tell_once,
        Event::takeover_failed(&manager.node.site, &here, &reason, &takeover.timeline),
    );
    result
}

/// Mails the pending timeline if its term `is_due`. None is pending if it was sent with the mail
/// about guests.
fn tell_timeline(manager: &Arc<Steward>, is_due: impl Fn(Reign) -> bool) {
    let pending = locked(&manager.untold).take_if(|timeline| is_due(timeline.term));
    if let Some(timeline) = pending {
        let here = notify::here(&manager.node.root);
        manager.notify(
            notify::tell,
            Event::master_moved(&manager.node.site, &here, timeline.term, &timeline.lines),
        );
    }
}

impl Takeover<'_> {
    fn steps(&mut self, view: &View) -> Result<()> {
        let manager = self.steward;
        let system = self.system;
        manager.reach(self.reign, Stage::Begun)?;
        self.note_election(view);

        end_server(system, manager.dialect)?;
        // An interrupted takeover may have left its mount behind.
        self.unmount()?;

        let sources = sources::survey(manager, view)?;
        let summary = self.load_freshest(view, &sources)?;

        let must_skip_inodes = !summary.is_complete && !is_left_out(Precaution::SkipInodes);
        let skip_directory = system.root.path(POINT).join(".cias-skipped");
        let admitted = self.let_all_in(&sources, must_skip_inodes.then_some(&skip_directory));

        // Clients need not wait for this cleanup, and the next takeover removes whatever it leaves.
        let removed = if self.is_mounted()? {
            files::remove_folder(&skip_directory)
        } else {
            Ok(())
        };
        let unmounted = self.unmount();
        if let Err(error) = removed.and(unmounted) {
            log::warn!("{error:#}");
        }
        admitted
    }

    /// Starts the timeline with the reasons for this takeover.
    fn note_election(&mut self, view: &View) {
        for peer in view.peers.values() {
            if peer.card.phase == Phase::Master {
                self.note_at(
                    peer.heard,
                    &format!("{} was last heard as the Master", peer.card.name),
                );
            }
        }

        let voters: Vec<&str> = view
            .living()
            .filter(|(id, status)| view.is_voter(*id) && status.ballot == view.card.ballot)
            .map(|(_, status)| status.name.as_str())
            .collect();
        self.note(&format!("votes of {}", voters.join(", ")));

        for (_, status) in view.living() {
            if !status.is_leaving
                && let Some(defect) = status.defect
            {
                self.note(&format!("{}: {defect}", status.name));
            }
        }
    }

    /// After a successful takeover, schedules the mail and starts the web interface.
    fn finish(self) {
        let manager = self.steward;
        let term = self.reign;
        let waits_for_guests = self
            .view()
            .is_ok_and(|view| rehome::is_expected(manager, &view));

        // The timeline of an earlier term must not be overwritten unsent.
        tell_timeline(manager, |_| true);
        *locked(&manager.untold) = Some(PendingTimeline {
            term,
            lines: self.timeline,
        });
        manager.beside(move |manager| {
            if waits_for_guests {
                std::thread::sleep(GUESTS);
            }
            tell_timeline(manager, |pending_term| pending_term == term);
        });

        manager.beside(|manager| {
            let is_listening = || ask::answers(web::HOST, web::PORT);
            // An error is logged, and nothing depends on the web interface.
            let _ = manager.logged(|system| web::start(system, manager.dialect, is_listening));
        });
    }

    /// Admits the daemons and then the clients. If there is a `skip_directory`, inode numbers are
    /// skipped in it first.
    fn let_all_in(
        &mut self,
        sources: &[sources::Source],
        skip_directory: Option<&Path>,
    ) -> Result<()> {
        // If the file system is mounted already, inodes are skipped while the other nodes fetch the
        // metadata. 1.6.27 accepts no mount before its chunkservers are connected, so there it has
        // to be done afterwards.
        let was_mounted = self.is_mounted()?;
        if was_mounted && let Some(directory) = skip_directory {
            self.skip_numbers(directory)?;
        }

        // This must precede the admission of the metaloggers, each of which would append the new
        // history to its old one.
        self.wait_for_followers(sources)?;
        quarantine::refuse_absent_nodes(&self.system.root, &self.view()?, &BTreeSet::new())?;
        self.steward.reach(self.reign, Stage::Started)?;

        if !was_mounted && let Some(directory) = skip_directory {
            self.mount()?;
            self.skip_numbers(directory)?;
        }
        self.open(sources)
    }

    /// Waits until the `sources` have fetched the new history, as far as they are able to.
    fn wait_for_followers(&mut self, sources: &[sources::Source]) -> Result<()> {
        let term = self.reign;
        self.await_all("the new metadata", |view| {
            let mut behind = Vec::new();
            for (id, status) in view.living() {
                let is_source = sources.iter().any(|source| source.id == id);
                let can_fetch =
                    !status.is_leaving && !status.defect.is_some_and(Defect::is_of_disk);
                if is_source && can_fetch && status.history < term {
                    behind.push(status.name.clone());
                }
            }
            behind
        })
    }

    /// Asks the election daemon to admit clients, and waits until it has.
    fn open(&mut self, sources: &[sources::Source]) -> Result<()> {
        let manager = self.steward;
        let term = self.reign;
        if !is_left_out(Precaution::Gate) {
            self.await_chunkservers(sources)?;
        }
        if manager.dialect.overlooks_sizes() {
            // Without this, clients would get their new chunks only a minute later.
            self.wait(SIZES, |_| {
                Server::here(manager.dialect).repeat_size().unwrap_or(false)
            })?;
        }

        manager.tell(|report| {
            report.stage = Some((term, Stage::Ready));
            report.mark = Mark {
                history: term,
                version: 0,
            };
        })?;
        let are_clients_admitted = self.wait(OTHERS, |view| view.serves == Some(term))?;
        ensure!(
            are_clients_admitted,
            "found too few nodes with the new metadata, wanted it in every majority"
        );

        self.note("clients write again");
        Ok(())
    }

    /// The election daemon's current view. Fails if this takeover is no longer wanted.
    fn view(&self) -> Result<View> {
        let root = &self.system.root;
        match View::read(root) {
            Some(view)
                if view.serves.or(view.takes()) == Some(self.reign)
                    && !shutdown::were_ended(root) =>
            {
                Ok(view)
            }
            _ => bail!("this node has lost its majority or the VIP"),
        }
    }

    /// Returns whether `condition` came true within `timeout`. Fails as soon as this takeover is no
    /// longer wanted.
    fn wait(&self, timeout: Duration, mut condition: impl FnMut(&View) -> bool) -> Result<bool> {
        Wait::fast(self.system.runner, timeout).until(|| Ok(condition(&self.view()?)))
    }

    /// Waits until no node is `lacking` the thing called `what`, and goes on without those that
    /// take too long.
    fn await_all(&mut self, what: &str, lacking: impl Fn(&View) -> Vec<String>) -> Result<()> {
        if self.wait(OTHERS, |view| lacking(view).is_empty())? {
            self.note(&format!("all living nodes have {what}"));
        } else {
            let late_nodes = lacking(&self.view()?).join(", ");
            self.note(&format!("WARNING: without {what}: {late_nodes}"));
        }
        Ok(())
    }

    fn is_mounted(&self) -> Result<bool> {
        Ok(self.system.root.text("/proc/mounts")?.contains(POINT))
    }

    /// Mounts the file system at [`POINT`] through the loopback interface, which the firewall
    /// leaves open.
    fn mount(&self) -> Result<()> {
        let mount_point = self.system.root.path(POINT);
        files::make_folder(&mount_point, 0o700)?;
        let options = format!(
            "mfsmaster=127.0.0.1,mfsbind={},mfsioretries=3",
            self.steward.node.place.address
        );
        let command =
            Command::new("mfsmount").args([&mount_point.display().to_string(), "-o", &options]);

        let mut last_error = None;
        self.wait(MOUNT, |_| {
            last_error = self.system.runner.run(&command).err();
            last_error.is_none()
        })?;
        last_error.map_or(Ok(()), Err)
    }

    fn unmount(&self) -> Result<()> {
        if !self.is_mounted()? {
            return Ok(());
        }

        let mount_point = self.system.root.path(POINT).display().to_string();
        let command = Command::new("umount").args(["--no-canonicalize", "-l", &mount_point]);
        self.system.runner.output(&command)?;
        Ok(())
    }

    /// The dead Master may have given out inode numbers that the restored metadata does not know,
    /// and that clients still write to. The files that are created in `directory` now use those
    /// numbers up. Once they are deleted, `MooseFS` does not reuse the numbers for a day.
    fn skip_numbers(&mut self, directory: &Path) -> Result<()> {
        files::make_folder(directory, 0o700)?;
        for number in 0..SKIPPED {
            if number % SKIPS_BETWEEN_CHECKS == 0 {
                self.view()?;
            }

            let link = directory.join(format!("{}-{number}", self.reign));
            let created = files::symlink(&link, ".");
            // The mount repeats a request whose answer is late, and then reports that the link
            // exists.
            if created.is_err() && !link.is_symlink() {
                return created;
            }
        }

        self.note(&format!("{SKIPPED} numbers of files skipped"));
        Ok(())
    }

    /// The server learns from its chunkservers which chunk ids are in use. A client that came first
    /// could be given one of them again.
    fn await_chunkservers(&mut self, sources: &[sources::Source]) -> Result<()> {
        let dialect = self.steward.dialect;
        let server_address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, ask::PORT);

        self.await_all("a connected chunkserver", |view| {
            // A server that does not answer yet has no chunkservers.
            let chunkservers = ask::chunkservers(dialect, server_address).unwrap_or_default();

            let mut missing = Vec::new();
            for (id, status) in view.living() {
                // A node that can send but not receive is heard, although its chunkserver cannot
                // connect.
                let hears_us = status.ballot == view.card.ballot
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
    fn note(&mut self, what: &str) {
        self.note_at(clock::monotonic(), what);
    }

    fn note_at(&mut self, at: Duration, what: &str) {
        let time = humantime::format_rfc3339_millis(SystemTime::now() - clock::since(at));
        let line = format!("{time} {what}");
        log::debug!("takeover: {line}");
        self.timeline.push(line);
    }
}

#[cfg(test)]
mod tests {
    use super::sources::Source;
    use super::*;
    use crate::master::guard::view::tests::alone;
    use crate::master::guard::view::{Report, publish};
    use crate::master::resident::Node;
    use crate::services::moosefs::dialect::V3_0;
    use crate::services::moosefs::history::{self, Label, Summary};
    use crate::state::role::VIEW;
    use crate::tree::Tree;
    use cias_platform::programs::Fake;

    #[test]
    fn a_node_that_has_lost_its_majority_begins_no_restore() {
        for (phase, begins) in [(Phase::Taker, true), (Phase::Voter, false)] {
            let tree = Tree::from_text("/var/lib/mfs/\n/run/cias/\n");
            let runner = Fake::default();
            let elected = alone(Phase::Taker);
            let system = System::new(tree.root(), &runner);
            let manager = Steward::new(Node::example(tree.root()), &V3_0, Report::default());
            let label = Label {
                reign: 1,
                ..Label::default()
            };
            let summary = Summary {
                label,
                version: 9,
                ..Summary::default()
            };
            let sources = [Source {
                id: elected.me,
                card: &elected.card,
                summary,
            }];
            publish(&system.root, VIEW, &alone(phase)).unwrap();

            let mut takeover = Takeover {
                steward: &manager,
                system: &system,
                reign: 2,
                timeline: Vec::new(),
            };
            // This machine has no MooseFS, so a restore that begins fails, too.
            let error = takeover
                .restore_first_good(&[&sources[0]])
                .unwrap_err()
                .to_string();
            assert_eq!(system.root.has(history::INCOMING), begins, "{error}");
            assert_eq!(error.contains("lost its majority"), !begins, "{error}");
        }
    }
}

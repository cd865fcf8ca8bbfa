//! This node has a majority: it restores the freshest metadata, and starts the metadata server behind the gate.
//!
//! A takeover that is cut short is not continued. The next one has a new reign, and finds the metadata either as
//! it was or wholly replaced.

mod load;

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};

use super::{Steward, end_server, locked, quarantine, rehome, sources};
use crate::host::failpoint::is_left_out;
use crate::host::runner::Command;
use crate::host::system::System;
use crate::host::wait::await_soon;
use crate::host::{clock, files};
use crate::master::fitness::Defect;
use crate::master::guard::message::Reign;
use crate::master::guard::state::Phase;
use crate::master::guard::view::{Stage, View};
use crate::notify::{self, Event};
use crate::services::moosefs::chunks::Server;
use crate::services::moosefs::history::Mark;
use crate::services::moosefs::{ask, shutdown, web};

/// How long the other nodes may take to fetch the new metadata, and their chunkservers to come in.
const OTHERS: Duration = Duration::from_secs(30);

/// How long after its connection a chunkserver may take to tell its size.
const SIZES: Duration = Duration::from_secs(2);

/// How long the new server may refuse mounts: 1.6.27 does for two minutes while chunks are missing.
const MOUNT: Duration = Duration::from_secs(150);

/// How long the mail waits for the guests. Those that take longer get one of their own.
const GUESTS: Duration = Duration::from_mins(3);

/// Where the steward mounts the file system behind the gate.
const POINT: &str = "/run/cias/takeover";

/// How many numbers of files are skipped.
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

/// Takes over in `reign`, and tells the administrator how that went.
pub(super) fn run(
    steward: &Arc<Steward>,
    system: &System,
    view: &View,
    reign: Reign,
) -> Result<()> {
    let mut takeover = Takeover {
        steward,
        system,
        reign,
        timeline: Vec::new(),
    };
    let result = takeover.steps(view);
    let site = &steward.node.site;
    let here = notify::here(&system.root);
    let failure = result.as_ref().err().map(|error| format!("{error:#}"));
    steward.tell(|report| report.failure.clone_from(&failure))?;
    match failure {
        None => {
            let waits = takeover
                .view()
                .is_ok_and(|view| rehome::is_expected(steward, &view));
            tell_timeline(steward, |_| true);
            *locked(&steward.untold) = Some((reign, takeover.timeline));
            steward.beside(move |steward| {
                std::thread::sleep(if waits { GUESTS } else { Duration::ZERO });
                tell_timeline(steward, |of| of == reign);
            });
            steward.beside(|steward| {
                let listens = || ask::answers(web::HOST, web::PORT);
                drop(steward.logged(|system| web::start(system, steward.dialect, listens)));
            });
        }
        Some(reason) if takeover.view().is_ok() => {
            steward.reach(reign, Stage::Failed)?;
            steward.notify(
                notify::tell_once,
                Event::takeover_failed(site, &here, &reason, &takeover.timeline),
            );
            return result;
        }
        Some(reason) => {
            system.log.note(&format!("takeover: given up: {reason}"));
            steward.reach(reign, Stage::Lost)?;
        }
    }
    Ok(())
}

/// Tells of a takeover whose reign `is_meant`, unless that was done together with the guests.
fn tell_timeline(steward: &Arc<Steward>, is_meant: impl Fn(Reign) -> bool) {
    if let Some((reign, timeline)) = locked(&steward.untold).take_if(|(reign, _)| is_meant(*reign))
    {
        let here = notify::here(&steward.node.root);
        steward.notify(
            notify::tell,
            Event::master_moved(&steward.node.site, &here, reign, &timeline),
        );
    }
}

impl Takeover<'_> {
    fn steps(&mut self, view: &View) -> Result<()> {
        let steward = self.steward;
        let system = self.system;
        let reign = self.reign;
        steward.reach(reign, Stage::Begun)?;
        for peer in view
            .peers
            .values()
            .filter(|peer| peer.card.phase == Phase::Master)
        {
            self.note_at(
                peer.heard,
                &format!("{} was last heard as the Master", peer.card.name),
            );
        }
        let voters = view
            .living()
            .filter(|(id, card)| view.is_voter(*id) && card.ballot == view.card.ballot);
        self.note(&format!(
            "votes of {}",
            voters
                .map(|(_, card)| &*card.name)
                .collect::<Vec<_>>()
                .join(", ")
        ));
        for (_, card) in view.living().filter(|(_, card)| !card.is_leaving) {
            if let Some(defect) = card.defect {
                self.note(&format!("{}: {defect}", card.name));
            }
        }

        end_server(system, steward.dialect)?;
        // A takeover that was cut short may have left its mount.
        self.unmount()?;
        let sources = sources::survey(steward, system, view)?;
        let summary = self.load_freshest(view, &sources)?;

        let must_skip = !summary.is_complete && !is_left_out("skip");
        let skipped = system.root.path(POINT).join(".cias-skipped");
        let opened = self.let_all_in(&sources, must_skip.then_some(&skipped));
        // Clients need not wait for this, and what is left now goes with the next takeover.
        let removed = if self.is_mounted()? {
            files::remove_folder(&skipped)
        } else {
            Ok(())
        };
        if let Err(error) = removed.and(self.unmount()) {
            system.log.note(&format!("warning: {error:#}"));
        }
        opened
    }

    /// Lets the daemons and then the clients in. Numbers of files are skipped in the directory `skipped`, if any.
    fn let_all_in(
        &mut self,
        sources: &[sources::Source],
        mut skipped: Option<&Path>,
    ) -> Result<()> {
        let reign = self.reign;
        // The other nodes fetch the metadata meanwhile. 1.6.27 takes no mount before its chunkservers are in.
        if let (Some(directory), true) = (skipped, self.is_mounted()?) {
            self.skip_numbers(directory)?;
            skipped = None;
        }

        // Before the metaloggers get in, each of which would add the new history to the old one.
        self.await_all("the new metadata", |view| {
            let asked = view
                .living()
                .filter(|(id, _)| sources.iter().any(|source| source.id == *id));
            let able = asked.filter(|(_, card)| {
                !card.is_leaving && !card.defect.is_some_and(Defect::is_of_disk)
            });
            able.filter(|(_, card)| card.history < reign)
                .map(|(_, card)| card.name.clone())
                .collect()
        })?;
        quarantine::refuse_absent_nodes(&self.system.root, &self.view()?, &BTreeSet::new())?;
        self.steward.reach(reign, Stage::Started)?;

        if let Some(directory) = skipped {
            self.mount()?;
            self.skip_numbers(directory)?;
        }
        self.open(sources)
    }

    /// Has the guard let clients in.
    fn open(&mut self, sources: &[sources::Source]) -> Result<()> {
        let steward = self.steward;
        let reign = self.reign;
        if !is_left_out("gate") {
            self.await_chunkservers(sources)?;
        }
        if steward.dialect.overlooks_sizes() {
            // Without it clients get their new chunks a minute later.
            self.wait(SIZES, |_| {
                Server::here(steward.dialect).repeat_size().unwrap_or(false)
            })?;
        }
        steward.tell(|report| {
            (report.stage, report.mark) = (
                Some((reign, Stage::Ready)),
                Mark {
                    history: reign,
                    version: 0,
                },
            );
        })?;
        let is_open = self.wait(OTHERS, |view| view.serves == Some(reign))?;
        ensure!(
            is_open,
            "found too few nodes with the new metadata, wanted it in every majority"
        );
        self.note("clients write again");
        Ok(())
    }

    /// The guard's view; an error if this takeover is no longer wanted.
    fn view(&self) -> Result<View> {
        let root = &self.system.root;
        let view = View::read(root).filter(|view| view.serves.or(view.takes()) == Some(self.reign));
        view.filter(|_| !shutdown::were_ended(root))
            .context("this node has lost its majority or the role's address")
    }

    /// Returns whether the condition came to hold within `limit`.
    fn wait(&self, limit: Duration, mut holds: impl FnMut(&View) -> bool) -> Result<bool> {
        // A look may take seconds itself.
        let end = clock::monotonic() + limit;
        let mut judge =
            |view: View| Some(holds(&view)).filter(|holds| *holds || clock::monotonic() > end);
        await_soon(self.system.runner, limit, || {
            self.view().map(&mut judge).transpose()
        })?
        .unwrap_or(Ok(false))
    }

    /// Waits until no node is `lacking` something, and goes on without those that take too long.
    fn await_all(&mut self, what: &str, lacking: impl Fn(&View) -> Vec<String>) -> Result<()> {
        if self.wait(OTHERS, |view| lacking(view).is_empty())? {
            self.note(&format!("all living nodes have {what}"));
        } else {
            self.note(&format!(
                "WARNING: without {what}: {}",
                lacking(&self.view()?).join(", ")
            ));
        }
        Ok(())
    }

    fn is_mounted(&self) -> Result<bool> {
        Ok(self.system.root.text("/proc/mounts")?.contains(POINT))
    }

    /// Mounts the file system at [`POINT`], behind the gate.
    fn mount(&self) -> Result<()> {
        let point = self.system.root.path(POINT);
        files::make_folder(&point, 0o700)?;
        let options = format!(
            "mfsmaster=127.0.0.1,mfsbind={},mfsioretries=3",
            self.steward.node.place.address
        );
        let call = Command::new("mfsmount").args([&point.display().to_string(), "-o", &options]);
        let mut mounted = Ok(());
        self.wait(MOUNT, |_| {
            mounted = self.system.runner.run(&call).map(drop);
            mounted.is_ok()
        })?;
        mounted
    }

    fn unmount(&self) -> Result<()> {
        if !self.is_mounted()? {
            return Ok(());
        }
        let point = self.system.root.path(POINT).display().to_string();
        self.system
            .runner
            .output(&Command::new("umount").args(["--no-canonicalize", "-l", &point]))
            .map(drop)
    }

    /// The dead Master may have given numbers to files that the metadata does not know and clients still write
    /// to. Files that are made in `folder` now take those numbers, which rest for a day once they are deleted.
    fn skip_numbers(&mut self, folder: &Path) -> Result<()> {
        files::make_folder(folder, 0o700)?;
        for number in 0..SKIPPED {
            if number % SKIPS_BETWEEN_CHECKS == 0 {
                self.view()?;
            }
            let link = folder.join(format!("{}-{number}", self.reign));
            // The mount repeats a request whose answer is late, and then reports that the link exists.
            files::symlink(&link, ".").or_else(|error| {
                if link.is_symlink() {
                    Ok(())
                } else {
                    Err(error)
                }
            })?;
        }
        self.note(&format!("{SKIPPED} numbers of files skipped"));
        Ok(())
    }

    /// The server learns from its chunkservers which numbers of chunks are taken. A client that came first could
    /// get one of them again.
    fn await_chunkservers(&mut self, sources: &[sources::Source]) -> Result<()> {
        let dialect = self.steward.dialect;
        self.await_all("a connected chunkserver", |view| {
            let known =
                ask::chunkservers(dialect, SocketAddrV4::new(Ipv4Addr::LOCALHOST, ask::PORT))
                    .unwrap_or_default();
            let is_in = |address| {
                known
                    .iter()
                    .any(|server| server.is_connected && Some(server.address) == address)
            };
            // The chunkserver of a node that sends but does not receive cannot come.
            let reachable = view.living().filter(|(id, card)| {
                card.ballot == view.card.ballot || sources.iter().any(|source| source.id == *id)
            });
            let out = reachable
                .filter(|(_, card)| card.has_chunks && !card.is_leaving && !is_in(card.address));
            out.map(|(_, card)| card.name.clone()).collect()
        })
    }

    fn note(&mut self, what: &str) {
        self.note_at(clock::monotonic(), what);
    }

    fn note_at(&mut self, at: Duration, what: &str) {
        let line = format!(
            "{} {what}",
            humantime::format_rfc3339_millis(SystemTime::now() - clock::since(at))
        );
        self.system.log.note(&format!("takeover: {line}"));
        self.timeline.push(line);
    }
}

#[cfg(test)]
mod tests {
    use super::sources::Source;
    use super::*;
    use crate::host::log::Log;
    use crate::host::runner::fake::Fake;
    use crate::master::guard::view::tests::alone;
    use crate::master::guard::view::{Report, publish};
    use crate::master::resident::Node;
    use crate::services::moosefs::dialect::V3_0;
    use crate::services::moosefs::history::{self, Label, Summary};
    use crate::state::role::VIEW;
    use crate::tree::Tree;

    #[test]
    fn a_node_that_has_lost_its_majority_begins_no_restore() {
        for (phase, begins) in [(Phase::Taker, true), (Phase::Voter, false)] {
            let tree = Tree::from_text("/var/lib/mfs/\n/run/cias/\n");
            let runner = Fake::default();
            let log = Log::silent();
            let elected = alone(Phase::Taker);
            let system = System {
                root: tree.root(),
                runner: &runner,
                log: &log,
            };
            let steward = Steward::new(Node::example(tree.root()), &V3_0, Report::default());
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
                steward: &steward,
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

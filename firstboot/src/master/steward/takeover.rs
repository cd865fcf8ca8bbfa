//! This node has a majority: it restores the freshest metadata, and starts the metadata server behind the gate.
//!
//! A takeover that is cut short is not continued. The next one has a new reign, and finds the metadata either as
//! it was or wholly replaced.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, anyhow, ensure};

use super::sources::{self, Fetched, Source};
use super::{Steward, end_server, follow, locked, rehome};
use crate::host::failpoint::is_left_out;
use crate::host::runner::Command;
use crate::host::system::System;
use crate::host::wait::await_soon;
use crate::host::{clock, files};
use crate::master::guard::message::Reign;
use crate::master::guard::state::Phase;
use crate::master::guard::view::{Stage, View};
use crate::notify::{self, Event};
use crate::services::moosefs::chunks::Server;
use crate::services::moosefs::daemon::{Daemon, master_turn};
use crate::services::moosefs::history::{self, Mark, SESSIONS, Summary};
use crate::services::moosefs::metadata::{ENDED, FETCHED, RUNNING};
use crate::services::moosefs::{ask, changes, restore, shutdown, steps, web};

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

struct Takeover<'a> {
    steward: &'a Arc<Steward>,
    system: &'a System<'a>,
    reign: Reign,
    /// What happened and when, for the administrator.
    timeline: Vec<String>,
}

/// Takes over in `reign`, and tells the administrator how that went.
pub(super) fn run(steward: &Arc<Steward>, system: &System, view: &View, reign: Reign) -> Result<()> {
    let mut takeover = Takeover { steward, system, reign, timeline: Vec::new() };
    let result = takeover.steps(view);
    let (site, here) = (&steward.node.site, notify::here(&system.root));
    let failure = result.as_ref().err().map(|error| format!("{error:#}"));
    steward.tell(|report| report.failure.clone_from(&failure))?;
    match failure {
        None => {
            let waits = takeover.view().is_ok_and(|view| rehome::is_expected(steward, &view));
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
            steward
                .notify(notify::tell_once, Event::takeover_failed(site, &here, &reason, &takeover.timeline));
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
    if let Some((reign, timeline)) = locked(&steward.untold).take_if(|(reign, _)| is_meant(*reign)) {
        let here = notify::here(&steward.node.root);
        steward.notify(notify::tell, Event::master_moved(&steward.node.site, &here, reign, &timeline));
    }
}

impl Takeover<'_> {
    fn steps(&mut self, view: &View) -> Result<()> {
        let (steward, system, reign) = (self.steward, self.system, self.reign);
        steward.reach(reign, Stage::Begun)?;
        for peer in view.peers.values().filter(|peer| peer.card.phase == Phase::Master) {
            self.note_at(peer.heard, &format!("{} was last heard as the Master", peer.card.name));
        }
        let voters = view.living().filter(|(id, card)| view.is_voter(*id) && card.ballot == view.card.ballot);
        self.note(&format!(
            "votes of {}",
            voters.map(|(_, card)| &*card.name).collect::<Vec<_>>().join(", ")
        ));

        end_server(system, steward.dialect)?;
        let sources = sources::survey(steward, system, view)?;
        let summary = self.restore_freshest(view, &sources)?;
        let label = summary.label.followed_by(reign, summary.version);
        self.view()?;
        follow::list_lost(steward, &label)?;
        steward.replace_files(system, |root| history::replace(root, &label))?;
        self.start_server()?;

        // Before the metaloggers get in, each of which would add the new history to the old one.
        self.await_all("the new metadata", |view| {
            let asked = view.living().filter(|(id, _)| sources.iter().any(|source| source.id == *id));
            let behind = asked.filter(|(_, card)| card.history < reign && !card.is_leaving);
            behind.map(|(_, card)| card.name.clone()).collect()
        })?;
        steward.reach(reign, Stage::Started)?;
        if summary.is_complete || is_left_out("skip") {
            return self.open();
        }
        self.mount()?;
        let folder = system.root.path(POINT).join(".cias-skipped");
        let opened = self.skip_numbers(&folder).and_then(|()| self.open());
        // Clients need not wait for this, and what is left now goes with the next takeover.
        if let Err(error) = files::remove_folder(&folder).and(self.unmount()) {
            system.log.note(&format!("warning: {error:#}"));
        }
        opened
    }

    /// Has the guard let clients in.
    fn open(&mut self) -> Result<()> {
        let (steward, reign) = (self.steward, self.reign);
        if !is_left_out("gate") {
            self.await_chunkservers()?;
        }
        if steward.dialect.overlooks_sizes() {
            // Without it clients get their new chunks a minute later.
            self.wait(SIZES, |_| Server::here(steward.dialect).repeat_size().unwrap_or(false))?;
        }
        steward.tell(|report| {
            (report.stage, report.mark) = (Some((reign, Stage::Ready)), Mark { history: reign, version: 0 });
        })?;
        let is_open = self.wait(OTHERS, |view| view.serves == Some(reign))?;
        ensure!(is_open, "found too few nodes with the new metadata, wanted it in every majority");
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
        let mut judge = |view: View| Some(holds(&view)).filter(|holds| *holds || clock::monotonic() > end);
        await_soon(self.system.runner, limit, || self.view().map(&mut judge).transpose())?
            .unwrap_or(Ok(false))
    }

    /// Waits until no node is `lacking` something, and goes on without those that take too long.
    fn await_all(&mut self, what: &str, lacking: impl Fn(&View) -> Vec<String>) -> Result<()> {
        if self.wait(OTHERS, |view| lacking(view).is_empty())? {
            self.note(&format!("all living nodes have {what}"));
        } else {
            self.note(&format!("WARNING: without {what}: {}", lacking(&self.view()?).join(", ")));
        }
        Ok(())
    }

    /// Restores from the first of the freshest sources whose files are good.
    fn restore_freshest(&mut self, view: &View, sources: &[Source]) -> Result<Summary> {
        for Source { card, summary, .. } in sources {
            self.note(&format!(
                "{} has version {} of reign {}",
                card.name, summary.version, summary.label.reign
            ));
        }
        let is_forced = view.roster.as_ref().is_some_and(|roster| roster.is_forced);
        let mut failures = Vec::new();
        for source in sources::choose(sources, if is_forced { Mark::default() } else { view.card.mark })? {
            // A restore takes long, and would keep this node from following the next Master.
            self.view()?;
            match self.restore(source) {
                Ok(summary) => return Ok(summary),
                Err(error) => failures.push(format!("the metadata of {}: {error:#}", source.card.name)),
            }
        }
        Err(anyhow!(failures.join("; ")))
    }

    /// Leaves the files of the new history in [`history::INCOMING`].
    fn restore(&mut self, source: &Source) -> Result<Summary> {
        let folder = history::begin(&self.system.root)?;
        let base = folder.join(FETCHED);
        let Fetched { summary, changes, sessions } =
            sources::fetch(self.steward, (source.id, source.card), &base)?;
        let (mark, wanted) = (summary.mark(), source.summary.mark());
        ensure!(
            mark >= wanted && mark.history < self.reign,
            "found {mark:?}, wanted {wanted:?} as it had said"
        );
        let mut unlocked = changes::lines(&changes.unlocks).count() as u64;
        let whole = [&changes.log[..], &changes.unlocks].concat();
        let mut restored = self.replay(&folder, &whole, changes.next + unlocked);
        // A chunk that was deleted since cannot be unlocked, and that ends the restore.
        if (restored.is_err() || is_left_out("unlock")) && std::mem::take(&mut unlocked) > 0 {
            restored = self.replay(&folder, &changes.log, changes.next);
        }
        restored?;
        let mut result = File::open(folder.join(ENDED))?;
        files::write_by(&base, 0o640, |copy| Ok(std::io::copy(&mut result, copy).map(drop)?))?;
        if !sessions.is_empty() {
            files::write(&folder.join(SESSIONS[0]), sessions, 0o640)?;
        }
        let gap = if summary.is_complete {
            "no change is missing"
        } else {
            "the last Master's last changes may be missing"
        };
        let (name, version) = (&source.card.name, summary.version);
        self.note(&format!(
            "metadata restored from {name} at version {version}, {unlocked} chunks unlocked; {gap}"
        ));
        Ok(summary)
    }

    /// Makes [`ENDED`] of the version `wanted` in `folder`, from [`FETCHED`] there and `log`.
    fn replay(&self, folder: &Path, log: &[u8], wanted: u64) -> Result<()> {
        const LOG: &str = "changelog.0.mfs";
        let (stage, account) = (folder.join("restore"), steps::account(&self.system.root)?);
        files::remove_folder(&stage)?;
        files::make_folder(&stage, 0o750)?;
        files::link(&folder.join(FETCHED), &stage.join(RUNNING))?;
        files::write(&stage.join(LOG), log, 0o640)?;
        ["", RUNNING, LOG].iter().try_for_each(|name| files::set_owner(&stage.join(name), account))?;
        let logs = if log.is_empty() { &[][..] } else { &[LOG] };
        restore::replay(self.system, self.steward.dialect, &stage, logs, wanted)?
            .map_err(|why| anyhow!(why))?;
        files::rename(&stage.join(ENDED), &folder.join(ENDED))?;
        files::remove_folder(&stage)
    }

    fn start_server(&mut self) -> Result<()> {
        let _turn = master_turn(&self.system.root)?;
        self.view()?;
        Daemon::Master.has_it(self.system, "start", true)?;
        self.note("the metadata server runs");
        Ok(())
    }

    /// Mounts the file system at [`POINT`], behind the gate.
    fn mount(&self) -> Result<()> {
        let point = self.system.root.path(POINT);
        if self.system.root.text("/proc/mounts")?.contains(POINT) {
            self.unmount()?;
        }
        files::make_folder(&point, 0o700)?;
        let options =
            format!("mfsmaster=127.0.0.1,mfsbind={},mfsioretries=3", self.steward.node.place.address);
        let call = Command::new("mfsmount").args([&point.display().to_string(), "-o", &options]);
        let mut mounted = Ok(());
        self.wait(MOUNT, |_| {
            mounted = self.system.runner.run(&call).map(drop);
            mounted.is_ok()
        })?;
        mounted
    }

    fn unmount(&self) -> Result<()> {
        let point = self.system.root.path(POINT).display().to_string();
        self.system.runner.output(&Command::new("umount").args(["--no-canonicalize", "-l", &point])).map(drop)
    }

    /// The dead Master may have given numbers to files that the metadata does not know and clients still write
    /// to. Files that are made in `folder` now take those numbers, which rest for a day once they are deleted.
    fn skip_numbers(&mut self, folder: &Path) -> Result<()> {
        files::make_folder(folder, 0o700)?;
        let link = |number| files::symlink(&folder.join(format!("{}-{number}", self.reign)), ".");
        (0..SKIPPED).try_for_each(link)?;
        self.note(&format!("{SKIPPED} numbers of files skipped"));
        Ok(())
    }

    /// The server learns from its chunkservers which numbers of chunks are taken. A client that came first could
    /// get one of them again.
    fn await_chunkservers(&mut self) -> Result<()> {
        let dialect = self.steward.dialect;
        self.await_all("a connected chunkserver", |view| {
            let known = ask::chunkservers(dialect, SocketAddrV4::new(Ipv4Addr::LOCALHOST, ask::PORT))
                .unwrap_or_default();
            let is_in =
                |address| known.iter().any(|server| server.is_connected && Some(server.address) == address);
            let out =
                view.living().filter(|(_, card)| card.has_chunks && !card.is_leaving && !is_in(card.address));
            out.map(|(_, card)| card.name.clone()).collect()
        })
    }

    fn note(&mut self, what: &str) {
        self.note_at(clock::monotonic(), what);
    }

    fn note_at(&mut self, at: Duration, what: &str) {
        let line =
            format!("{} {what}", humantime::format_rfc3339_millis(SystemTime::now() - clock::since(at)));
        self.system.log.note(&format!("takeover: {line}"));
        self.timeline.push(line);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::log::Log;
    use crate::host::runner::fake::Fake;
    use crate::master::guard::view::tests::alone;
    use crate::master::guard::view::{Report, publish};
    use crate::master::resident::Node;
    use crate::services::moosefs::dialect::V3_0;
    use crate::services::moosefs::history::Label;
    use crate::state::role::VIEW;
    use crate::tree::Tree;

    #[test]
    fn a_node_that_has_lost_its_majority_begins_no_restore() {
        for (phase, begins) in [(Phase::Taker, true), (Phase::Voter, false)] {
            let tree = Tree::from_text("/var/lib/mfs/\n/run/cias/\n");
            let (runner, log, elected) = (Fake::default(), Log::silent(), alone(Phase::Taker));
            let system = System { root: tree.root(), runner: &runner, log: &log };
            let steward = Steward::new(Node::example(tree.root()), &V3_0, Report::default());
            let label = Label { reign: 1, after: Vec::new() };
            let summary = Summary { label, version: 9, is_origin: false, is_complete: false };
            let sources = [Source { id: elected.me, card: &elected.card, summary }];
            publish(&system.root, VIEW, &alone(phase)).unwrap();

            let mut takeover =
                Takeover { steward: &steward, system: &system, reign: 2, timeline: Vec::new() };
            // This machine has no MooseFS, so a restore that begins fails, too.
            let error = takeover.restore_freshest(&elected, &sources).unwrap_err().to_string();
            assert_eq!(system.root.has(history::INCOMING), begins, "{error}");
            assert_eq!(error.contains("lost its majority"), !begins, "{error}");
        }
    }
}

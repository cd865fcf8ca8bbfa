//! One pass of a node's setup: it reads the state, and carries out the tasks that are due.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cias_cluster::nodes;
use cias_host::clock;
use cias_host::outcome::ErrorClass;
use cias_host::system::System;
use cias_host::wait::Wait;
use cias_platform::ceph::{self, CephConf, CephDaemons, CephStatus, OsdMap, forming};
use cias_platform::cluster::members::Members;
use cias_platform::http_proxy;
use cias_platform::json_file::{JsonFile, Lenient};
use cias_platform::{init, pmxcfs, storage};
use cias_site::Site;
use cias_site::ceph::{CephRelease, MIN_NODES, POOL};
use cias_state::journal;

use super::osds;
use super::plan::{Node, SetupView, Task, monitor_wait};
use super::record::{self, ClusterRecord, ClusterStage, NodeReport, Seat};

/// Holds the monotonic time and the cause of the last failure to upgrade Proxmox's storage library.
pub(super) static LIBRARY_FAILURE_FILE: JsonFile<(Duration, String), Lenient> =
    JsonFile::local("/run/cias/ceph-library-failure.json", 0o644);
const LIBRARY_RETRY_DELAY: Duration = Duration::from_mins(10);

const QUORUM_TIMEOUT: Duration = Duration::from_mins(1);

/// By then, `pveceph` has failed on a node without quorum. It starts no monitor before it has written
/// `ceph.conf`.
const ABSENCE_TIMEOUT: Duration = Duration::from_mins(2);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum PassResult {
    Done,
    /// A task is done, and the next may be due.
    Advanced,
    Waiting(String),
}

pub(super) struct Pass<'a> {
    pub(super) system: &'a System<'a>,
    pub(super) site: &'a Site,
    pub(super) name: String,
    pub(super) lan_address: Ipv4Addr,
    /// The other nodes, each with whether it is online and not in maintenance.
    pub(super) others: Vec<(String, bool)>,
    /// Is told what the node begins to do.
    pub(super) announce: &'a dyn Fn(&str),
}

impl<'a> Pass<'a> {
    pub(super) fn new(
        system: &'a System<'a>,
        site: &'a Site,
        announce: &'a dyn Fn(&str),
    ) -> Result<Self> {
        let identity = journal::read_identity(&system.root)?;
        let others = nodes::read(&system.root)?
            .into_iter()
            .filter(|row| row.is_member() && row.name != identity.name)
            .map(|row| (row.name, row.online && !row.in_maintenance))
            .collect();
        Ok(Self {
            system,
            site,
            name: identity.name,
            lan_address: identity.address,
            others,
            announce,
        })
    }

    pub(super) fn run(&self) -> Result<PassResult> {
        self.publish_report()?;
        let view = self.read_view()?;
        if let Some(task) = view.precondition(self.site.ceph.release) {
            return self.carry_out(&view, Some(task));
        }

        // A monitor or a disk that fails must not hold up the rest.
        let monitor = self.carry_out(&view, view.monitor_task());
        let disks = if view.accepts_osds() {
            osds::settle_disks(self.system, self.site, self.announce)
        } else {
            Ok(())
        };
        let pool = self.carry_out(&view, view.pool_task());

        let is_formed = matches!(
            (&monitor, &pool),
            (Ok(PassResult::Done), Ok(PassResult::Done))
        );
        if is_formed
            && disks.is_err()
            && let Err(error) = self
                .ensure_storage_library()
                .and_then(|()| self.finish(&view))
        {
            log::warn!("ceph: {error:#}");
        }

        let monitor = monitor?;
        disks?;
        let pool = pool?;
        // A dead repository would delay the next task.
        if monitor != PassResult::Advanced && pool != PassResult::Advanced {
            self.ensure_storage_library()
                .context("Proxmox VE cannot use Ceph's keys")?;
        }
        match (monitor, pool) {
            (PassResult::Done, PassResult::Done) => self.finish(&view),
            (PassResult::Done, unfinished) | (unfinished, _) => Ok(unfinished),
        }
    }

    /// Does what the site file asks for beyond the pool.
    fn finish(&self, view: &SetupView) -> Result<PassResult> {
        if view.other_creator().is_none() {
            self.apply_osd_memory()
                .context("setting the OSDs' memory")?;
        }
        if !self.site.ceph.cephfs {
            return Ok(PassResult::Done);
        }
        self.advance_cephfs(view).context("making the CephFS")
    }

    /// Acts only on a change of the key, so that a later setting of the administrator's stays.
    fn apply_osd_memory(&self) -> Result<()> {
        let root = &self.system.root;
        let wanted = self.site.ceph.osd_memory_gib;
        if ClusterRecord::read(root)?.osd_memory_gib == wanted {
            return Ok(());
        }
        if let Some(gib) = wanted {
            ceph::set_osd_memory(self.system, gib)?;
        }
        ClusterRecord::update(root, |record| record.osd_memory_gib = wanted)
    }

    /// Repeats the last failure until it is time for another try, because apt's lock must mostly be
    /// free for the administrator.
    fn ensure_storage_library(&self) -> Result<()> {
        let root = &self.system.root;
        if let Some((failed_at, cause)) = LIBRARY_FAILURE_FILE.read(root)
            && clock::monotonic() < failed_at + LIBRARY_RETRY_DELAY
        {
            bail!(cause);
        }

        let result = forming::ensure_storage_library(self.system);
        if let Err(error) = &result {
            LIBRARY_FAILURE_FILE.write(root, &(clock::monotonic(), format!("{error:#}")))?;
        }
        result
    }

    fn publish_report(&self) -> Result<()> {
        let root = &self.system.root;
        let major = forming::installed_major(root)?;
        let old_osd_disks = if ceph::is_set_up(root)? {
            Vec::new()
        } else {
            osds::unreleased_osd_disks(self.system, self.site)?
        };
        NodeReport::update(root, &self.name, |report| {
            report.major = major;
            report.old_osd_disks = old_osd_disks;
        })
    }

    pub(super) fn read_view(&self) -> Result<SetupView> {
        let root = &self.system.root;
        let read_node = |name: &str, is_available| {
            Ok(Node {
                name: name.to_owned(),
                is_available,
                report: NodeReport::read(root, name)?,
            })
        };
        let others = self
            .others
            .iter()
            .map(|(name, is_available)| read_node(name, *is_available));
        let others = others.collect::<Result<_>>()?;
        // `ceph.conf` is read last, because it is written before the records.
        let stage = ClusterStage::read(root)?;
        let conf = CephConf::read(root)?;
        Ok(SetupView {
            me: read_node(&self.name, true)?,
            others,
            stage,
            has_monitors: conf.as_ref().is_some_and(CephConf::has_monitors),
            configured_monitors: conf.map_or_default(|it| it.monitor_names()),
            has_osds: forming::has_osds(root)?,
            is_too_old_for_keys: forming::is_too_old_for_keys(root)?,
            has_monitor_store: forming::has_monitor_store(root, &self.name)?,
        })
    }

    fn carry_out(&self, view: &SetupView, task: Option<Task>) -> Result<PassResult> {
        match task {
            None => return Ok(PassResult::Done),
            Some(Task::Wait(reason)) => return Ok(PassResult::Waiting(reason)),
            Some(Task::Refuse(reason)) => bail!(reason),
            Some(Task::Install(release)) => self.install(view, release)?,
            Some(Task::SetSeat(seat)) => return self.change_seat(view, seat),
            Some(Task::RevokeSeat(node)) => return self.revoke_seat(&node),
            Some(Task::CreateMonitor) => {
                self.create_monitor(view).context("making Ceph's monitor")?;
            }
            Some(Task::FinishMonitor) => {
                self.finish_monitor(view)
                    .context("starting Ceph's monitor and manager")?;
            }
            Some(Task::CreatePool) => return self.create_pool().context("making Ceph's pool"),
        }
        Ok(PassResult::Advanced)
    }

    fn install(&self, view: &SetupView, release: CephRelease) -> Result<()> {
        (self.announce)("installing Ceph's packages");
        let root = &self.system.root;
        let repository = self.site.ceph_repository();
        let mut wait = format!("Ceph waits for its packages from the {repository} repository");
        if view.is_too_old_for_keys {
            wait += ", because those on this node are too old for the cluster's keys";
        }

        // This task may be ahead of the step that sets the proxy.
        if let Some(proxy) = &self.site.secrets.http_proxy {
            http_proxy::set(root, Some(proxy))?;
        }
        forming::install(self.system, release, repository).context(wait.clone())?;
        ensure!(
            !forming::is_too_old_for_keys(root)?,
            "{wait}: it has none that are new enough"
        );
        ensure!(
            forming::installed_major(root)?.is_some(),
            "`pveceph install` has left Ceph incomplete: `dpkg --audit` shows why"
        );
        Ok(())
    }

    fn change_seat(&self, view: &SetupView, seat: Seat) -> Result<PassResult> {
        // A node that cannot reach Ceph must not keep the seat from one that can.
        if seat == Seat::Begun
            && view.has_monitors
            && let Err(error) = ceph::monitors(self.system)
        {
            if let Some(node) = view.unfinished_monitor() {
                return Ok(PassResult::Waiting(monitor_wait(&node.name)));
            }
            return Err(error.context(
                "this node's monitor waits for a quorum of the others; if most are lost, do not \
                 reinstall the last one, because Ceph can be recovered from it",
            ));
        }
        self.set_seat_if_due(&Task::SetSeat(seat), &self.name, seat)
    }

    fn revoke_seat(&self, node: &str) -> Result<PassResult> {
        (self.announce)(&monitor_wait(node));
        let root = &self.system.root;
        let is_back = Wait::new(self.system.runner, ABSENCE_TIMEOUT)
            .until(|| Ok(Members::read(root)?.is_some_and(|it| it.is_online(node))))?;
        if is_back {
            return Ok(PassResult::Waiting(monitor_wait(node)));
        }
        self.set_seat_if_due(&Task::RevokeSeat(node.to_owned()), node, Seat::None)
    }

    fn set_seat_if_due(&self, task: &Task, node: &str, seat: Seat) -> Result<PassResult> {
        let changed = record::with_lock(&self.system.root, || {
            // Another node may have been quicker.
            if self.read_view()?.monitor_task().as_ref() == Some(task) {
                self.set_seat(node, seat)?;
            }
            Ok(())
        });
        match changed {
            Err(error) if ErrorClass::of(&error) == ErrorClass::TryLater => {
                Ok(PassResult::Waiting(
                    "Ceph waits for the nodes to agree on the next monitor".to_owned(),
                ))
            }
            other => other.map(|()| PassResult::Advanced),
        }
    }

    fn set_seat(&self, node: &str, seat: Seat) -> Result<()> {
        NodeReport::update(&self.system.root, node, |report| report.seat = seat)
    }

    fn is_in_quorum(&self) -> Result<bool> {
        let quorum = CephStatus::read(self.system)?.quorum_names;
        Ok(quorum.contains(&self.name))
    }

    fn create_monitor(&self, view: &SetupView) -> Result<()> {
        (self.announce)("making Ceph's monitor and manager");
        if !view.has_monitors {
            let replication = self.site.ceph_replication_network();
            forming::initialise(self.system, self.site.ceph_network(), replication)?;
        } else if self.is_in_quorum()? {
            // The administrator has made this monitor, or has taken its section out of `ceph.conf`.
            ensure!(
                view.has_monitor_store,
                "mon.{} runs, but not from this node's disk",
                self.name
            );
            return self.finish_monitor(view);
        } else {
            // Ceph still counts on the monitor that a reinstalled server has lost.
            ceph::remove_monitor(self.system, &self.name)?;
        }
        let address = self.site.ceph_address_of(self.lan_address);
        forming::create_monitor(self.system, &self.name, address)
    }

    fn finish_monitor(&self, view: &SetupView) -> Result<()> {
        let Self { system, name, .. } = self;
        forming::start_monitor(system, name)?;
        let has_joined = Wait::new(system.runner, QUORUM_TIMEOUT).until(|| self.is_in_quorum())?;
        ensure!(
            has_joined,
            "mon.{name} does not join the quorum: {} shows why",
            init::log_advice(&system.root, &format!("ceph-mon@{name}"))
        );

        if view.stage == ClusterStage::New {
            forming::refuse_insecure_clients(system)?;
            ClusterStage::HasMonitor.record(&system.root)?;
        }
        forming::ensure_manager(system, name)?;
        forming::sync_system_disk(system)?;
        self.set_seat(name, Seat::Done)
    }

    pub(super) fn has_storage(&self, name: &str) -> Result<bool> {
        let storages = pmxcfs::read_or_empty(&self.system.root, pmxcfs::STORAGE_CFG)?;
        Ok(storage::parse_storage_cfg(&storages).contains_key(name))
    }

    fn create_pool(&self) -> Result<PassResult> {
        let root = &self.system.root;
        let daemons = CephDaemons::read(self.system)?;
        let hosts = daemons.osd_hosts();
        if hosts.len() < MIN_NODES {
            let names = self.others.iter().map(|(name, _)| name.as_str());
            let lacking: Vec<&str> = [self.name.as_str()]
                .into_iter()
                .chain(names)
                .filter(|it| !hosts.contains(it))
                .collect();
            return Ok(PassResult::Waiting(format!(
                "Ceph waits for OSDs on {MIN_NODES} nodes, and has none on {}: `cias disk list` there shows the disks",
                lacking.join(", ")
            )));
        }

        let has_pool = OsdMap::read(self.system)?
            .pools
            .iter()
            .any(|it| it.name == POOL);
        let has_storage = self.has_storage(POOL)?;
        let is_due = match ClusterStage::read(root)? {
            ClusterStage::Done => false,
            ClusterStage::PoolBegun => !has_storage,
            // A pool that exists by now is the administrator's.
            ClusterStage::New | ClusterStage::HasMonitor => !has_pool,
        };
        if is_due {
            ensure!(
                !has_storage,
                "another storage is named {POOL}: `pvesm remove {POOL}` frees the name"
            );
            (self.announce)("making Ceph's pool");
            ClusterStage::PoolBegun.record(root)?;
            forming::create_pool(self.system, POOL)?;
        }
        ClusterStage::Done.record(root)?;
        Ok(PassResult::Advanced)
    }
}

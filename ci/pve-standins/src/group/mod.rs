//! A stand-in for dcdb and dfsm: one database on all members. The member with the lowest id leads:
//! it orders all changes, and a change is only answered once all present members have made it. When
//! members meet, the database with the highest version replaces all others (docs/dev/facts.md 15).

mod departure;
mod lead;
mod locks;
mod message;
mod serve;
pub mod view;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

pub use locks::LOCK_LIFETIME;
use locks::LockTimers;
use message::{ChangeId, Envelope, GroupReply, GroupRequest, Snapshot};
use nix::errno::Errno;
use view::{MembershipSource, MembershipView};

use crate::clock::unix_now;
use crate::clusterconf::ClusterConf;
use crate::db::{FileTree, Operation, WriteStamp, store};
use crate::platform::Platform;
use crate::pve9::ha;
use crate::wire::{self, ChannelKey};

/// How long a change waits for a leader before it fails.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the leader retries a member that is still in the view. A dead one leaves the view
/// sooner.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(20);
/// How many changes are remembered to recognise a repetition.
const MAX_RECENT_CHANGES: usize = 256;

pub struct GroupConfig {
    /// The database's file.
    pub database: PathBuf,
    /// Where cluster.conf is copied to for cman.
    pub cluster_conf: PathBuf,
    /// How old a lock may get.
    pub lock_lifetime: Duration,
}

/// What changes while the daemon runs.
pub struct GroupState {
    pub tree: FileTree,
    /// The members as cman sees them, except the `departed`.
    pub view: MembershipView,
    /// The nodes whose pmxcfs still runs, but has left the group, each with its address.
    pub departed: BTreeMap<u32, SocketAddr>,
    /// A write to the database has failed. That lasts until the daemon is restarted.
    has_failed: bool,
    /// Members whose pmxcfs has the same database.
    pub online: BTreeSet<u32>,
    /// Counts changes of the view and of `online`.
    pub generation: u64,
    /// The last known address of each node, by name. A node that goes offline keeps it.
    pub addresses: BTreeMap<String, IpAddr>,
    /// The address of this node's name on 9, where corosync's links may be on other networks. The
    /// real `.members` shows that address of each node; the stand-in knows only its own.
    pub own_address: Option<IpAddr>,
    /// cman has exited. Like the real pmxcfs of 3.2, the daemon then keeps its last view until cman
    /// is back.
    is_frozen: bool,
    /// The leader has synchronised the members of the current view.
    is_synchronised: bool,
    recent_changes: VecDeque<ChangeId>,
    locks: LockTimers,
}

impl GroupState {
    /// The configuration that corosync has loaded, or else the database's, if that is valid.
    pub fn cluster_conf(&self) -> Option<ClusterConf> {
        let platform = Platform::current();
        let stored = || platform.parse_cluster_conf(self.tree.read(platform.cluster_conf_name())?);
        self.view.loaded_conf.clone().or_else(stored)
    }

    fn remember_addresses(&mut self) {
        for node in self.cluster_conf().map_or_default(|conf| conf.nodes) {
            if let Some(address) = self.view.members.get(&node.id) {
                // On 9 a member may be reached over another link, and still shows its own address.
                let first_link = node.address.filter(|_| self.view.loaded_conf.is_some());
                let own = first_link.and_then(|text| text.parse().ok());
                self.addresses
                    .insert(node.name, own.unwrap_or(address.ip()));
            }
        }
    }
}

/// The database with its members.
pub struct ReplicationGroup {
    config: GroupConfig,
    /// `None` if standalone or with `-l`: there is no cluster then.
    secret: Option<ChannelKey>,
    state: Mutex<GroupState>,
    changed: Condvar,
    /// Held by the leader during each change and each synchronisation.
    leader_lock: Mutex<()>,
    /// Random for each start of the daemon; see [`ChangeId`].
    run_id: u64,
    next_sequence: AtomicU64,
}

impl ReplicationGroup {
    /// A group of which this database is a member, or a standalone one.
    pub fn new(config: GroupConfig, tree: FileTree, secret: Option<ChannelKey>) -> Arc<Self> {
        let mut locks = LockTimers::default();
        locks.update(&tree, Instant::now());
        let state = GroupState {
            tree,
            view: MembershipView::default(),
            departed: BTreeMap::new(),
            has_failed: false,
            online: BTreeSet::new(),
            generation: 0,
            addresses: BTreeMap::new(),
            own_address: None,
            is_frozen: false,
            is_synchronised: false,
            recent_changes: VecDeque::new(),
            locks,
        };

        let mut run = [0; 8];
        // Without random numbers the time tells two runs apart just as well.
        if getrandom::fill(&mut run).is_err() {
            run = unix_now().to_be_bytes();
        }

        let state = Mutex::new(state);
        let run = u64::from_be_bytes(run);
        let group = Arc::new(Self {
            config,
            secret,
            state,
            changed: Condvar::new(),
            leader_lock: Mutex::new(()),
            run_id: run,
            next_sequence: AtomicU64::new(0),
        });
        group.copy_cluster_conf(&group.lock());
        group
    }

    /// Starts the threads that follow the membership, answer peers, and synchronise.
    pub fn join(
        self: &Arc<Self>,
        listener: std::net::TcpListener,
        mut members: impl MembershipSource + 'static,
    ) {
        self.listen(listener);
        let group = Arc::clone(self);
        std::thread::spawn(move || {
            loop {
                let view = members.next_view();
                group.update_view(view);
            }
        });
        let group = Arc::clone(self);
        std::thread::spawn(move || group.keep_synchronised());
    }

    pub fn lock(&self) -> MutexGuard<'_, GroupState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether this node belongs to a cluster.
    pub const fn is_clustered(&self) -> bool {
        self.secret.is_some()
    }

    /// Whether anything may be written.
    pub fn is_quorate(&self, state: &GroupState) -> bool {
        !self.is_clustered() || state.view.quorate
    }

    /// Makes a change in the whole cluster. Fails with EACCES without quorum, with EPERM if quorum
    /// is lost while the change waits, and with EBUSY if it cannot be sent to the members.
    pub fn submit(&self, op: &Operation) -> Result<(), Errno> {
        if !self.is_clustered() {
            return self.submit_standalone(op);
        }
        if !self.lock().view.quorate {
            return Err(Errno::EACCES);
        }
        if self.lock().has_failed {
            return Err(Errno::EBUSY);
        }

        let id = ChangeId {
            run: self.run_id,
            count: self.next_sequence.fetch_add(1, Ordering::Relaxed),
        };
        let deadline = Instant::now() + SUBMIT_TIMEOUT;
        loop {
            let (view, settled, frozen) = {
                let state = self.lock();
                if state.has_failed {
                    return Err(Errno::EIO);
                }
                (state.view.clone(), state.is_synchronised, state.is_frozen)
            };
            if !view.quorate {
                return Err(Errno::EPERM);
            }
            if frozen || Instant::now() > deadline {
                return Err(Errno::EBUSY);
            }

            let result = match view.leader() {
                Some(leader) if settled && leader == view.me => {
                    self.apply_as_leader(id, op, view.me)
                }
                Some(leader) if settled => self.submit_to_leader(view.members[&leader], id, op),
                _ => None,
            };
            match result {
                Some(0) => return Ok(()),
                Some(errno) => return Err(Errno::from_raw(errno)),
                None => self.wait_for_change(Duration::from_millis(50)),
            }
        }
    }

    fn submit_standalone(&self, op: &Operation) -> Result<(), Errno> {
        let mut state = self.lock();
        if self.is_premature_unlock(&state, op) {
            return Err(Errno::EACCES);
        }

        let mut trial = state.tree.clone();
        trial.apply(
            op,
            WriteStamp {
                writer: 0,
                time: unix_now(),
            },
        )?;
        self.commit(&mut state, trial)
    }

    /// Whether `op` would remove a lock that has not expired.
    fn is_premature_unlock(&self, state: &GroupState, op: &Operation) -> bool {
        let Operation::Unlock(path) = op else {
            return false;
        };
        let name = crate::db::split_path(path).1;
        !state
            .locks
            .has_expired(name, ha::scaled(self.config.lock_lifetime), Instant::now())
    }

    /// Writes the new tree to the journal, and then makes it the current one.
    fn commit(&self, state: &mut GroupState, tree: FileTree) -> Result<(), Errno> {
        if state.has_failed {
            return Err(Errno::EIO);
        }
        if let Err(error) = store::append_to_journal(&self.config.database, &tree) {
            crate::log(&format!("{error:#}"));
            state.has_failed = true;
            self.changed.notify_all();
            return Err(Errno::EIO);
        }
        let platform = Platform::current();
        let name = platform.cluster_conf_name();
        let is_conf_changed = state.tree.read(name) != tree.read(name);
        state.tree = tree;
        state.locks.update(&state.tree, Instant::now());
        if is_conf_changed || platform == Platform::Pve3 {
            self.copy_cluster_conf(state);
        }
        Ok(())
    }

    /// Checkpoints the journal into the database, before a clean exit.
    pub fn close(&self) {
        let state = self.lock();
        if let Err(error) = store::save(&self.config.database, &state.tree) {
            crate::log(&format!("{error:#}"));
        }
    }

    /// Replaces the database with another member's.
    fn install_snapshot(&self, state: &mut GroupState, snapshot: Snapshot) -> Result<(), Errno> {
        let Snapshot {
            mut tree,
            recent_changes: recent,
        } = snapshot;
        // Readers compare versions, so a rebuilt list must not look like an old one.
        tree.vms.version += state.tree.vms.version + 1;
        self.commit(state, tree)?;
        state.recent_changes = recent;
        Ok(())
    }

    fn update_view(&self, mut view: MembershipView) {
        let mut state = self.lock();
        if view.me == 0 {
            state.is_frozen = state.view.me != 0;
            state.is_synchronised = false;
            // Unlike that of 3.2, the pmxcfs of 9 gives up quorum when corosync ends.
            if Platform::current() == Platform::Pve9 {
                state.view.quorate = false;
            }
            return;
        }
        state.departed.retain(|id, _| view.members.contains_key(id));
        view.members
            .retain(|id, _| !state.departed.contains_key(id));
        if state.view == view && !state.is_frozen {
            return;
        }

        state.remember_addresses();
        state.is_frozen = false;
        if state.view.members != view.members || state.view.me != view.me {
            state.is_synchronised = false;
            state.online.retain(|id| view.members.contains_key(id));
        }
        state.view = view;
        state.generation += 1;
        drop(state);
        self.changed.notify_all();
    }

    fn wait_for_change(&self, limit: Duration) {
        let state = self.lock();
        // The caller checks its condition again, whether this timed out or not.
        drop(self.changed.wait_timeout(state, limit));
    }

    /// `None` if the change must be sent again. As in the real pmxcfs, it waits for a dead member
    /// only until that has left the view.
    fn submit_to_leader(&self, address: SocketAddr, id: ChangeId, op: &Operation) -> Option<i32> {
        let secret = self.secret.clone()?;
        let request = Envelope {
            from: self.lock().view.me,
            body: GroupRequest::Submit(id, op.clone()),
        };
        let (sender, reply) = mpsc::channel();
        std::thread::spawn(move || {
            sender
                .send(wire::call(address, &secret, &request, SUBMIT_TIMEOUT))
                .is_ok()
        });

        let is_member = || {
            self.lock()
                .view
                .members
                .values()
                .any(|member| *member == address)
        };
        loop {
            match reply.recv_timeout(Duration::from_millis(100)) {
                Ok(Ok(GroupReply::Done(errno))) => return Some(errno),
                Ok(Ok(GroupReply::Left)) => {
                    self.lock().remove_member(address);
                    return None;
                }
                Err(RecvTimeoutError::Timeout) if is_member() => {}
                _ => return None,
            }
        }
    }

    /// Copies the cluster's configuration for cman or corosync, unless the copy is newer.
    fn copy_cluster_conf(&self, state: &GroupState) {
        if !self.is_clustered() {
            return;
        }
        let platform = Platform::current();
        let name = platform.cluster_conf_name();
        let Some(text) = state.tree.read(name) else {
            return;
        };

        let path = &self.config.cluster_conf;
        let copy = std::fs::read(path).unwrap_or_default();
        if copy == text {
            return;
        }

        let version = |bytes: &[u8]| platform.parse_cluster_conf(bytes).map(|conf| conf.version);
        let Some(new) = version(text) else { return };
        if version(&copy).is_some_and(|old| old > new) {
            return crate::log(&format!("local {name} is newer"));
        }

        if let Some(directory) = path.parent() {
            // If this fails, so does the write below, which logs it.
            let _ = std::fs::create_dir_all(directory);
        }
        let mode = match platform {
            Platform::Pve3 => 0o640,
            Platform::Pve9 => 0o644,
        };
        if let Err(error) = store::write_atomically(path, text, mode) {
            return crate::log(&format!("{error:#}"));
        }

        // The node that made the change tells the corosync of all nodes.
        if platform == Platform::Pve9 && !copy.is_empty() && state.tree.writer == state.view.me {
            crate::pve9::membership::reload_corosync_soon();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{ErrorKind, Read};
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_change_does_not_wait_for_a_leader_that_has_left_the_view() {
        let config = GroupConfig {
            database: PathBuf::new(),
            cluster_conf: PathBuf::new(),
            lock_lifetime: LOCK_LIFETIME,
        };
        let group = ReplicationGroup::new(
            config,
            FileTree::default(),
            Some(ChannelKey::new(vec![1], "test")),
        );
        let leader = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = leader.local_addr().unwrap();
        group.lock().view.members.insert(1, address);

        let sender = Arc::clone(&group);
        let change = std::thread::spawn(move || {
            sender.submit_to_leader(
                address,
                ChangeId { run: 0, count: 0 },
                &Operation::Unlock("x".into()),
            )
        });
        let (mut connection, _) = leader.accept().unwrap();
        group.lock().view.members.clear();
        assert_eq!(change.join().unwrap(), None);

        // After a time-out, the connection would be closed.
        connection.set_nonblocking(true).unwrap();
        let error = connection.read_to_end(&mut Vec::new()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::WouldBlock);
    }
}

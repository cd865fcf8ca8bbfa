//! The Master's side of a join, from the welcome to the end, and the clean-up after one that
//! failed.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_cluster::enrol::keys::{self, PublicKey};
use cias_cluster::enrol::protocol::{JoinRequest, JoinWelcome, MasterMessage, NodeMessage};
use cias_cluster::enrol::{returning, store};
use cias_cluster::networks::links;
use cias_cluster::probe::ProbeResponder;
use cias_cluster::{ledger_store, qdevice};
use cias_election::founder::ledger::{LedgerEntry, LedgerState};
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_host::wait::Wait;
use cias_host::{files, logging, ssh_keys};
use cias_notify::Event;
use cias_platform::cluster::members::{ClusterCapacity, Members, capacity_for};
use cias_platform::cluster::{self, conf, durability, liveness, pvecm, votes};
use cias_platform::pmxcfs::synthetic::LOCK_TIMEOUT;
use cias_platform::{init, pmxcfs, programs};

use super::connection::{NodeConnection, Received};
use super::refuse::describe_server;
use super::{JOIN_TIMEOUT, MasterSession};

/// How long the cluster may take to show a node that says it has joined.
const MEMBER_VISIBLE_TIMEOUT: Duration = Duration::from_mins(1);

/// How long the cluster may still show a dead node: corosync waits up to 10 s for the token first.
const DEAD_NODE_TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(250);

const PVECM_TIMEOUT: Duration = Duration::from_mins(1);

enum JoinOutcome {
    /// The node says that it has joined.
    Joined,
    /// The node says that it has failed, or sent an unexpected message.
    Failed(String),
    /// The connection ended or the time ran out before the node reported a result.
    Disconnected(&'static str),
}

impl MasterSession<'_> {
    /// Admits the node, and rolls everything back unless the cluster sees it in the end. The caller
    /// holds the join lock.
    pub(super) fn run_join(
        &self,
        request: &JoinRequest,
        entry: &LedgerEntry,
        key: &PublicKey,
        connection: &mut NodeConnection<impl Write>,
    ) {
        let name = &entry.identity.name;
        // If the Master lost power during an earlier session of this node, `pvecm add` would fail
        // on the leftovers.
        let ready = self
            .roll_back(entry, key)
            .and_then(|()| self.prepare_welcome(entry, key));
        let welcome = match ready {
            Ok(welcome) => welcome,
            Err(error) => {
                let reason = format!("the Master is not ready to let {name} in: {error:#}");
                return self.abort_join(request, entry, key, &reason, connection);
            }
        };

        // Answers the node's multicast probe until the session ends.
        let responder = cluster::of(&self.system.root)
            .driver
            .multicast_group(&self.site.site.cluster_name)
            .map(|group| ProbeResponder::start(&self.site.secrets.key, group, welcome.address));
        if let Some(Err(error)) = &responder {
            logging::record_warning(&format!("multicast cannot be answered: {error:#}"));
        }

        log::debug!("enrol: {name} is let in");
        let is_connected = connection.send(&MasterMessage::Welcome(welcome));
        let outcome = if is_connected {
            self.wait_for_outcome(connection)
        } else {
            JoinOutcome::Disconnected("its connection ended")
        };

        match self.conclude(entry, outcome, connection) {
            Ok(()) => self.report_joined(request, name),
            Err(reason) => self.abort_join(request, entry, key, &reason, connection),
        }
    }

    /// Records the node as a member if it has joined. Otherwise returns the reason why it has not.
    fn conclude(
        &self,
        entry: &LedgerEntry,
        outcome: JoinOutcome,
        connection: &mut NodeConnection<impl Write>,
    ) -> Result<(), String> {
        let name = &entry.identity.name;
        match outcome {
            JoinOutcome::Joined => {
                self.confirm_membership(entry)
                    .map_err(|error| format!("{error:#}"))?;
                // The node is a member even if it does not get this message.
                connection.send(&MasterMessage::Confirmed);
                Ok(())
            }
            JoinOutcome::Failed(why) => Err(format!("the join of {name} failed: {why}")),
            JoinOutcome::Disconnected(why) => {
                // The node may have joined, and lost its connection before it could say so.
                if !self.stays_online(name) {
                    return Err(format!(
                        "the join of {name} came to nothing: {why} before {name} had joined"
                    ));
                }
                self.confirm_membership(entry)
                    .map_err(|error| format!("{error:#}"))?;
                log::debug!("enrol: {why} before {name} said so, and the cluster sees it");
                Ok(())
            }
        }
    }

    fn report_joined(&self, request: &JoinRequest, name: &str) {
        log::debug!("enrol: {name} has joined");
        if let Err(error) = returning::revoke(&self.system.root, request.machine, &request.key) {
            logging::record_warning(&format!("{error:#}"));
        }

        // If `.members` cannot be read, the mail only lacks the warning.
        let members = Members::read(&self.system.root).ok().flatten();
        let warning = members.and_then(|members| join_warning(&self.system.root, &members, name));
        if let Some(warning) = &warning {
            logging::record_warning(warning);
        }

        let mut details = describe_server(request);
        details.extend(warning.map(|text| format!("Warning: {text}")));
        self.notify(Event::joined(self.site, name, &details));
    }

    /// Authorizes the key, and gathers what the node needs for `pvecm add`.
    fn prepare_welcome(&self, entry: &LedgerEntry, key: &PublicKey) -> Result<JoinWelcome> {
        let root = &self.system.root;
        let members =
            Members::read(root)?.context("the cluster's file system is not mounted at /etc/pve")?;
        let address = members
            .nodes
            .get(&members.own_name)
            .and_then(|node| node.ip)
            .with_context(|| {
                let restart = init::command_advice(root, cluster::stack::PMXCFS_SERVICE, "restart");
                format!(
                    "{} does not tell this Master's own address: {restart} makes it check again",
                    pmxcfs::MEMBERS_FILE
                )
            })?;

        let host_keys: Vec<String> = ssh_keys::host_key_lines(root)
            .into_iter()
            .filter_map(|line| PublicKey::parse(&line).ok())
            .map(|key| key.without_comment())
            .collect();
        anyhow::ensure!(
            !host_keys.is_empty(),
            "/etc/ssh has no public host key of type RSA or ECDSA (ssh_host_*_key.pub): \
             `dpkg-reconfigure openssh-server` makes them"
        );

        let links = links::for_joining(root, &members.own_name, address)?;
        self.authorize_key(entry, key)?;
        let cluster = self.site.site.cluster_name.clone();
        let warning = join_warning(root, &members, &entry.identity.name);
        Ok(JoinWelcome {
            master: members.own_name,
            address,
            host_keys,
            cluster,
            warning,
            links,
        })
    }

    /// Is this the key with which the server was admitted before? `authorized_keys` alone does not
    /// tell: `pvecm add` runs `ssh-copy-id`, which adds the key under another comment.
    fn is_servers_own_key(&self, entry: &LedgerEntry, key: &PublicKey) -> Result<bool> {
        Ok(store::admitted_key(&self.system.root, entry.machine)?
            .is_some_and(|own| own == key.without_comment()))
    }

    /// Adds the key to `authorized_keys`. Somebody with the join key could send another server's
    /// public key, and have it removed by a join that fails. So a key that is already there must be
    /// the server's own.
    fn authorize_key(&self, entry: &LedgerEntry, key: &PublicKey) -> Result<()> {
        let name = &entry.identity.name;
        let is_own_key = self.is_servers_own_key(entry, key)?;
        self.edit_authorized_keys(|text| {
if !is_own_key && let Some(line) = key.conflicting_line(text, name) {
                let comment = line.split_ascii_whitespace().next_back().unwrap_or_default();
                return Err(ErrorClass::Refused.error(format!(
                    "its public key stands in {} already, with the comment {}: a node makes a key of its own; remove /root/.ssh/id_rsa and \
                     id_rsa.pub on the node, or the line on the Master if it is left over",
                    keys::CLUSTER_AUTHORIZED_KEYS,
                    cias_site::describe_value(comment)
                )));
            }
            // Stored before the file is written: after a power cut in between, the key still counts
            // as the server's own.
            store::save_admitted_key(&self.system.root, entry.machine, &key.without_comment())?;
            Ok(key.added_to(text, name))
        })
    }

    fn edit_authorized_keys(&self, edit: impl FnOnce(&str) -> Result<String>) -> Result<()> {
        let path = self.system.root.path(keys::CLUSTER_AUTHORIZED_KEYS);
        let text = files::read_editable(&path)?.unwrap_or_default();
        let new = edit(&text)?;
        if new != text {
            pmxcfs::write_shared(&path, files::encode_lossless(&new))?;
        }
        // A key that was taken out must not open anything after a power cut.
        durability::sync_pmxcfs(&self.system.root)
    }

    fn wait_for_outcome(&self, connection: &NodeConnection<impl Write>) -> JoinOutcome {
        match connection.receive(self.scaled(JOIN_TIMEOUT)) {
            Received::Message(NodeMessage::Joined) => JoinOutcome::Joined,
            Received::Message(NodeMessage::Failed(why)) => {
                JoinOutcome::Failed(cias_site::describe_value(&why))
            }
            Received::Message(NodeMessage::Request(_)) => {
                JoinOutcome::Failed("the node asked again in the same session".to_owned())
            }
            Received::Invalid(error) => JoinOutcome::Failed(format!("{error:#}")),
            Received::Closed => JoinOutcome::Disconnected("its connection ended"),
            Received::TimedOut => JoinOutcome::Disconnected("12 minutes went by"),
        }
    }

    /// An unreadable `.members`, as during a restart of pmxcfs, shows no node.
    fn is_online(&self, name: &str) -> bool {
        Members::read(&self.system.root)
            .ok()
            .flatten()
            .is_some_and(|members| members.is_online(name))
    }

    /// Waits until `condition` holds, but no longer than `timeout`. Returns whether it holds.
    fn wait_until(&self, timeout: Duration, mut condition: impl FnMut() -> bool) -> bool {
        // A runner of its own cannot be interrupted, so the wait cannot fail: a join must be
        // confirmed or rolled back even if this process is asked to stop.
        let runner = programs::quiet_runner();
        let wait = Wait::new(&runner, self.scaled(timeout)).every(POLL_INTERVAL);
        wait.until(|| Ok(condition())).unwrap_or(false)
    }

    /// Is the node still online after the time in which a dead one would disappear?
    fn stays_online(&self, name: &str) -> bool {
        !self.wait_until(DEAD_NODE_TIMEOUT, || !self.is_online(name))
    }

    /// Waits until the cluster sees the node, and marks it as a member in the ledger. The write is
    /// retried, since quorum may be lost for a moment while a node joins.
    fn confirm_membership(&self, entry: &LedgerEntry) -> Result<()> {
        let name = &entry.identity.name;
        let seen = self.wait_until(MEMBER_VISIBLE_TIMEOUT, || self.is_online(name));
        if !seen {
            return Err(ErrorClass::Failed.error(format!(
                "{name} says that it has joined, and the cluster does not see it: {} did not list \
                 it as online within {} s",
                pmxcfs::MEMBERS_FILE,
                MEMBER_VISIBLE_TIMEOUT.as_secs()
            )));
        }

        let mut recorded = Ok(());
        self.wait_until(MEMBER_VISIBLE_TIMEOUT, || {
            recorded = self.mark_as_member(entry);
            recorded.is_ok()
        });
        recorded.with_context(|| format!("entering {name} as a member into the ledger"))
    }

    fn mark_as_member(&self, entry: &LedgerEntry) -> Result<()> {
        ledger_store::update(&self.system.root, |ledger| {
            ledger.set_state(entry.identity.address, LedgerState::Member);
            Ok(())
        })
    }

    /// Rolls the join back, and reports the failure to the log, the node and the administrator.
    fn abort_join(
        &self,
        request: &JoinRequest,
        entry: &LedgerEntry,
        key: &PublicKey,
        reason: &str,
        connection: &mut NodeConnection<impl Write>,
    ) {
        let name = &entry.identity.name;
        log::debug!("enrol: {reason}");
        // A dead node is still shown for a while. The node hears of the failure only after the
        // clean-up, so that it does not ask again before.
        self.wait_until(DEAD_NODE_TIMEOUT, || !self.is_online(name));
        let reason = match self.roll_back(entry, key) {
            Ok(()) => reason.to_owned(),
            Err(error) => format!(
                "{reason}; what it left cannot be taken back now, which the next try does: {error:#}"
            ),
        };

        connection.refuse(&reason, false);
        self.notify(Event::join_failed(
            self.site,
            name,
            &reason,
            &describe_server(request),
        ));
    }

    /// Removes a node that is not online from the cluster's configuration, and its key. A node that
    /// was a member before stays in the configuration. If another entry of the ledger has its name,
    /// nothing is removed, and this fails.
    fn roll_back(&self, entry: &LedgerEntry, key: &PublicKey) -> Result<()> {
        let root = &self.system.root;
        let name = &entry.identity.name;
        let members = Members::read_unless_down(root, LOCK_TIMEOUT)?;
        if members.is_some_and(|members| members.is_online(name)) {
            log::debug!("enrol: {name} is online, so nothing is taken back");
            return Ok(());
        }

        let nodes = conf::configured_nodes(root)?;
        if entry.state != LedgerState::Member && nodes.iter().any(|node| node == name) {
            self.require_unique_name(entry)?;
            self.regain_quorum(name, &nodes)?;
            log::debug!(
                "enrol: {name} is in the cluster's configuration and never joined: it is taken out"
            );
            self.system
                .runner
                .run(&pvecm::remove_node(name).timeout(PVECM_TIMEOUT))?;
        }

        // A key that this server was never admitted with is somebody else's.
        if self.is_servers_own_key(entry, key)? {
            self.edit_authorized_keys(|text| Ok(key.removed_from(text)))?;
        }
        Ok(())
    }

    /// Fails if another entry of the ledger has the same name, since the cluster knows nodes only
    /// by name, or if the ledger cannot be read.
    fn require_unique_name(&self, entry: &LedgerEntry) -> Result<()> {
        let ledger = ledger_store::read(&self.system.root)?;
        let Some(other) = ledger.namesake(&entry.identity) else {
            return Ok(());
        };
        Err(ErrorClass::Refused.error(format!(
            "the ledger has the name {} for {} too, as {} of machine {}, so the node of that name stays in the cluster: `pvecm nodes` shows it, \
             and a person decides whose it is",
            entry.identity.name,
            other.identity.address,
            other.state.name(),
            other.machine
        )))
    }

    /// Restores the quorum of a Master that was alone, and lost it to a node whose join failed.
    fn regain_quorum(&self, name: &str, nodes: &[String]) -> Result<()> {
        let root = &self.system.root;
        if !lost_quorum_to_newcomer(nodes, liveness::is_writable(root)) {
            return Ok(());
        }
        log::debug!("enrol: without {name} this Master is the only node: one vote is enough again");
        votes::accept_present(self.system)?;
        self.wait_until(DEAD_NODE_TIMEOUT, || liveness::is_writable(root));
        Ok(())
    }
}

/// The warning about a cluster that the node `name` is or will be in, if one is due.
fn join_warning(root: &Sysroot, members: &Members, name: &str) -> Option<String> {
    let has_own_qdevice = match qdevice::is_set_up_by_hand(root) {
        Ok(answer) => answer,
        Err(error) => return Some(format!("cannot check for a QDevice: {error:#}")),
    };
    if has_own_qdevice {
        return Some(format!(
            "{name} does not use the cluster's QDevice: {}",
            conf::QDEVICE_REMEDY
        ));
    }
    match capacity_for(cluster::of(root).size_limits, members, name) {
        ClusterCapacity::NearLimit(sentence) => Some(sentence),
        _ => None,
    }
}

/// Does a Master that was the only node lack quorum because the second node never arrived? Then
/// nobody else can have the second vote. With more nodes that is not certain, and an administrator
/// decides.
fn lost_quorum_to_newcomer(nodes: &[String], is_writable: bool) -> bool {
    !is_writable && nodes.len() == 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_vote_is_enough_only_for_a_master_alone_with_a_newcomer_that_never_came() {
        let nodes = |count: usize| {
            (0..count)
                .map(|number| format!("n{number}"))
                .collect::<Vec<_>>()
        };
        for (count, is_writable, wanted) in [
            (2, false, true),
            (2, true, false),
            (3, false, false),
            (1, false, false),
        ] {
            assert_eq!(
                lost_quorum_to_newcomer(&nodes(count), is_writable),
                wanted,
                "{count} {is_writable}"
            );
        }
    }
}

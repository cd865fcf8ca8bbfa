//! The events of which the administrator is notified, and their texts. No I/O.

use cias_host::text::{line, lines, message, truncate};
use cias_site::{NodeIdentity, Site};
use cias_status_page::format::describe_unreachable;
use serde::{Deserialize, Serialize};

/// What an administrator can do about another site that uses the same VRRP number.
pub const FOREIGN_VRRP_REMEDY: &str = "set `network.vrid` in the site file to another number, and apply that file with `cias site apply` while all nodes are up";

/// The variants' names are stored in `told.json`, and must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EventKind {
    /// The founder has created the cluster.
    Founded,
    /// A node is a member.
    Joined,
    /// The Master let a node in, but its join failed.
    NotJoined,
    /// The Master refused a server an identity, or did not let it join.
    Refused,
    /// A step failed on this node's way into the cluster.
    StepFailed,
    /// Nothing failed, but this node has been waiting for a while.
    StillWaits,
    /// Another founder or Master was heard.
    Rival,
    /// Another site sends VRRP messages with this site's number.
    ForeignVrrp,
    /// This server does nothing more until an administrator steps in.
    Stopped,
    /// A node has taken the Master's role over.
    MasterMoved,
    /// A node had the votes, and could not take over.
    TakeoverFailed,
    /// A former Master has changes that its successor did not get.
    ChangesLost,
    /// Guests were started on other nodes, or stay down.
    GuestsMoved,
    /// A node has left the cluster.
    Left,
    /// An unreachable node was removed.
    Removed,
    /// Nodes are unreachable, and an administrator must decide about them.
    NodesSilent,
    /// `cias doctor` or a probe has found something new.
    Findings,
    /// A problem that a probe had found has ended.
    Resolved,
    /// The cluster was created again.
    Rebuilt,
    /// The power seems to be off, or is back.
    Power,
    /// The watchdog of ha-manager has reset this node.
    Reset,
    /// A mount that hung was mounted again.
    Remounted,
    /// Entries of `router.toml` are past their last day.
    Expired,
    /// A test message, sent by `cias notify test`.
    Test,
}

impl EventKind {
    /// Whether each event of this kind should wake the administrator.
    fn is_failure(self) -> bool {
        matches!(
            self,
            Self::StepFailed
                | Self::Rival
                | Self::Stopped
                | Self::TakeoverFailed
                | Self::ChangesLost
                | Self::NodesSilent
                | Self::Power
                | Self::Reset
        )
    }
}

/// One notification. Our own JSON has every field but the subject and `is_failure`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    #[serde(rename = "event")]
    pub kind: EventKind,
    /// The event in one line.
    pub subject: String,
    /// The site's cluster.
    pub cluster: String,
    /// The node that the event is about.
    pub node: String,
    /// That node's role in the cluster.
    pub role: String,
    /// The step that failed, if the event is about one.
    pub step: Option<String>,
    /// Why, in one sentence.
    pub reason: String,
    /// When the next try is; `None` if there is none.
    pub next_try: Option<String>,
    /// What an administrator can do.
    #[serde(rename = "way_out")]
    pub remedy: String,
    /// Details of the machine, such as its MAC addresses, serial number and address, or a timeline.
    pub machine: Option<String>,
    /// When it happened, as in RFC 3339; empty until the event is first sent.
    #[serde(default)]
    pub time: String,
    /// A failure gets a higher priority than a warning, where the webhook's service has priorities.
    #[serde(default)]
    pub is_failure: bool,
}

/// In characters. Mail programs accept a header line with a subject of this length.
const MAX_SUBJECT_LENGTH: usize = 200;

/// The remedy for a refused or failed join: where to see who may join, and who tried.
const JOIN_REMEDY: &str =
    "`cias enrol list` on the Master shows who may join, /var/log/cias/enrol.log what was";

impl Event {
    fn new(kind: EventKind, site: &Site, who: (&str, &str), subject: &str, reason: &str) -> Self {
        let (node, role) = who;
        Self {
            kind,
            subject: subject.to_owned(),
            cluster: site.site.cluster_name.clone(),
            node: node.to_owned(),
            role: role.to_owned(),
            step: None,
            reason: reason.to_owned(),
            next_try: None,
            remedy: String::new(),
            machine: None,
            time: String::new(),
            is_failure: kind.is_failure(),
        }
    }

    /// An event of this node.
    fn local(kind: EventKind, site: &Site, here: &LocalNode, subject: &str, reason: &str) -> Self {
        Self::new(kind, site, (&here.node, &here.role), subject, reason)
    }

    fn with_remedy(mut self, remedy: &str) -> Self {
        remedy.clone_into(&mut self.remedy);
        self
    }

    /// Adds lines about a machine. Line breaks within one are escaped, so that a machine cannot
    /// forge lines.
    fn with_details(mut self, details: &[String]) -> Self {
        let escaped: Vec<String> = details.iter().map(|text| line(text)).collect();
        self.machine = Some(escaped.join("\n"));
        self
    }

    /// The cluster was created by the node `founder`.
    pub fn cluster_created(site: &Site, founder: &NodeIdentity) -> Self {
        let cluster = &site.site.cluster_name;
        let reason = format!(
            "The cluster {cluster} was created at {}, and assigns addresses from now on.",
            founder.address
        );
        let remedy = "nothing: servers installed from the same image join by themselves, and `cias status` shows them";
        let subject = format!("the cluster {cluster} was created");
        let who = (founder.fqdn.as_str(), "founder");
        Self::new(EventKind::Founded, site, who, &subject, &reason).with_remedy(remedy)
    }

    /// The node `name` is a member.
    pub fn joined(site: &Site, name: &str, machine: &[String]) -> Self {
        let reason = format!(
            "{name} is a member of the cluster {} now.",
            site.site.cluster_name
        );
        let subject = format!("{name} has joined");
        Self::new(EventKind::Joined, site, (name, "node"), &subject, &reason)
            .with_remedy("nothing")
            .with_details(machine)
    }

    /// The join of the node `name` failed.
    pub fn join_failed(site: &Site, name: &str, reason: &str, machine: &[String]) -> Self {
        let subject = format!("{name} has not joined");
        let mut event = Self::new(EventKind::NotJoined, site, (name, "node"), &subject, reason);
        event.next_try = next_join_attempt(false);
        event.with_remedy(JOIN_REMEDY).with_details(machine)
    }

    /// The Master refused the join of the server `name`, or a connection that never asked to join.
    pub fn join_refused(
        site: &Site,
        name: &str,
        kind: &str,
        reason: &str,
        is_final: bool,
        machine: &[String],
    ) -> Self {
        let subject = format!("{name} was refused ({kind})");
        let who = (name, "newcomer");
        let mut event = Self::new(EventKind::Refused, site, who, &subject, reason);
        event.next_try = next_join_attempt(is_final);
        event.with_remedy(JOIN_REMEDY).with_details(machine)
    }

    /// The Master refused an identity to a server, which therefore has no name yet.
    pub fn identity_refused(
        site: &Site,
        id: &str,
        reason: &str,
        is_final: bool,
        machine: &[String],
    ) -> Self {
        let subject = "a server was refused an address";
        let who = (&*format!("machine {id}"), "newcomer");
        let mut event = Self::new(EventKind::Refused, site, who, subject, reason);
        event.next_try = next_join_attempt(is_final);
        let remedy = "the server's console and `cias status` there show the reason; /var/log/cias/agent.log on the Master has each refusal";
        event.with_remedy(remedy).with_details(machine)
    }

    /// A step failed on this node, `here`.
    pub fn step_failed(site: &Site, here: &LocalNode, step: &str, reason: &str) -> Self {
        let subject = format!("{}: {step} failed", here.node);
        let event = Self::local(EventKind::StepFailed, site, here, &subject, reason);
        let remedy = "fix that, and run `cias run`; `cias status` shows how far the node has come, and /var/log/cias/firstboot.log has its commands";
        Self {
            step: Some(step.to_owned()),
            next_try: Some("at the next boot, or by `cias run`".to_owned()),
            remedy: remedy.to_owned(),
            ..event
        }
    }

    /// Marks the failed step as one that the agent retries by itself.
    #[must_use]
    pub fn with_automatic_retry(self) -> Self {
        Self {
            next_try: Some("by the agent, after 30 s and then pauses up to 10 minutes".to_owned()),
            ..self
        }
    }

    /// This node, `here`, has been at `step` for longer than expected.
    pub fn still_waits(site: &Site, here: &LocalNode, step: &str, reason: &str) -> Self {
        let subject = format!("{} still waits", here.node);
        let event = Self::local(EventKind::StillWaits, site, here, &subject, reason);
        let remedy = "nothing failed: it goes on by itself once what it waits for is there, `cias status` on that node shows it";
        Self {
            step: Some(step.to_owned()),
            next_try: Some("the node keeps trying".to_owned()),
            remedy: remedy.to_owned(),
            ..event
        }
    }

    /// This node, `here`, heard the founder or Master `other`.
    pub fn rival(site: &Site, here: &LocalNode, other: &str) -> Self {
        let subject = "another founder or Master is there";
        let reason = format!("{subject}: {other}");
        let remedy = "a lone founder without guests or data joins the other cluster by itself, and `cias status` on its console says what keeps it from that; of two larger clusters, a person decides which is to stay, and installs the servers of the other one again";
        Self::local(EventKind::Rival, site, here, subject, &reason).with_remedy(remedy)
    }

    /// This node, `here`, hears VRRP messages that have the site's number and are not the site's.
    pub fn foreign_vrrp(site: &Site, here: &LocalNode, reason: &str) -> Self {
        let subject = "another site uses this one's VRRP number";
        Self::local(EventKind::ForeignVrrp, site, here, subject, reason)
            .with_remedy(FOREIGN_VRRP_REMEDY)
    }

    /// This node, `here`, has stopped; `remedy` says how it can continue.
    pub fn stopped(site: &Site, here: &LocalNode, reason: &str, remedy: &str) -> Self {
        let subject = "this machine has stopped";
        Self::local(EventKind::Stopped, site, here, subject, reason).with_remedy(remedy)
    }

    /// This node, `here`, has become the Master in `term`.
    pub fn master_moved(site: &Site, here: &LocalNode, term: u64, timeline: &[String]) -> Self {
        let reason = format!(
            "{} has the Master's addresses and the metadata server, in term {term}.",
            here.node
        );
        let subject = format!("{} is the Master", here.node);
        Self::local(EventKind::MasterMoved, site, here, &subject, &reason)
            .with_remedy("`cias status` shows which nodes are unreachable")
            .with_details(timeline)
    }

    /// This Master, `here`, has failed over another node's guests; `lines` has one line for each
    /// guest.
    pub fn guests_moved(site: &Site, here: &LocalNode, lines: &[String]) -> Self {
        let subject = "guests have changed their node, or stay down";
        let reason = "Their node is unreachable, or no longer the Master.";
        let remedy =
            "check each guest that is named; `cias status` shows which nodes are unreachable";
        Self::local(EventKind::GuestsMoved, site, here, subject, reason)
            .with_remedy(remedy)
            .with_details(lines)
    }

    /// Puts the `counts` of what has become of the guests into the subject of a failover's event.
    #[must_use]
    pub fn with_guest_counts(self, counts: &str, is_failure: bool) -> Self {
        let subject = match self.kind {
            EventKind::GuestsMoved => counts.to_owned(),
            _ => format!("{}; {counts}", self.subject),
        };
        Self {
            subject,
            is_failure,
            ..self
        }
    }

    /// Begins the subject with the unreachable nodes that have caused the event.
    #[must_use]
    pub fn after_loss_of(self, nodes: &[String]) -> Self {
        Self {
            subject: format!("{}: {}", describe_unreachable(nodes), self.subject),
            is_failure: true,
            ..self
        }
    }

    /// This node, `here`, had a majority and could not take over.
    pub fn takeover_failed(
        site: &Site,
        here: &LocalNode,
        reason: &str,
        timeline: &[String],
    ) -> Self {
        let subject = format!("{} cannot take over as the Master", here.node);
        let remedy = "power on the last Master; if it is gone for good, `cias promote --alone` goes on with what is there";
        let mut event = Self::local(EventKind::TakeoverFailed, site, here, &subject, reason);
        event.next_try = Some("the nodes try in turn".to_owned());
        event.with_remedy(remedy).with_details(timeline)
    }

    /// This former Master, `here`, made `count` changes that nobody else has; `file` lists them.
    pub fn changes_lost(site: &Site, here: &LocalNode, count: usize, file: &str) -> Self {
        let reason = format!(
            "{} made {count} changes as the Master that its successor did not get.",
            here.node
        );
        let subject = "the last changes of a former Master are lost";
        let remedy = format!(
            "{file} on that node lists them: check the files that it names. The shipped MooseFS \
             has confirmed none of them to a guest, unless `cias promote --alone` was run or an \
             upgrade was under way"
        );
        Self::local(EventKind::ChangesLost, site, here, subject, &reason).with_remedy(&remedy)
    }

    /// What a command or a watcher on this node, `here`, has done or seen, with a line for each
    /// detail.
    pub fn report(
        kind: EventKind,
        site: &Site,
        here: &LocalNode,
        subject: &str,
        remedy: &str,
        lines: &[String],
    ) -> Self {
        Self::local(kind, site, here, subject, &format!("{subject}."))
            .with_remedy(remedy)
            .with_details(lines)
    }

    /// Somebody on this node, `here`, wants to see whether messages arrive.
    pub(crate) fn test(site: &Site, here: &LocalNode) -> Self {
        let reason = format!("Somebody called `cias notify test` on {}.", here.node);
        let subject = "a test of the notifications";
        Self::local(EventKind::Test, site, here, subject, &reason).with_remedy("nothing")
    }

    /// The event made safe for a mail: control characters are escaped, and only the reason and the
    /// machine's details may have several lines.
    pub(crate) fn escaped_for_mail(&self) -> Self {
        Self {
            kind: self.kind,
            subject: truncate(line(&self.subject), MAX_SUBJECT_LENGTH),
            cluster: line(&self.cluster),
            node: line(&self.node),
            role: line(&self.role),
            step: self.step.as_deref().map(line),
            reason: message(&self.reason),
            next_try: self.next_try.as_deref().map(line),
            remedy: line(&self.remedy),
            machine: self.machine.as_deref().map(lines),
            time: self.time.clone(),
            is_failure: self.is_failure,
        }
    }

    /// The mail's text.
    pub(crate) fn mail_body(&self) -> String {
        let field = |name: &str, value: &str| format!("{name:<10}{value}\n");
        let mut text = format!("{}\n\n", self.reason);
        text.push_str(&field("Node", &format!("{} ({})", self.node, self.role)));
        text.extend(self.step.as_deref().map(|step| field("Step", step)));
        text.extend(self.next_try.as_deref().map(|when| field("Retry", when)));
        text.push_str(&field("To do", &self.remedy));
        text.push_str(&field("Time", &self.time));
        if let Some(details) = &self.machine {
            text.extend(["\n", details, "\n"]);
        }
        text
    }

    /// The JSON body for a webhook.
    pub(crate) fn webhook_body(&self) -> serde_json::Value {
        serde_json::json!({
            "event": self.kind,
            "cluster": self.cluster,
            "node": self.node,
            "role": self.role,
            "step": self.step,
            "reason": self.reason,
            "next_try": self.next_try,
            "way_out": self.remedy,
            "machine": self.machine,
            "time": self.time,
        })
    }
}

/// The next try of a server that was refused; a final refusal has none.
fn next_join_attempt(is_final: bool) -> Option<String> {
    if is_final {
        None
    } else {
        Some("the server asks again by itself".to_owned())
    }
}

/// The node that sends an event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalNode {
    /// The node's FQDN; before it has one, the server's host name.
    pub node: String,
    pub role: String,
}

#[cfg(test)]
mod tests;

//! What the administrator is told, and in which words. Pure.

use serde::{Deserialize, Serialize};

use crate::host::text::{at_most, line, lines, message};
use crate::site::{NodeAddress, Site};

/// What a person can do about another site that uses the same VRRP number.
pub const OTHER_VRRP_WAY_OUT: &str = "`network.vrid` in /etc/cias/site.toml gives this site another number: set the same one on every node and start `cias run` there";

/// What happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// The founder has created the cluster.
    Founded,
    /// A node is a member.
    Joined,
    /// The Master let a node in, but its join failed.
    NotJoined,
    /// The Master refused a server a place, or did not let it join.
    Refused,
    /// A step failed on this node's way into the cluster.
    StepFailed,
    /// Nothing failed, but this node has been waiting for a while.
    StillWaits,
    /// Another founder or Master was heard.
    Rival,
    /// Another site sends VRRP messages with this site's number.
    ForeignVrrp,
    /// This machine does nothing more until a person has looked.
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
    /// A silent node was removed.
    Removed,
    /// Nodes are silent, and a person must decide about them.
    NodesSilent,
    /// `cias doctor` has found something new.
    Findings,
    /// The cluster was founded anew.
    Rebuilt,
    /// The power seems to be off, or is back.
    Power,
    /// A mount that hung was made anew.
    Remounted,
    /// A test message, sent by `cias notify test`.
    Test,
}

/// One event. A webhook gets all of it but the subject.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// What happened.
    pub event: Kind,
    /// The event in one line.
    pub subject: String,
    /// The site's cluster.
    pub cluster: String,
    /// The node that it is about.
    pub node: String,
    /// That node's role in the cluster.
    pub role: String,
    /// The step that failed, if the event is about one.
    pub step: Option<String>,
    /// Why, in one sentence.
    pub reason: String,
    /// When the next try is; `None` if there is none.
    pub next_try: Option<String>,
    /// What a person can do.
    pub way_out: String,
    /// Details of the machine, such as its MAC addresses, serial number and address, or a timeline.
    pub machine: Option<String>,
    /// When it happened, as in RFC 3339; empty until the event is first sent.
    #[serde(default)]
    pub time: String,
}

/// What a webhook gets.
#[derive(Serialize)]
struct Posted<'e> {
    event: Kind,
    cluster: &'e str,
    node: &'e str,
    role: &'e str,
    step: Option<&'e str>,
    reason: &'e str,
    next_try: Option<&'e str>,
    way_out: &'e str,
    machine: Option<&'e str>,
    time: &'e str,
}

/// The most characters of a subject: with the rest of its line, mail programs accept it.
const SUBJECT: usize = 200;

/// The way out of a refused or failed join: where to see who may join, and who tried.
const ENROL: &str =
    "`cias enrol list` on the Master shows who may join, /var/log/cias/enrol.log what was";

impl Event {
    fn new(
        event: Kind,
        site: &Site,
        (node, role): (&str, &str),
        subject: String,
        reason: &str,
    ) -> Self {
        Self {
            event,
            subject,
            cluster: site.site.cluster_name.clone(),
            node: node.to_owned(),
            role: role.to_owned(),
            step: None,
            reason: reason.to_owned(),
            next_try: None,
            way_out: String::new(),
            machine: None,
            time: String::new(),
        }
    }

    /// The cluster was created, with its founder at `place`.
    pub fn founded(site: &Site, place: &NodeAddress) -> Self {
        let cluster = &site.site.cluster_name;
        let reason = format!(
            "The cluster {cluster} was founded at {}, and gives places from now on.",
            place.address
        );
        let way_out = "nothing is to be done: servers installed from the same image join by themselves, `cias status` shows them";
        let subject = format!("the cluster {cluster} was founded");
        let event = Self::new(
            Kind::Founded,
            site,
            (&place.fqdn, "founder"),
            subject,
            &reason,
        );
        Self {
            way_out: way_out.to_owned(),
            ..event
        }
    }

    /// The node `name` is a member.
    pub fn joined(site: &Site, name: &str, machine: &[String]) -> Self {
        let reason = format!(
            "{name} is a member of the cluster {} now.",
            site.site.cluster_name
        );
        let event = Self::new(
            Kind::Joined,
            site,
            (name, "node"),
            format!("{name} has joined"),
            &reason,
        );
        Self {
            way_out: "nothing is to be done".to_owned(),
            machine: Some(about(machine)),
            ..event
        }
    }

    /// The join of the node `name` failed.
    pub fn not_joined(site: &Site, name: &str, reason: &str, machine: &[String]) -> Self {
        let subject = format!("{name} has not joined");
        let event = Self::new(Kind::NotJoined, site, (name, "node"), subject, reason);
        Self {
            next_try: Some("the server asks again by itself".to_owned()),
            way_out: ENROL.to_owned(),
            machine: Some(about(machine)),
            ..event
        }
    }

    /// The Master refused the join of the server `name`, or a connection that never asked to join.
    pub fn not_let_in(
        site: &Site,
        name: &str,
        kind: &str,
        reason: &str,
        is_final: bool,
        machine: &[String],
    ) -> Self {
        let subject = format!("{name} was refused ({kind})");
        let event = Self::new(Kind::Refused, site, (name, "newcomer"), subject, reason);
        let next_try = (!is_final).then(|| "the server asks again by itself".to_owned());
        Self {
            next_try,
            way_out: ENROL.to_owned(),
            machine: Some(about(machine)),
            ..event
        }
    }

    /// The Master had no place for a server, which has no name yet.
    pub fn no_place(
        site: &Site,
        id: &str,
        reason: &str,
        is_final: bool,
        machine: &[String],
    ) -> Self {
        let subject = "a server was refused a place".to_owned();
        let event = Self::new(
            Kind::Refused,
            site,
            (&format!("machine {id}"), "newcomer"),
            subject,
            reason,
        );
        let next_try = (!is_final).then(|| "the server asks again by itself".to_owned());
        let way_out = "the server's console and `cias status` there show the reason; /var/log/cias/agent.log on the Master has each refusal";
        Self {
            next_try,
            way_out: way_out.to_owned(),
            machine: Some(about(machine)),
            ..event
        }
    }

    /// A step failed on this node, `here`.
    pub fn step_failed(site: &Site, here: &Here, step: &str, reason: &str) -> Self {
        let subject = format!("{}: {step} failed", here.node);
        let event = Self::new(Kind::StepFailed, site, here.pair(), subject, reason);
        let way_out = "put that right and start `cias run`; `cias status` shows how far the node is, /var/log/cias/firstboot.log what was run";
        Self {
            step: Some(step.to_owned()),
            next_try: Some("at the next boot, or by `cias run`".to_owned()),
            way_out: way_out.to_owned(),
            ..event
        }
    }

    /// The same event for a step that the agent retries by itself.
    #[must_use]
    pub fn tried_again(self) -> Self {
        Self {
            next_try: Some("by the agent, after 30 s and then pauses up to 10 minutes".to_owned()),
            ..self
        }
    }

    /// This node, `here`, still waits after several tries; the next one is in `pause` seconds.
    pub fn still_waits(site: &Site, here: &Here, reason: &str, pause: u64) -> Self {
        let subject = format!("{} still waits", here.node);
        let event = Self::new(Kind::StillWaits, site, here.pair(), subject, reason);
        let way_out = "nothing failed: it goes on by itself once what it waits for is there, `cias status` on that node shows it";
        Self {
            next_try: Some(format!("in {pause} s")),
            way_out: way_out.to_owned(),
            ..event
        }
    }

    /// This node, `here`, heard the founder or Master `other`.
    pub fn rival(site: &Site, here: &Here, other: &str) -> Self {
        let subject = "another founder or Master is there".to_owned();
        let event = Self::new(
            Kind::Rival,
            site,
            here.pair(),
            subject.clone(),
            &format!("{subject}: {other}"),
        );
        let way_out = "a serving Master goes on, and of two neither touches the other: a person decides which cluster is to stay, docs/cluster.md tells what happens then";
        Self {
            way_out: way_out.to_owned(),
            ..event
        }
    }

    /// This node, `here`, hears VRRP messages that have the site's number and are not the site's.
    pub fn foreign_vrrp(site: &Site, here: &Here, reason: &str) -> Self {
        let subject = "another site uses this one's VRRP number".to_owned();
        let event = Self::new(Kind::ForeignVrrp, site, here.pair(), subject, reason);
        Self {
            way_out: OTHER_VRRP_WAY_OUT.to_owned(),
            ..event
        }
    }

    /// This node, `here`, has stopped; `way_out` is how it goes on.
    pub fn stopped(site: &Site, here: &Here, reason: &str, way_out: &str) -> Self {
        let subject = "this machine has stopped".to_owned();
        let event = Self::new(Kind::Stopped, site, here.pair(), subject, reason);
        Self {
            way_out: way_out.to_owned(),
            ..event
        }
    }

    /// This node, `here`, has become the Master in `reign`.
    pub fn master_moved(site: &Site, here: &Here, reign: u64, timeline: &[String]) -> Self {
        let reason = format!(
            "{} has the Master's addresses and the metadata server, in reign {reign}.",
            here.node
        );
        let event = Self::new(
            Kind::MasterMoved,
            site,
            here.pair(),
            format!("{} is the Master", here.node),
            &reason,
        );
        let way_out = "`cias status` shows which nodes are silent";
        Self {
            way_out: way_out.to_owned(),
            machine: Some(about(timeline)),
            ..event
        }
    }

    /// This Master, `here`, has seen to the guests of another node; `lines` has one for each.
    pub fn guests_moved(site: &Site, here: &Here, lines: &[String]) -> Self {
        let subject = "guests have changed their node, or stay down".to_owned();
        let event = Self::new(
            Kind::GuestsMoved,
            site,
            here.pair(),
            subject,
            "Their node is silent, or no longer the Master.",
        );
        let way_out = "check each guest that is named; `cias status` shows which nodes are silent";
        Self {
            way_out: way_out.to_owned(),
            machine: Some(about(lines)),
            ..event
        }
    }

    /// This node, `here`, had a majority and could not take over.
    pub fn takeover_failed(site: &Site, here: &Here, reason: &str, timeline: &[String]) -> Self {
        let subject = format!("{} cannot take over as the Master", here.node);
        let way_out = "switch the last Master on; if it is gone for good, `cias promote --alone` goes on with what is there";
        Self {
            next_try: Some("the nodes try in turn".to_owned()),
            way_out: way_out.to_owned(),
            machine: Some(about(timeline)),
            ..Self::new(Kind::TakeoverFailed, site, here.pair(), subject, reason)
        }
    }

    /// This former Master, `here`, made `count` changes that nobody else has; `file` lists them.
    pub fn changes_lost(site: &Site, here: &Here, count: usize, file: &str) -> Self {
        let reason = format!(
            "{} made {count} changes as the Master that its successor did not get.",
            here.node
        );
        let subject = "the last changes of a former Master are lost".to_owned();
        let way_out = format!("{file} on that node lists them: check the files that it names");
        Self {
            way_out,
            ..Self::new(Kind::ChangesLost, site, here.pair(), subject, &reason)
        }
    }

    /// What a command or a watcher on this node, `here`, has done or seen, with a line for each detail.
    pub fn report(
        kind: Kind,
        site: &Site,
        here: &Here,
        subject: &str,
        way_out: &str,
        lines: &[String],
    ) -> Self {
        let event = Self::new(
            kind,
            site,
            here.pair(),
            subject.to_owned(),
            &format!("{subject}."),
        );
        Self {
            way_out: way_out.to_owned(),
            machine: Some(about(lines)),
            ..event
        }
    }

    /// Somebody on this node, `here`, wants to see whether messages arrive.
    pub fn test(site: &Site, here: &Here) -> Self {
        let reason = format!("Somebody called `cias notify test` on {}.", here.node);
        let subject = "a test of the notifications".to_owned();
        let event = Self::new(Kind::Test, site, here.pair(), subject, &reason);
        Self {
            way_out: "nothing is to be done".to_owned(),
            ..event
        }
    }

    /// The event for a mail. Control characters from others are escaped, and only the reason and the
    /// machine's details may have several lines.
    pub(super) fn plain(&self) -> Self {
        let [subject, cluster, node, role, way_out] = [
            &self.subject,
            &self.cluster,
            &self.node,
            &self.role,
            &self.way_out,
        ]
        .map(|text| line(text));
        let reason = message(&self.reason);
        let [step, next_try] = [&self.step, &self.next_try].map(|text| text.as_deref().map(line));
        let subject = at_most(subject, SUBJECT);
        let machine = self.machine.as_deref().map(lines);
        let time = self.time.clone();
        Self {
            event: self.event,
            subject,
            cluster,
            node,
            role,
            step,
            reason,
            next_try,
            way_out,
            machine,
            time,
        }
    }

    /// The mail's text.
    pub fn body(&self) -> String {
        let line = |name: &str, value: &str| format!("{name:<10}{value}\n");
        let mut text = format!("{}\n\n", self.reason);
        text.push_str(&line("Node", &format!("{} ({})", self.node, self.role)));
        text.extend(self.step.as_deref().map(|step| line("Step", step)));
        text.push_str(&line(
            "Next try",
            self.next_try.as_deref().unwrap_or("none"),
        ));
        text.push_str(&line("Way out", &self.way_out));
        text.push_str(&line("Time", &self.time));
        text.extend(
            self.machine
                .as_deref()
                .map(|machine| format!("\n{machine}\n")),
        );
        text
    }

    /// What a webhook gets.
    pub fn posted(&self) -> serde_json::Result<Vec<u8>> {
        let Self {
            event,
            subject: _,
            cluster,
            node,
            role,
            step,
            reason,
            next_try,
            way_out,
            machine,
            time,
        } = self;
        serde_json::to_vec(&Posted {
            event: *event,
            cluster,
            node,
            role,
            step: step.as_deref(),
            reason,
            next_try: next_try.as_deref(),
            way_out,
            machine: machine.as_deref(),
            time,
        })
    }
}

/// Joins the lines about a machine. Line breaks within one are escaped, so that a machine cannot forge lines.
fn about(machine: &[String]) -> String {
    machine
        .iter()
        .map(|text| line(text))
        .collect::<Vec<_>>()
        .join("\n")
}

/// This node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Here {
    /// Its full name (FQDN); before it has one, the machine's host name.
    pub node: String,
    /// Its role in the cluster.
    pub role: String,
}

impl Here {
    fn pair(&self) -> (&str, &str) {
        (&self.node, &self.role)
    }
}

#[cfg(test)]
mod tests;

//! Who may join: `enrol.mode`, and the administrator's decisions about single servers. No I/O.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use anyhow::Result;
use cias_election::founder::MachineId;
use cias_site::{HardwareId, Site};
use serde::{Deserialize, Serialize};

/// A window that seems to be longer was opened by a wrong clock, and counts as closed.
pub const MAX_WINDOW_MINUTES: u32 = 1440;

/// What was decided about a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Approval {
    /// The server has asked, and nobody has answered yet.
    Pending,
    Approved,
    /// The server may not join, whatever the mode is.
    Denied,
}

impl Approval {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Approved => "approved",
            Self::Denied => "denied",
        }
    }
}

/// A server that has asked to join or was decided about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinApplication {
    pub machine: MachineId,
    #[serde(rename = "standing")]
    pub approval: Approval,
    /// The server's host name in the ledger.
    pub name: String,
    /// The server's address in the ledger.
    pub address: Ipv4Addr,
    /// NICs and serial number as the server reported them; empty until it has asked.
    #[serde(rename = "who")]
    pub hardware: HardwareId,
    /// When this was written, in Unix time.
    pub since: u64,
}

/// The enrolment state that all nodes share.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EnrolmentState {
    /// Until when the window is open, in Unix time; 0 if it is closed.
    pub(crate) window_open_until: u64,
    pub applications: BTreeMap<MachineId, JoinApplication>,
}

impl EnrolmentState {
    /// Is the window open at `now`, in Unix time?
    pub(crate) fn is_window_open(&self, now: u64) -> bool {
        now < self.window_open_until
            && self.window_open_until - now <= u64::from(MAX_WINDOW_MINUTES) * 60
    }
}

/// Whether a server may join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PolicyVerdict {
    Passes,
    /// Refused, with a keyword for the reason and the message.
    Refused(&'static str, String),
    /// An administrator must approve the server first, so its request is to be stored.
    NeedsApproval(String),
}

/// Applies the enrolment policy to the server that the ledger knows under `name`.
pub fn apply_policy(
    site: &Site,
    enrolment: &EnrolmentState,
    machine: MachineId,
    hardware: &HardwareId,
    name: &str,
    now: u64,
) -> Result<PolicyVerdict> {
    let approval = enrolment
        .applications
        .get(&machine)
        .map(|application| application.approval);
    if approval == Some(Approval::Denied) {
        return Ok(PolicyVerdict::Refused(
            "denied",
            format!(
                "{name} was denied by an administrator: `cias enrol approve {name}` on the Master lets it in"
            ),
        ));
    }

    Ok(match site.enrol.mode.as_str() {
        "open" => PolicyVerdict::Passes,
        "window" if enrolment.is_window_open(now) => PolicyVerdict::Passes,
        "window" => PolicyVerdict::Refused(
            "closed",
            "enrol.mode is \"window\", and the window is closed: `cias enrol open --minutes 30` on the Master opens it".to_owned(),
        ),
        "list" if site.matching_entry(hardware)?.is_some() => PolicyVerdict::Passes,
        "list" => {
            let ids = hardware_ids(&hardware.macs, hardware.serial.as_ref());
            PolicyVerdict::Refused(
                "unlisted",
                format!(
                    "enrol.mode is \"list\", and no [[nodes.machine]] in the Master's \
                     /etc/cias/site.toml has a MAC address or the serial number of this server \
                     ({}): add an entry there",
                    cias_site::describe_value(&ids.join(", "))
                ),
            )
        }
        // "approve". A mode that is unknown here would be treated the same, since asking an
        // administrator is safe.
        _ if approval == Some(Approval::Approved) => PolicyVerdict::Passes,
        _ => PolicyVerdict::NeedsApproval(format!(
            "enrol.mode is \"approve\", and nobody has approved {name} yet: `cias enrol approve {name}` on the Master lets it in"
        )),
    })
}

/// What an administrator knows a server by: its MAC addresses, and then its serial number.
pub fn hardware_ids<'a>(macs: &'a [String], serial: Option<&'a String>) -> Vec<&'a str> {
    macs.iter().chain(serial).map(String::as_str).collect()
}

#[cfg(test)]
mod tests {
    use cias_site::from_text;
    use cias_site::testing::example;

    use super::*;

    const ID: MachineId = MachineId([7; 16]);
    const NOW: u64 = 1_400_000_000;

    fn admissions(until: u64, approval: Option<Approval>) -> EnrolmentState {
        let application = approval.map(|approval| JoinApplication {
            machine: ID,
            approval,
            name: "pve-a-1-1".into(),
            address: [10, 254, 1, 1].into(),
            hardware: HardwareId::default(),
            since: 1,
        });
        EnrolmentState {
            window_open_until: until,
            applications: application.into_iter().map(|found| (ID, found)).collect(),
        }
    }

    #[test]
    fn each_mode_with_each_approval() {
        let day = u64::from(MAX_WINDOW_MINUTES) * 60;
        let listed = HardwareId {
            macs: vec!["52:54:00:00:00:01".into()],
            serial: None,
        };
        let by_serial = HardwareId {
            macs: vec!["52:54:00:00:00:09".into()],
            serial: Some("S1".into()),
        };
        let other = HardwareId {
            macs: vec!["52:54:00:00:00:02".into()],
            serial: None,
        };
        let approved = Some(Approval::Approved);
        let denied = Some(Approval::Denied);
        let pending = Some(Approval::Pending);
        for (mode, until, approval, hardware, wanted) in [
            ("open", 0, None, &other, "passes"),
            ("open", 0, denied, &other, "denied"),
            ("open", 0, pending, &other, "passes"),
            ("window", 0, None, &other, "closed"),
            ("window", NOW, None, &other, "closed"),
            ("window", NOW + 1, None, &other, "passes"),
            ("window", NOW + day, None, &other, "passes"),
            ("window", NOW + day + 1, None, &other, "closed"),
            ("window", NOW + 60, denied, &other, "denied"),
            ("window", 0, approved, &other, "closed"),
            ("list", 0, None, &listed, "passes"),
            ("list", 0, None, &by_serial, "passes"),
            ("list", 0, None, &other, "unlisted"),
            ("list", 0, approved, &other, "unlisted"),
            ("list", 0, denied, &listed, "denied"),
            ("approve", 0, None, &listed, "pends"),
            ("approve", 0, pending, &listed, "pends"),
            ("approve", 0, approved, &other, "passes"),
            ("approve", 0, denied, &other, "denied"),
        ] {
            let text = example()
                + &format!(
                    "[enrol]\nmode = \"{mode}\"\n[[nodes.machine]]\nmac = \"52:54:00:00:00:01\"\n"
                )
                + "[[nodes.machine]]\nserial = \"S1\"\n";
            let site = from_text(&text).unwrap();
            let verdict = apply_policy(
                &site,
                &admissions(until, approval),
                ID,
                hardware,
                "pve-a-1-1",
                NOW,
            )
            .unwrap();
            let found = match &verdict {
                PolicyVerdict::Passes => "passes",
                PolicyVerdict::Refused(kind, _) => kind,
                PolicyVerdict::NeedsApproval(_) => "pends",
            };
            assert_eq!(found, wanted, "{mode} {until} {approval:?} {verdict:?}");
        }
    }
}

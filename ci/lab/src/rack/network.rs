//! Faults of the rack's switch. They are rules in its bridge, so links stay up and a fault outlasts
//! a reboot.

use anyhow::Result;
use cias_host::runner::Command;

use super::Rack;

/// Frames that the switch can drop. The numbers are those of servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Traffic {
    /// Both directions of a server's port.
    Port(usize),
    /// What goes to a server: it sends, but does not receive.
    To(usize),
    /// What comes from a server: it receives, but nobody hears it.
    From(usize),
    /// What the first server sends to the second one.
    Between(usize, usize),
    /// Corosync's UDP traffic between all servers.
    Corosync,
    /// Corosync's UDP traffic from and to one server.
    CorosyncOf(usize),
    /// Everything.
    All,
}

const COROSYNC_MATCH: &str = "ether type ip udp dport 5404-5405";

impl Rack<'_> {
    /// Makes the switch drop this traffic until [`Self::pass_traffic`].
    pub(crate) fn drop_traffic(&self, traffic: Traffic) -> Result<()> {
        let from = |index: usize| format!("iifname {}", self.servers[index].port());
        let to = |index: usize| format!("oifname {}", self.servers[index].port());
        let conditions = match traffic {
            Traffic::Port(index) => vec![from(index), to(index)],
            Traffic::To(index) => vec![to(index)],
            Traffic::From(index) => vec![from(index)],
            Traffic::Between(sender, receiver) => {
                vec![format!("{} {}", from(sender), to(receiver))]
            }
            Traffic::Corosync => vec![COROSYNC_MATCH.to_owned()],
            Traffic::CorosyncOf(index) => [from(index), to(index)]
                .map(|port| format!("{port} {COROSYNC_MATCH}"))
                .into(),
            Traffic::All => vec![String::new()],
        };

        let mut lines = vec![format!("table bridge {} {{", table_name(traffic))];
        // The hooks `input` and `output` see the lab's own traffic, such as mail.
        for hook in ["input", "forward", "output"] {
            lines.push(format!(
                "chain on_{hook} {{ type filter hook {hook} priority 0;"
            ));
            lines.extend(
                conditions
                    .iter()
                    .map(|condition| format!("{condition} drop")),
            );
            lines.push("}".to_owned());
        }
        lines.push("}".to_owned());
        self.nft(&lines.join("\n"))
    }

    /// Ends a fault of [`Self::drop_traffic`], if it is there. Other faults stay.
    pub(crate) fn pass_traffic(&self, traffic: Traffic) -> Result<()> {
        let table = table_name(traffic);
        self.nft(&format!(
            "add table bridge {table}\ndelete table bridge {table}"
        ))
    }

    fn nft(&self, script: &str) -> Result<()> {
        self.net.run(
            &Command::new("nft")
                .args(["-f", "-"])
                .stdin(format!("{script}\n")),
        )?;
        Ok(())
    }
}

/// Each fault has a table of its own.
fn table_name(traffic: Traffic) -> String {
    format!("drop_{traffic:?}").replace(|c: char| !c.is_ascii_alphanumeric(), "_")
}

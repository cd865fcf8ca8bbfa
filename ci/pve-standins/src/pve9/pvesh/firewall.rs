//! A stand-in for /cluster/firewall/rules, which only adds rules. Read in the source.

use anyhow::Result;

use crate::etc_pve;
use crate::host::Host;
use crate::pve9::options::Options;
use crate::pve9::read_text;

const CLUSTER_FIREWALL: &str = "/etc/pve/firewall/cluster.fw";
const RULES_HEADING: &str = "[RULES]\n";

pub const RULE_OPTIONS: &str = "action dport enable proto source type";

/// A new rule comes before all others, and is disabled unless the options say otherwise.
pub fn create_rule(host: &Host, options: &Options) -> Result<()> {
    options.require_one_of("type", &["in", "out"])?;
    options.require_one_of("action", &["ACCEPT", "DROP", "REJECT"])?;

    let mark = if options.is_on("enable") { "" } else { "|" };
    let direction = options.text("type").to_uppercase();
    let mut words = vec![format!("{mark}{direction} {}", options.text("action"))];
    for (name, flag) in [("source", "-source"), ("proto", "-p"), ("dport", "-dport")] {
        words.extend(options.get(name).map(|value| format!("{flag} {value}")));
    }

    let text = read_text(host, CLUSTER_FIREWALL);
    let (before, rules) = text.split_once(RULES_HEADING).unwrap_or((&text, ""));
    let new_text = format!("{before}{RULES_HEADING}{}\n{rules}", words.join(" "));
    etc_pve::write(&host.path(CLUSTER_FIREWALL), new_text.as_bytes())
}

//! This node's subscription of Proxmox VE 9 (docs/dev/facts-pve-9.md 6.4). A record shows which keys
//! CIAS has entered, so that an administrator's key stays.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, bail};
use cias_host::files;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use serde::{Deserialize, Serialize};

use crate::json_file::{JsonFile, Strict};

const RECORD: JsonFile<SubscriptionRecord, Strict> =
    JsonFile::local("/var/lib/cias/subscription.json", 0o600);

/// Runs `pvesubscription` with the arguments on standard input, where `ps` does not show the key.
/// Its messages go to standard output, which is not logged.
const WITH_HIDDEN_ARGUMENTS: &str =
    r#"open(STDERR, ">&STDOUT"); chomp(@ARGV = <STDIN>); require "/usr/bin/pvesubscription""#;

/// Guests may wait to be started meanwhile.
const SHOP_TIMEOUT: Duration = Duration::from_secs(45);

#[derive(Default, Serialize, Deserialize)]
struct SubscriptionRecord {
    /// Proxmox VE stores a key before it asks the shop, and so keeps one that has failed.
    entered: BTreeSet<String>,
    activated: Option<String>,
}

/// The key that the node has, whoever has entered it.
pub fn current_key(root: &Sysroot) -> Result<Option<String>> {
    let text = files::read_editable(&root.path("/etc/subscription"))?;
    Ok(text.and_then(|text| text.lines().next().map(str::to_owned)))
}

/// Whether `key` is still to be entered. One that was active once is not, because the administrator
/// may have replaced or deleted it since. Fails if the administrator's key is in its way.
pub fn is_due(root: &Sysroot, key: &str) -> Result<bool> {
    let record = RECORD.read_or_default(root)?;
    if record.activated.as_deref() == Some(key) {
        return Ok(false);
    }
    if current_key(root)?.is_some_and(|found| found != key && !record.entered.contains(&found)) {
        bail!("the node has another key: run `pvesubscription delete` there");
    }
    Ok(true)
}

/// Enters `key`, and fails unless Proxmox's shop accepts it.
pub fn activate(system: &System, key: &str) -> Result<()> {
    let root = &system.root;
    RECORD.update(root, |record| {
        record.entered.insert(key.to_owned());
        record.activated = None;
    })?;

    // Entering a key again would undo its offline activation.
    if current_key(root)?.as_deref() != Some(key) || find_refusal(system)?.is_some() {
        let set = Command::new("perl")
            .args(["-e", WITH_HIDDEN_ARGUMENTS])
            .stdin(format!("set\n{key}\n"))
            .timeout(SHOP_TIMEOUT);
        let output = system.runner.output(&set)?;
        let failure = match output.code {
            0 => find_refusal(system)?,
            _ => Some(output.stdout.trim().replace('\n', "; ")),
        };
        if let Some(failure) = failure {
            bail!("`pvesubscription` says {}", failure.replace(key, "the key"));
        }
    }
    RECORD.update(root, |record| record.activated = Some(key.to_owned()))
}

/// Why the subscription is not active. `set` exits with 0 even if the shop refuses the key.
fn find_refusal(system: &System) -> Result<Option<String>> {
    let get = Command::new("pvesubscription").arg("get");
    let output = system.runner.run(&get)?.stdout;
    let verdict: Vec<&str> = output
        .lines()
        .filter(|line| line.starts_with("status:") || line.starts_with("message:"))
        .collect();
    Ok((!verdict.contains(&"status: active")).then(|| verdict.join(", ")))
}

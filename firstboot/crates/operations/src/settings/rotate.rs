//! `cias rotate`: replaces the site's secrets on all nodes.

use std::path::Path;

use anyhow::{Context, Result};
use cias_cluster::enrol::{kept_key, returning};
use cias_cluster::peers::ClusterPeer;
use cias_cluster::site_file;
use cias_guests::gateway::rotation as gateway_keys;
use cias_host::hex;
use cias_host::outcome::{self, ErrorClass};
use cias_host::runner::Command;
use cias_host::system::Sysroot;
use cias_host::{files, parallel};
use cias_platform::cluster::durability;
use cias_platform::json_file::{JsonFile, Strict};
use cias_platform::pmxcfs::cias::FORMER_KEYS;
use cias_platform::{access, capabilities, pmxcfs};
use cias_setup::provision::declared;
use cias_site::gateway::GatewayKind;
use cias_site::keys::REMOVED_JOIN_KEY;
use cias_site::vrid::virtual_router_id;
use cias_site::{Site, installed};
use cias_state::unfinished::ROTATION_IN_PROGRESS;
use cias_storage::moosefs::key_rounds;
use sha2::{Digest, Sha256};
use toml_edit::{DocumentMut, value};

use super::{api_tokens, ticket_key};
use crate::common::local_node::{Confirmation, LocalNode, confirm, refused};
use crate::common::report::OperationReport;
use crate::common::request::{self, NewSecrets};

static ROTATION_FILE: JsonFile<NewSecrets, Strict> = JsonFile::local(ROTATION_IN_PROGRESS, 0o600);

/// How many of the most recent former keys still get an answer from the Master.
const MAX_FORMER_KEYS: usize = 8;

/// The site keys that old media may have.
pub fn former_keys(root: &Sysroot) -> Vec<String> {
    root.read_trimmed(FORMER_KEYS)
        .unwrap_or_default()
        .lines()
        .rev()
        .take(MAX_FORMER_KEYS)
        .map(str::to_owned)
        .collect()
}

/// Replaces the secrets, and writes the site file for new install media to `out`.
pub fn run(
    local_node: &LocalNode,
    out: &Path,
    confirmation: Confirmation,
) -> Result<OperationReport> {
    let root = local_node.root;
    let _lock = local_node.lock_operations()?;
    let members = local_node.refresh_peers()?;

    // Continue an interrupted rotation, unless another node has rotated the secrets since.
    let current_key = &local_node.site.secrets.key;
    let interrupted = read_interrupted(root)?.filter(|secrets| {
        secrets.former_site_key == *current_key || secrets.site_key() == current_key
    });
    let was_written_by = |secrets: &NewSecrets| {
        std::fs::read_to_string(out).is_ok_and(|text| text.contains(secrets.site_key()))
    };
    let is_taken = out
        .try_exists()
        .with_context(|| format!("reading {}", out.display()))?;
    if is_taken && !interrupted.as_ref().is_some_and(was_written_by) {
        return Err(refused(format!(
            "{} is there already: move it away, or name another file with --out",
            out.display()
        )));
    }
    require_all_ready(local_node, &members)?;

    let mut plan = plan_rotation(local_node, members.len(), out);
    if !confirm(confirmation, &plan, "yes")? {
        return Ok(plan);
    }

    let mut secrets = match interrupted {
        Some(secrets) => secrets,
        None => generate_secrets(local_node)?,
    };
    ROTATION_FILE.write(root, &secrets)?;
    files::write(out, site_file_with_secrets(local_node, &secrets)?, 0o600)?;

    // The private join key belongs on install media only, never on a node.
    for (name, secret) in &mut secrets.values {
        if name == "join_key" {
            REMOVED_JOIN_KEY.clone_into(secret);
        }
    }
    kept_key::remove(root)?;
    returning::revoke_all(root)?;
    key_rounds::ask_for_new_key(root)?;
    distribute_secrets(local_node, &members, &secrets)?;

    plan.follow_ups
        .extend(ticket_key::rotate(local_node, &members)?);
    // Last, because the administrator's own session may pass through the gateway VM.
    if let Some(master) = members.last() {
        plan.follow_ups
            .extend(rotate_gateway_keys(local_node, master)?);
    }

    let mut report = OperationReport::from_steps([format!(
        "all {} nodes have the new secrets, and old media are refused",
        members.len()
    )]);
    report.follow_ups = plan.follow_ups;
    confirm_new_tokens(root, &mut report)?;
    ROTATION_FILE.remove(root)?;
    Ok(report)
}

/// Every node must answer: one that kept the old key would be cut off.
fn require_all_ready(local_node: &LocalNode, members: &[ClusterPeer]) -> Result<()> {
    let mut versions = Vec::new();
    for peer in members {
        versions.push(local_node.request(peer, request::GetVersions)?.installed);
    }
    if local_node.site.api_user.is_empty() {
        return Ok(());
    }
    api_tokens::require_one_version(&versions)
}

/// The Master's step only warns if Proxmox VE has not taken a token's new secret.
fn confirm_new_tokens(root: &Sysroot, report: &mut OperationReport) -> Result<()> {
    let site = installed::load(root)?;
    if site.api_user.is_empty() {
        return Ok(());
    }

    let conflicts = declared::require_api_users_applied(root, &site)
        .context("an old API token may still be valid: run `cias rotate` here again")?;
    if conflicts.is_empty() {
        let step = "the site's API tokens have new secrets, and the old ones are refused";
        report.steps.push(step.to_owned());
    }
    report.follow_ups.extend(conflicts);
    Ok(())
}

/// The keys of the secrets that are on old media, and that only the administrator can replace.
fn unchanged_secrets(site: &Site) -> Vec<&'static str> {
    let secrets = &site.secrets;
    let keys = [
        ("site.root_password_hash", true),
        (
            "site.secrets.gateway_password_hash",
            secrets.gateway_password_hash.is_some(),
        ),
        (
            "site.secrets.relay_password",
            secrets.relay_password.is_some(),
        ),
        ("site.secrets.http_proxy", secrets.http_proxy.is_some()),
        (
            "site.secrets.subscription",
            !secrets.subscription.is_empty(),
        ),
        ("site.secrets.storage", !secrets.storage.is_empty()),
        ("notify.webhook", site.notify.webhook.is_some()),
    ];
    keys.into_iter()
        .filter_map(|(key, is_set)| is_set.then_some(key))
        .collect()
}

/// The secrets of an interrupted rotation, which some nodes may have already.
fn read_interrupted(root: &Sysroot) -> Result<Option<NewSecrets>> {
    match ROTATION_FILE.read(root) {
        // The parser's message could quote a secret.
        Err(error) if error.is::<serde_json::Error>() => Err(refused(format!(
            "{ROTATION_IN_PROGRESS} is damaged: remove it to begin a new rotation"
        ))),
        secrets => secrets,
    }
}

fn plan_rotation(local_node: &LocalNode, node_count: usize, out: &Path) -> OperationReport {
    let mut plan = OperationReport::from_steps([format!(
        "all {node_count} nodes get a new site key, join key, enrolment key and VRRP password; writers may wait for some seconds"
    )]);
    plan.steps.push(
        "Proxmox VE gets a new ticket key: everybody has to log in to its web interface again"
            .to_owned(),
    );
    if key_rounds::is_proof_off(local_node.root).is_ok_and(|is_off| !is_off) {
        let step = "the nodes replace the storage key, which takes a minute and stops nothing";
        plan.steps.push(step.to_owned());
    }
    if let Some(gateway) = &local_node.site.gateway {
        let step = match gateway.kind {
            GatewayKind::Appliance => {
                "the gateway VM is shut down, gets new keys and is started: the LAN is cut off from the WAN meanwhile"
            }
            GatewayKind::Zentyal3 => "the Master gets a new key for its login to the gateway VM",
        };
        plan.steps.push(step.to_owned());
    }

    plan.follow_ups.push(format!(
        "take {} off this node and build new media with it: it has the only copy of the join key",
        out.display()
    ));
    for user in &local_node.site.api_user {
        let token = access::token_id(&user.name, &user.token);
        plan.steps
            .push(format!("the API token {token} gets a new secret"));
        plan.follow_ups.push(format!(
            "give the programs that use {token} its new secret, from that file"
        ));
    }
    plan.follow_ups.push(format!(
        "not changed, although old media have them: {}; put new values into that file, and run `cias site apply` with it",
        unchanged_secrets(&local_node.site).join(", ")
    ));
    if let Some(witness) = local_node.site.network.witness {
        plan.follow_ups.push(format!(
            "give the witness at {witness} its new key: `cias witness --print-key`"
        ));
    }
    plan
}

/// Installs the secrets on all `members`, of which the Master is the last.
fn distribute_secrets(
    local_node: &LocalNode,
    members: &[ClusterPeer],
    secrets: &NewSecrets,
) -> Result<()> {
    let root = local_node.root;
    let former = files::read_editable(&root.path(FORMER_KEYS))?.unwrap_or_default();

    // With two VRRP passwords on the wire, two nodes would take the VIP.
    for peer in members {
        local_node.request(peer, request::StopKeepalived)?;
    }

    if !former.contains(&secrets.former_site_key) {
        pmxcfs::write_shared(
            &root.path(FORMER_KEYS),
            format!("{former}{}\n", secrets.former_site_key),
        )?;
    }
    durability::sync_pmxcfs(root)?;

    // All nodes at once, because electors with different keys do not hear each other.
    let replies = parallel::parallel_map(members, members.len(), |peer| {
        local_node.request(peer, request::InstallSecrets(secrets.clone()))
    });
    let effect = if capabilities::of(root).fences_guests {
        "their guests may be frozen"
    } else {
        "there may be no Master"
    };
    outcome::join_errors(replies).with_context(|| {
        format!("not all nodes have the new keys, and {effect}: run `cias rotate` here again")
    })?;

    for peer in members.iter().rev() {
        log::info!("{} sets its services up again", peer.name);
        local_node.request(peer, request::Converge)?;
    }
    Ok(())
}

/// Replaces the keys of the gateway VM, and returns what is left to the administrator.
fn rotate_gateway_keys(local_node: &LocalNode, master: &ClusterPeer) -> Result<Option<String>> {
    let Some(gateway) = &local_node.site.gateway else {
        return Ok(None);
    };
    if gateway.kind == GatewayKind::Zentyal3 {
        let public = gateway_keys::replace_login_key(local_node.system)?;
        return Ok(Some(format!(
            "in the gateway VM, replace the line that ends in cias-gateway in root's .ssh/authorized_keys by `{}`, and make new host keys",
            public.trim()
        )));
    }

    gateway_keys::discard_keys(local_node.root)?;
    log::info!("{} gives the gateway VM its new keys", master.name);
    let reason = match local_node.request(master, request::Converge) {
        Err(error) if ErrorClass::of(&error) == ErrorClass::Interrupted => return Err(error),
        Err(error) => format!("{error:#}"),
        Ok(()) if gateway_keys::are_new_keys_in_use(local_node.root)? => return Ok(None),
        Ok(()) => format!("it is not on {}, or did not come up", master.name),
    };
    Ok(Some(format!(
        "the gateway VM may still have its old keys, and gets no changes of router.toml ({reason}): run `cias run` on the Master once the VM is there"
    )))
}

fn generate_secrets(local_node: &LocalNode) -> Result<NewSecrets> {
    let random = cias_host::random::bytes::<64>()?;
    let [key, password] =
        [&random[..32], &random[32..]].map(|bytes| hex::encode(Sha256::digest(bytes)));
    // The disk key stays: data disks that are moved, or outlive an installation, must not look like
    // another site's.
    let disk_key = local_node.site.secrets.data_disk_key();
    let mut values = vec![
        ("key".to_owned(), key),
        ("vrrp_password".to_owned(), password[..8].to_owned()),
        ("disk_key".to_owned(), disk_key.to_owned()),
    ];

    let scratch = local_node.root.path("/run/cias/rotation");
    files::remove_dir_all(&scratch)?;
    files::create_dir(&scratch, 0o700)?;
    for name in ["join_key", "enrol_host_key"] {
        let file = scratch.join(name);
        let options = [
            "-q", "-t", "ecdsa", "-b", "256", "-m", "PEM", "-N", "", "-C", name, "-f",
        ];
        let generate = Command::new("ssh-keygen")
            .args(options)
            .arg(file.display().to_string());
        local_node.system.runner.run(&generate)?;
        values.push((name.to_owned(), std::fs::read_to_string(&file)?));
        let public = std::fs::read_to_string(file.with_extension("pub"))?;
        values.push((format!("{name}_public"), public.trim().to_owned()));
    }
    files::remove_dir_all(&scratch)?;

    Ok(NewSecrets {
        former_site_key: local_node.site.secrets.key.clone(),
        values,
    })
}

/// This node's site file with these secrets. The virtual router ID was derived from the old key, so
/// it is written out to keep it.
fn site_file_with_secrets(local_node: &LocalNode, secrets: &NewSecrets) -> Result<String> {
    let mut document: DocumentMut = local_node.read_site_text()?.parse()?;
    for (key, secret) in &secrets.values {
        document["site"]["secrets"][key] = value(secret);
    }
    api_tokens::replace_secrets(&mut document, secrets.site_key())?;
    document["network"]["vrid"] = value(i64::from(virtual_router_id(&local_node.site)?));
    Ok(document.to_string())
}

pub(crate) fn install_secrets(local_node: &LocalNode, secrets: &NewSecrets) -> Result<()> {
    let text = site_file_with_secrets(local_node, secrets)?;
    local_node.restart_daemons_after(|| site_file::replace(local_node.root, &text))
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;

    use super::*;

    #[test]
    fn a_damaged_rotation_is_neither_replaced_nor_quoted() {
        let tree = Tree::from_text(&format!("{ROTATION_IN_PROGRESS} = \"secret\"\n"));
        let error = format!("{:#}", read_interrupted(&tree.root()).err().unwrap());
        assert!(error.contains("is damaged") && !error.contains("secret"));
    }

    #[test]
    fn unreadable_former_keys_are_not_overwritten() {
        let tree = Tree::from_text(&format!("{FORMER_KEYS}/\n"));
        let fake = Fake::default();
        let system = fake.on(tree.root());
        let secrets = NewSecrets {
            former_site_key: "old".to_owned(),
            values: Vec::new(),
        };
        let error = distribute_secrets(&LocalNode::example(&system), &[], &secrets).unwrap_err();
        assert!(error.to_string().starts_with("reading"), "{error}");
    }
}

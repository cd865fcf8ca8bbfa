//! `cias rotate`: replaces the site's secrets on all nodes.

use std::io::Read;
use std::path::Path;

use anyhow::{Context, Result};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use toml_edit::{DocumentMut, value};

use super::apply;
use super::member::{Manner, Member, Outcome, refused};
use super::order::Order;
use super::ticket_key;
use crate::cluster::disk;
use crate::cluster::enrol::returning;
use crate::cluster::peers::Peer;
use crate::host::outcome::Class;
use crate::host::runner::Command;
use crate::host::system::Sysroot;
use crate::host::{crew, files, outcome};
use crate::services::gateway::rotation as gateway_keys;
use crate::services::keepalived::conf::vrid;
use crate::site::gateway::Kind;
use crate::site::keys::FORGOTTEN;
use crate::site::{self, installed};

/// The new secrets, until all nodes have them.
const UNDER_WAY: &str = "/var/lib/cias/rotation.json";

/// The site keys of before, one on each line.
const FORMER: &str = "/etc/pve/priv/cias/former-keys";

/// So many of the last ones still get an answer from the Master.
const ANSWERED: usize = 8;

/// New values for `site.secrets`, with the site key that they replace.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Keys {
    former: String,
    values: Vec<(String, String)>,
}

impl Keys {
    /// The new site key.
    fn key(&self) -> &str {
        self.values
            .iter()
            .find(|(name, _)| name == "key")
            .map_or("", |(_, key)| key)
    }
}

/// The site keys that old media may have.
pub fn former_keys(root: &Sysroot) -> Vec<String> {
    root.attribute(FORMER)
        .unwrap_or_default()
        .lines()
        .rev()
        .take(ANSWERED)
        .map(str::to_owned)
        .collect()
}

/// Rotates, and writes the site file for new media to `out`.
pub fn run(member: &Member, out: &Path, manner: Manner) -> Result<Outcome> {
    let root = member.root;
    let _lock = member.lock()?;
    let members = member.members()?;
    // Another node may have rotated since.
    let begun = root
        .json::<Keys>(UNDER_WAY)
        .filter(|keys| [&*keys.former, keys.key()].contains(&&*member.site.secrets.key));
    let is_own =
        |keys: &Keys| std::fs::read_to_string(out).is_ok_and(|text| text.contains(keys.key()));
    if out.exists() && !begun.as_ref().is_some_and(is_own) {
        return Err(refused(format!(
            "{} is there already: move it away, or name another file with --out",
            out.display()
        )));
    }
    // A node that kept the old key would be cut off.
    members
        .iter()
        .try_for_each(|peer| member.order::<IgnoredAny>(peer, Order::Version).map(drop))?;
    let mut plan = Outcome::of([format!(
        "all {} nodes get a new site key, join key, enrolment key and VRRP password; writers may wait for some seconds",
        members.len()
    )]);
    plan.steps.push(
        "Proxmox VE gets a new ticket key: everybody has to log in to its web interface again"
            .to_owned(),
    );
    plan.steps.extend(member.site.gateway.as_ref().map(|gateway| match gateway.kind {
        Kind::Appliance => "the gateway VM is shut down, gets new keys and is started: the LAN is cut off from the WAN meanwhile".to_owned(),
        Kind::Zentyal3 => "the Master gets a new key for its login to the gateway VM".to_owned(),
    }));
    plan.left.push(format!(
        "take {} off this node and build new media with it: it has the only copy of the join key",
        out.display()
    ));
    plan.left.extend(member.site.network.witness.map(|witness| {
        format!("give the witness at {witness} its new key: `cias witness --print-key`")
    }));
    if !member.may_begin(manner, &plan, "yes")? {
        return Ok(plan);
    }
    let mut keys = begun.map_or_else(|| draw(member), Ok)?;
    files::write(&root.path(UNDER_WAY), serde_json::to_vec(&keys)?, 0o600)?;
    files::write(out, with_keys(member, &keys)?, 0o600)?;
    keys.values
        .iter_mut()
        .filter(|(key, _)| key == "join_key")
        .for_each(|(_, secret)| FORGOTTEN.clone_into(secret));
    returning::forget_all(root)?;
    // With two passwords on the wire two nodes would take the Master's addresses.
    members
        .iter()
        .try_for_each(|peer| member.order::<()>(peer, Order::RestKeepalived))?;
    let former = root.text(FORMER).unwrap_or_default();
    if !former.contains(&keys.former) {
        files::write_shared(&root.path(FORMER), format!("{former}{}\n", keys.former))?;
    }
    disk::sync(root)?;
    // All at once, since guards with different keys do not hear each other.
    let changed = outcome::all(crew::each(&members, members.len(), |peer| {
        member.order(peer, Order::Rekey(keys.clone()))
    }));
    changed.context(
        "not all nodes have the new keys, and their guests may be frozen: run `cias rotate` here again",
    )?;
    for peer in members.iter().rev() {
        member.say(&format!("{} sets its services up anew", peer.name));
        member.order::<()>(peer, Order::Converge)?;
    }

    plan.left.extend(ticket_key::rotate(member, &members)?);
    // Last, because the administrator's own session may pass through the gateway VM.
    if let Some(master) = members.last() {
        plan.left.extend(rotate_gateway_keys(member, master)?);
    }

    files::remove(&root.path(UNDER_WAY))?;
    Ok(Outcome {
        steps: vec![format!(
            "all {} nodes have the new secrets, and old media are refused",
            members.len()
        )],
        left: plan.left,
    })
}

/// Replaces the keys of the gateway VM, and returns what is left to the administrator.
fn rotate_gateway_keys(member: &Member, master: &Peer) -> Result<Option<String>> {
    let Some(gateway) = &member.site.gateway else {
        return Ok(None);
    };
    if gateway.kind == Kind::Zentyal3 {
        let public = gateway_keys::replace_login_key(member.system)?;
        return Ok(Some(format!(
            "in the gateway VM, replace the line that ends in cias-gateway in root's .ssh/authorized_keys by `{}`, and make new host keys",
            public.trim()
        )));
    }

    gateway_keys::discard(member.root)?;
    member.say(&format!(
        "{} gives the gateway VM its new keys",
        master.name
    ));
    let reason = match member.order::<()>(master, Order::Converge) {
        Err(error) if Class::of(&error) == Class::Interrupted => return Err(error),
        Err(error) => format!("{error:#}"),
        Ok(()) if gateway_keys::are_in_force(member.root)? => return Ok(None),
        Ok(()) => format!("it is not on {}, or did not come up", master.name),
    };
    Ok(Some(format!(
        "the gateway VM may still have its old keys, and gets no changes of router.toml ({reason}): run `cias run` on the Master once the VM is there"
    )))
}

fn draw(member: &Member) -> Result<Keys> {
    let mut random = [0; 64];
    std::fs::File::open("/dev/urandom")
        .and_then(|mut file| file.read_exact(&mut random))
        .context("reading /dev/urandom")?;
    let [key, password] =
        [&random[..32], &random[32..]].map(|bytes| format!("{:x}", Sha256::digest(bytes)));
    let mut values = vec![
        ("key".to_owned(), key),
        ("vrrp_password".to_owned(), password[..8].to_owned()),
    ];
    // Data disks that are moved, or outlive an installation, must not pass for another site's.
    values.push((
        "disk_key".to_owned(),
        member.site.secrets.key_of_disks().to_owned(),
    ));
    let folder = member.root.path("/run/cias/rotation");
    files::remove_folder(&folder)?;
    files::make_folder(&folder, 0o700)?;
    for name in ["join_key", "enrol_host_key"] {
        let file = folder.join(name);
        let options = [
            "-q", "-t", "ecdsa", "-b", "256", "-m", "PEM", "-N", "", "-C", name, "-f",
        ];
        member.system.runner.run(
            &Command::new("ssh-keygen")
                .args(options)
                .arg(file.display().to_string()),
        )?;
        values.push((name.to_owned(), std::fs::read_to_string(&file)?));
        values.push((
            format!("{name}_public"),
            std::fs::read_to_string(file.with_extension("pub"))?
                .trim()
                .to_owned(),
        ));
    }
    files::remove_folder(&folder)?;
    Ok(Keys {
        former: member.site.secrets.key.clone(),
        values,
    })
}

/// This node's site file with these secrets. The number of VRRP stays, although it followed from the old key.
fn with_keys(member: &Member, keys: &Keys) -> Result<String> {
    let mut document: DocumentMut = site::load_of_node(&member.root.path(installed::FILE))?
        .text
        .parse()?;
    for (key, secret) in &keys.values {
        document["site"]["secrets"][key] = value(secret);
    }
    document["network"]["vrid"] = value(i64::from(vrid(&member.site)?));
    Ok(document.to_string())
}

/// Puts the secrets into this node's site file.
pub(super) fn rekey(member: &Member, keys: &Keys) -> Result<()> {
    apply::install(member, &with_keys(member, keys)?)
}

//! What the new cluster takes from the lost cluster's site file.
//!
//! A recovery restores the records of what that file had applied. Beside them, the file of older
//! install media would count as a change, and would undo the restored settings.

use anyhow::Result;
use cias_cluster::site_file;
use cias_cluster::site_file::merge::with_keys_of;
use cias_host::system::Sysroot;
use cias_site::installed::SITE_FILE;
use cias_site::schema::{Effect, SITE_KEYS};

/// The keys behind the restored settings, and those of alerts and automatic actions. The others
/// depend on the servers and their cables, or run programs, and are left to `cias site apply`.
const RECOVERED_KEYS: [&str; 16] = [
    "api_user",
    "backup",
    "guests",
    "moosefs.goal",
    "moosefs.trash_time",
    "nas",
    "notify",
    "power",
    "proxmox.vip_name",
    "site.mail",
    "site.secrets.api_user",
    "site.secrets.http_proxy",
    "site.secrets.relay_password",
    "site.secrets.storage",
    "storage",
    "watch",
];

/// The restored gateway VM would otherwise get the media's password again.
const GATEWAY_LOGIN_KEYS: [&str; 2] = ["gateway.admin", "site.secrets.gateway_password_hash"];

/// A site file, and how it differs from another. It has no `Debug`, because it holds secrets.
pub(super) struct ChangedSite {
    pub(super) text: String,
    pub(super) changed_keys: Vec<String>,
}

impl ChangedSite {
    fn new(root: &Sysroot, old: &str, text: String) -> Result<Self> {
        let changes = cias_site::changes::between(
            &site_file::parse(root, old)?,
            &site_file::parse(root, &text)?,
        )?;
        Ok(Self {
            text,
            changed_keys: changes.into_iter().map(|change| change.name).collect(),
        })
    }
}

/// This node's site file with the [`RECOVERED_KEYS`] of the `lost` one.
pub(super) fn recovered(root: &Sysroot, lost: &str) -> Result<ChangedSite> {
    let own = root.read_text(SITE_FILE)?;
    let mut keys = RECOVERED_KEYS.to_vec();
    if site_file::parse(root, &own)?.gateway.is_some() {
        keys.extend(GATEWAY_LOGIN_KEYS);
    }
    ChangedSite::new(root, &own, with_keys_of(&own, lost, &keys)?)
}

/// The `lost` file for `cias site apply` after the recovery, with the new cluster's values of the
/// keys that this command cannot change.
pub(super) fn left_to_apply(root: &Sysroot, lost: &str) -> Result<ChangedSite> {
    let fixed = SITE_KEYS
        .iter()
        .filter(|key| matches!(key.effect, Effect::Never | Effect::ByRotation));
    let keys: Vec<&str> = fixed.map(|key| key.path).chain(["role.founder"]).collect();
    let own = recovered(root, lost)?.text;
    ChangedSite::new(root, &own, with_keys_of(lost, &own, &keys)?)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::put;
    use cias_site::testing::example;

    use super::*;

    fn node_with(more: &str) -> Tree {
        let tree = Tree::from_text("/run/cias/\n");
        put(&tree.root().path(SITE_FILE), example() + more);
        tree
    }

    #[test]
    fn settings_are_added_replaced_and_removed_in_any_spelling_and_the_servers_keys_stay() {
        let tree = node_with(
            "[disks]\nenable = false\n[backup]\nretention = 'keep-last=2'\n\
             [notify]\nwebhook = 'http://revoked.example.com'\n",
        );
        let base = example() + "[[nas]]\nname = 'far'\naddress = '10.253.1.1'\n";
        let tables = "[moosefs]\ngoal = 3\n[backup]\nretention = 'keep-last=30'\n";
        let inline = "moosefs.goal = 3\nbackup = { retention = 'keep-last=30' }\n";
        for lost in [format!("{base}{tables}"), format!("{inline}{base}")] {
            let recovered = recovered(&tree.root(), &lost).unwrap();
            assert_eq!(
                recovered.changed_keys,
                ["backup.retention", "moosefs.goal", "nas", "notify.webhook"]
            );
            let rest = left_to_apply(&tree.root(), &lost).unwrap();
            assert_eq!(rest.changed_keys, ["disks.enable"]);
        }
    }

    #[test]
    fn the_file_to_apply_has_the_new_founder_and_the_medias_key() {
        let tree = node_with("[role]\nfounder = { serial = 'NEW' }\n");
        let lost = example().replace("5a5a", "6b6b")
            + "[role.founder]\nmac = '52:54:00:00:00:01'\n[network]\nntp = ['10.0.0.9']\n";
        let rest = left_to_apply(&tree.root(), &lost).unwrap();
        assert_eq!(rest.changed_keys, ["network.ntp"]);
    }

    #[test]
    fn the_gateway_keeps_its_last_password() {
        let gateway = "[gateway]\nkind = 'appliance'\nproxmox_address = '192.0.2.2'\n\
                       netmask = '255.255.255.0'\ngateway = '192.0.2.1'\n";
        let hash = format!(
            "gateway_password_hash = '$6$salt${}'\n[install]",
            "b".repeat(86)
        );
        let lost = example().replace("[install]", &hash) + gateway;
        let recovered = recovered(&node_with(gateway).root(), &lost).unwrap();
        assert_eq!(
            recovered.changed_keys,
            ["site.secrets.gateway_password_hash"]
        );
    }
}

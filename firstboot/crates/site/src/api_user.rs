//! `[[api_user]]`: users of Proxmox VE's API, each with a role and a token.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::reader::{TableReader, most_similar};
use crate::schema::Effect::AtOnce;
use crate::schema::declare;
use crate::values::{Validated, accept_if, is_proxmox_id};

/// The roles that Proxmox VE 9 defines itself (docs/dev/facts-pve-9.md 6.4).
#[rustfmt::skip]
pub(crate) const BUILT_IN_ROLES: &[&str] = &[
    "Administrator", "NoAccess", "PVEAdmin", "PVEAuditor", "PVEDatastoreAdmin", "PVEDatastoreUser",
    "PVEMappingAdmin", "PVEMappingUser", "PVEPoolAdmin", "PVEPoolUser", "PVESDNAdmin", "PVESDNUser",
    "PVESysAdmin", "PVETemplateUser", "PVEUserAdmin", "PVEVMAdmin", "PVEVMUser",
];

const PRIVILEGES: &str = "Datastore.Allocate Datastore.AllocateSpace Datastore.AllocateTemplate \
    Datastore.Audit Group.Allocate Mapping.Audit Mapping.Modify Mapping.Use Permissions.Modify \
    Pool.Allocate Pool.Audit Realm.Allocate Realm.AllocateUser SDN.Allocate SDN.Audit SDN.Use \
    Sys.AccessNetwork Sys.Audit Sys.Console Sys.Incoming Sys.Modify Sys.PowerMgmt Sys.Syslog \
    User.Modify VM.Allocate VM.Audit VM.Backup VM.Clone VM.Config.CDROM VM.Config.CPU \
    VM.Config.Cloudinit VM.Config.Disk VM.Config.HWType VM.Config.Memory VM.Config.Network \
    VM.Config.Options VM.Console VM.GuestAgent.Audit VM.GuestAgent.FileRead \
    VM.GuestAgent.FileSystemMgmt VM.GuestAgent.FileWrite VM.GuestAgent.Unrestricted VM.Migrate \
    VM.PowerMgmt VM.Replicate VM.Snapshot VM.Snapshot.Rollback";

#[derive(Clone, Debug, Serialize)]
pub struct ApiUserConfig {
    /// Such as `terraform@pve`.
    pub name: String,
    /// The user has it on the whole cluster.
    pub role: String,
    /// Those of a role that this entry defines; otherwise empty.
    pub privileges: BTreeSet<String>,
    /// The token's name.
    pub token: String,
}

pub(crate) fn read(section: &TableReader) -> ApiUserConfig {
    ApiUserConfig {
        name: declare(section, "name", AtOnce)
            .means(
                "a [user for Terraform or Ansible](../how-to/add-an-api-user.md) on Proxmox VE 9",
            )
            .required("a user such as terraform@pve", user_name)
            .unwrap_or_default(),
        role: declare(section, "role", AtOnce)
            .means("the user's role on the whole cluster, such as `PVEAdmin`")
            .required("a role such as PVEAdmin", identifier)
            .unwrap_or_default(),
        privileges: declare(section, "privileges", AtOnce)
            .means("the privileges of that role, if it is a new one")
            .with_example("VM.Audit")
            .list(privilege)
            .into_iter()
            .collect(),
        token: declare(section, "token", AtOnce)
            .means("the name of the user's API token")
            .required("a name for the token, such as ci", identifier)
            .unwrap_or_default(),
    }
}

/// The tokens' secrets by the name of their user. `secrets` is `[site.secrets]`.
pub(crate) fn read_secrets(secrets: &TableReader) -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    for section in secrets.rows("api_user") {
        let name = declare(&section, "name", AtOnce)
            .means("the `[[api_user]]` that this secret belongs to")
            .required("the name of an [[api_user]]", user_name);
        let secret = declare(&section, "token_secret", AtOnce)
            .means("the secret of that user's token")
            .secret(WANTED_SECRET, token_secret);
        section.finish();

        let Some(name) = name else { continue };
        if all.contains_key(&name) {
            section.report_problem(
                "name",
                format!("this is a second entry for {name}"),
                "remove one of them",
            );
        }
        all.insert(name, secret);
    }
    all
}

fn user_name(text: &str) -> Validated<String> {
    let is_valid = text.strip_suffix("@pve").is_some_and(is_proxmox_id);
    accept_if(
        is_valid,
        text,
        "a user of the realm pve, such as terraform@pve",
    )
}

fn identifier(text: &str) -> Validated<String> {
    accept_if(
        is_proxmox_id(text),
        text,
        "2 to 60 letters, digits, dashes, dots and underscores, beginning with a letter",
    )
}

fn privilege(text: &str) -> Validated<String> {
    let nearest = most_similar(text, PRIVILEGES.split(' '), 0.0).unwrap_or_default();
    let wanted = format!("a privilege of Proxmox VE 9 such as {nearest}");
    accept_if(nearest == text, text, &wanted)
}

const WANTED_SECRET: &str = "a random UUID, as `cat /proc/sys/kernel/random/uuid` prints it";

/// Proxmox VE would take any word, but Terraform's providers check for a UUID.
fn token_secret(text: &str) -> Validated<String> {
    let is_valid = text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
        && text.chars().all(|c| c == '-' || c.is_ascii_hexdigit());
    accept_if(is_valid, text, WANTED_SECRET)
}

//! Renders a new site file, and the optional second file with its secrets. Pure, except for the
//! fresh secrets.

use anyhow::Result;
use toml_edit::Value;

use super::admin_networks;
use super::answers::SiteAnswers;
use super::gateway::GatewayAnswers;
use super::keys;
use super::template::{fill_template, replace_line, set_in_section, set_unless_default, shorten};

/// How to treat a file with secrets.
const SECRETS_WARNING: &str =
    "# It holds secrets: keep it at mode 0600, and keep a copy where you keep root passwords.";

/// Where a password hash comes from.
const HASH_COMMENT: &str = "# $6$ or $5$, as `openssl passwd -6` makes it";

/// The site file and, if `secrets_file` names one, the file with its secrets.
pub(crate) fn render(
    given: &SiteAnswers,
    secrets_file: Option<&str>,
) -> Result<(String, Option<String>)> {
    let join = keys::generate_key_pair("cias-join")?;
    let host = keys::generate_key_pair("cias-enrol")?;
    let key = keys::generate_site_key()?;
    let vrrp = keys::generate_vrrp_password()?;

    let gateway_password = given.gateway.as_ref().and_then(GatewayAnswers::secret_line);
    let secrets = fill_template(
        include_str!("../../../../overlay/templates/secrets.toml"),
        &[
            ("key", &key),
            ("join_key", &join.private),
            ("join_key_public", &join.public),
            ("enrol_host_key", &host.private),
            ("enrol_host_key_public", &host.public),
            ("vrrp_password", &vrrp),
            ("gateway_password", &gateway_password.unwrap_or_default()),
        ],
    );

    let hash = format!(
        "{HASH_COMMENT}\nroot_password_hash = \"{}\"",
        given.root_hash
    );
    let site = |root: &str, care: &str, secrets: &str| {
        let eula = given.accepts_eula.to_string();
        let values = [
            ("domain", &*given.domain),
            ("mail", &given.mail),
            ("eula", &eula),
        ];
        let parts = [("root", root), ("care", care), ("secrets", secrets)];
        let mut site = fill_template(&site_template(given), &[values, parts].concat());

        // Last, because a model or a serial number may look like a placeholder.
        if let Some(founder) = &given.founder {
            site = replace_line(&site, "#~ founder.serial = ", founder);
        }
        site = given.system_disk.apply_to(&site);
        if let Some(ceph) = given.ceph {
            site = set_in_section(&site, "ceph", "cephfs", ceph.has_cephfs);
            site = set_in_section(&site, "ceph", "release", ceph.release.name());
        }
        site = given.storage.apply_to(&site);
        if let Some(export) = &given.backup_storage {
            site = export.add_to(&site, "backup", &["iso", "vztmpl", "backup"]);
        }
        for imported in &given.imported {
            site = set_in_section(&site, imported.section, imported.key, &imported.value);
        }
        if let Some(keys) = &given.ssh_keys {
            site = set_in_section(&site, "site", "ssh_keys", Value::from_iter(keys));
        }
        if given.is_short { shorten(&site) } else { site }
    };

    Ok(match secrets_file {
        None => (site(&hash, SECRETS_WARNING, &format!("{secrets}\n")), None),
        Some(name) => {
            let root = format!(
                "# The second file, at mode 0600\nsecrets_file = {}",
                Value::from(name)
            );
            let care = format!("# Its secrets are in {name}, in the same directory.");
            let secrets_text = format!(
                "# The secrets of a site, for its site file.\n{SECRETS_WARNING}\n[site]\n{hash}\n\n{secrets}"
            );
            (site(&root, &care, ""), Some(secrets_text))
        }
    })
}

/// The template of the site file, with the keys set that have no placeholder.
fn site_template(given: &SiteAnswers) -> String {
    let mut site = given
        .addresses
        .apply_to(include_str!("../../../../overlay/templates/site.toml"));
    for (key, value) in [("timezone", &given.timezone), ("keyboard", &given.keyboard)] {
        site = set_unless_default(&site, key, &format!("{key} = \"{value}\""));
    }
    if let Some(version) = given.version {
        site = set_in_section(&site, "proxmox", "version", version.number());
    }
    site = set_in_section(&site, "install", "filesystem", given.filesystem.name());
    if let Some(repository) = &given.repository {
        site = set_in_section(&site, "proxmox", "repository", repository);
    }
    for (key, value) in &given.lan {
        site = set_in_section(&site, "network", key, value);
    }
    site = given.names.apply_to(&site);
    site = set_in_section(&site, "install.disk", "erase_data", given.erases_data);
    site = admin_networks::apply_to(&site, &given.admin_networks);
    site = given.automatic.apply_to(&site);
    match &given.gateway {
        Some(gateway) => gateway.apply_to(&site),
        None => site,
    }
}

#[cfg(test)]
mod tests {
    use cias_site::ProxmoxVersion;

    use super::*;
    use crate::commands::init::automatic::AutomaticArgs;
    use crate::commands::init::disk;
    use crate::commands::init::disk::SystemDiskRule;
    use crate::commands::init::names::NameArgs;
    use crate::commands::init::network::{DEFAULT_GATEWAY, SiteAddresses};
    use crate::commands::init::questions::Prompter;
    use crate::commands::init::storage::SharedStorage;
    use crate::source::family;

    fn complete() -> SiteAnswers {
        behind(DEFAULT_GATEWAY)
    }

    fn behind(gateway: &str) -> SiteAnswers {
        let mut addresses = SiteAddresses::for_gateway(gateway).unwrap();
        SiteAnswers {
            domain: "example.com".into(),
            lan: Vec::new(),
            mail: "a@example.com".into(),
            root_hash: format!("$6$salt${}", "a".repeat(86)),
            names: NameArgs::default()
                .resolve(&Prompter::Unattended, &mut addresses)
                .unwrap(),
            addresses,
            storage: SharedStorage::DataDisks { copies: 2 },
            ceph: None,
            backup_storage: None,
            ssh_keys: None,
            version: None,
            repository: None,
            imported: Vec::new(),
            is_short: false,
            filesystem: cias_site::SystemFilesystem::Ext4,
            system_disk: SystemDiskRule::parse(disk::DEFAULT_RULE).unwrap(),
            erases_data: false,
            timezone: "Europe/Berlin".into(),
            keyboard: "en-us".into(),
            founder: None,
            accepts_eula: true,
            gateway: None,
            admin_networks: Vec::new(),
            automatic: AutomaticArgs::default()
                .resolve(
                    &Prompter::Unattended,
                    family::of_version(ProxmoxVersion::Pve3),
                    None,
                )
                .unwrap(),
        }
    }

    #[test]
    fn a_new_site_has_ext4_for_its_system_and_three_copies_on_request() {
        for (answer, copies) in [
            ("disks", 2),
            ("disks,copies=3", 3),
            ("system-disk=20,copies=3", 3),
        ] {
            let given = SiteAnswers {
                storage: SharedStorage::parse(answer, ProxmoxVersion::Pve3).unwrap(),
                ..complete()
            };
            let site = cias_site::from_text(&render(&given, None).unwrap().0).unwrap();
            assert_eq!(site.moosefs.goal, copies);
            assert_eq!(site.install.filesystem.name(), "ext4");
        }
        for wrong in ["none,copies=3", "nfs=nas:/a,copies=3", "disks,copies=1"] {
            assert!(
                SharedStorage::parse(wrong, ProxmoxVersion::Pve3).is_err(),
                "{wrong}"
            );
        }
    }

    #[test]
    fn the_file_is_valid_but_for_what_only_the_user_knows() {
        let (text, second) = render(&complete(), None).unwrap();
        assert!(second.is_none());
        // Three mail addresses and the name of a UPS.
        assert_eq!(
            text.matches('@').count(),
            4,
            "a placeholder is left: {text}"
        );
        cias_site::from_text(&text).unwrap();
        let empty = SiteAnswers {
            mail: String::new(),
            root_hash: String::new(),
            accepts_eula: false,
            ..complete()
        };
        let text = render(&empty, None).unwrap().0;
        let keys: Vec<String> = cias_site::from_text(&text)
            .unwrap_err()
            .into_iter()
            .map(|finding| finding.key)
            .collect();
        assert_eq!(
            keys,
            [
                "site.mail",
                "site.root_password_hash",
                "install.accept_eula"
            ]
        );
    }

    #[test]
    fn servers_wait_for_the_lan_only_behind_a_router_of_the_user() {
        for (gateway, waits) in [("192.168.1.1/24", true), (DEFAULT_GATEWAY, false)] {
            let text = render(&behind(gateway), None).unwrap().0;
            let site = cias_site::from_text(&text).unwrap();
            assert_eq!(site.role.wait_for_lan, waits, "{gateway}");
        }
    }

    /// The file with `mark` removed from all keys and sections that it comments out.
    fn uncommented(text: &str, mark: &str) -> String {
        let key = |line: &str| match line.strip_prefix(mark) {
            Some(rest)
                if rest.starts_with('[')
                    || rest
                        .split_once(" = ")
                        .is_some_and(|(key, _)| !key.contains(' ')) =>
            {
                format!("{rest}\n")
            }
            _ => format!("{line}\n"),
        };
        text.lines().map(key).collect::<Vec<_>>().concat()
    }

    #[test]
    fn what_the_comments_call_defaults_are_the_defaults_behind_each_gateway() {
        for gateway in [
            DEFAULT_GATEWAY,
            "10.0.0.1/8",
            "192.168.1.1/24",
            "172.16.4.254/12",
            "10.0.5.9/29",
        ] {
            let text = render(&behind(gateway), None).unwrap().0;
            let defaults = uncommented(&text, "# ");
            assert!(
                defaults.lines().count() == text.lines().count() && defaults.contains("\ngoal")
            );
            let read = |text: &str| {
                cias_site::from_text(text).unwrap_or_else(|found| panic!("{gateway}: {found:?}"))
            };
            let json = |text: &str| serde_json::to_string_pretty(&read(text)).unwrap();
            assert_eq!(json(&defaults), json(&text), "{gateway}");
            let lan = read(&text).network.lan;
            assert!(
                gateway.ends_with(&format!("/{}", lan.prefix))
                    && lan.has_host_address(read(&text).network.gateway)
            );
        }
    }

    #[test]
    fn a_site_with_a_range_means_the_same_when_short_and_with_its_defaults_set() {
        for gateway in [
            DEFAULT_GATEWAY,
            "192.168.1.1/24",
            "192.168.1.252/24",
            "10.0.5.9/29",
        ] {
            let mut given = behind(gateway);
            let range = given.addresses.suggested_range();
            let vip = given.addresses.suggested_vip(range).unwrap();
            given.addresses.choose(range, vip);
            let full = render(&given, None).unwrap().0;

            let json =
                |text: &str| serde_json::to_value(cias_site::from_text(text).unwrap()).unwrap();
            assert_eq!(json(&shorten(&full)), json(&full), "{gateway}");
            assert_eq!(json(&uncommented(&full, "# ")), json(&full), "{gateway}");
        }
    }

    #[test]
    fn each_rule_for_the_system_disk_sets_its_key_and_no_other() {
        for (rule, wanted) in [
            ("smallest", Some(("pick", "smallest"))),
            ("largest", Some(("pick", "largest"))),
            ("first", Some(("pick", "first"))),
            ("only", None),
            ("/dev/cciss/c0d0", Some(("path", "/dev/cciss/c0d0"))),
            (
                "model=INTEL \"@mail@\"*",
                Some(("model", "INTEL \"@mail@\"*")),
            ),
            ("serial=S3Z=1", Some(("serial", "S3Z=1"))),
            (
                "wwn=0x5000c500a1b2c3d5",
                Some(("wwn", "0x5000c500a1b2c3d5")),
            ),
        ] {
            let given = SiteAnswers {
                system_disk: SystemDiskRule::parse(rule).unwrap(),
                ..complete()
            };
            let site = cias_site::from_text(&render(&given, None).unwrap().0).unwrap();

            let filter = serde_json::to_value(&site.install.disk).unwrap();
            let keys = filter.as_object().unwrap().iter();
            let set: Vec<_> = keys
                .filter_map(|(key, value)| Some((key.as_str(), value.as_str()?)))
                .collect();
            assert_eq!(set, Vec::from_iter(wanted), "{rule}");
        }
    }

    #[test]
    fn the_name_of_a_second_file_is_written_as_toml_whatever_it_is() {
        for name in [
            "keys.toml",
            "it's \"mine\".toml",
            "Schlu\u{308}ssel\u{200b}.toml",
            "@secrets@",
            "a\\b",
        ] {
            let text = render(&complete(), Some(name)).unwrap().0;
            let site: toml_edit::DocumentMut = text.parse().unwrap();
            assert_eq!(site["site"]["secrets_file"].as_str(), Some(name));
        }
    }

    #[test]
    fn the_examples_in_the_comments_are_valid() {
        let text = render(&complete(), None).unwrap().0;
        let examples = uncommented(&text, "#~ ");
        assert!(!examples.lines().any(|line| line.starts_with("#~")));
        let site = cias_site::from_text(&examples).unwrap();
        assert_eq!((site.nodes.machine.len(), site.nas.len()), (1, 1));
    }
}

//! Renders a new site file, and the optional second file with its secrets. Pure, except for the
//! fresh secrets.

use anyhow::Result;
use toml_edit::Value;

use super::gateway::Gateway;
use super::given::Given;
use super::keys;

/// How to treat a file with secrets.
const CARE: &str =
    "# It holds secrets: keep it at mode 0600, and keep a copy where you keep root passwords.";

/// Where a password hash comes from.
const HASH_NOTE: &str = "# $6$ or $5$, as `openssl passwd -6` makes it";

/// How long a new site keeps deleted files, in seconds. With `MooseFS`'s own default of a day, the
/// disk of a deleted guest would take up space for that long.
const TRASH_TIME: u32 = 3600;

/// The site file and, if `secrets_file` names one, the file with its secrets.
pub fn render(given: &Given, secrets_file: Option<&str>) -> Result<(String, Option<String>)> {
    let join = keys::pair("cias-join")?;
    let host = keys::pair("cias-enrol")?;
    let key = keys::hexadecimal()?;
    let vrrp = keys::word()?;

    let secrets = fill(
        include_str!("../../../overlay/templates/secrets.toml"),
        &[
            ("key", &key),
            ("join_key", &join.private),
            ("join_key_public", &join.public),
            ("enrol_host_key", &host.private),
            ("enrol_host_key_public", &host.public),
            ("vrrp_password", &vrrp),
            (
                "gateway_password",
                &given
                    .gateway
                    .as_ref()
                    .and_then(Gateway::secret)
                    .unwrap_or_default(),
            ),
        ],
    );

    let hash = format!("{HASH_NOTE}\nroot_password_hash = \"{}\"", given.hash);
    let site = |root: &str, care: &str, secrets: &str| {
        let eula = given.eula.to_string();
        let values = [
            ("domain", &*given.domain),
            ("mail", &given.mail),
            ("eula", &eula),
        ];
        let parts = [("root", root), ("care", care), ("secrets", secrets)];
        let site = fill(&template(given), &[values, parts].concat());
        // Last, because a disk's model or serial number may look like a placeholder.
        given.system_disk.put_into(&site)
    };

    Ok(match secrets_file {
        None => (site(&hash, CARE, &format!("{secrets}\n")), None),
        Some(name) => {
            let root = format!(
                "# The second file, at mode 0600\nsecrets_file = {}",
                Value::from(name)
            );
            let care = format!("# Its secrets stand in {name}, a file beside this one.");
            let secrets_text = format!(
                "# The secrets of a site, for its site file.\n{CARE}\n[site]\n{hash}\n\n{secrets}"
            );
            (site(&root, &care, ""), Some(secrets_text))
        }
    })
}

/// The template of the site file, with the keys set that have no placeholder.
fn template(given: &Given) -> String {
    let mut site = given
        .addresses
        .put_into(include_str!("../../../overlay/templates/site.toml"));
    site = put(
        &site,
        "timezone",
        &format!("timezone = \"{}\"", given.timezone),
    );
    site = put(
        &site,
        "keyboard",
        &format!("keyboard = \"{}\"", given.keyboard),
    );
    site = put(&site, "trash_time", &format!("trash_time = {TRASH_TIME}"));
    match &given.gateway {
        Some(gateway) => gateway.put_into(&site),
        None => site,
    }
}

/// Replaces the comment with the default of `key` by `line`, unless `line` is that default.
pub fn put(site: &str, key: &str, line: &str) -> String {
    if site.lines().any(|old| old.strip_prefix("# ") == Some(line)) {
        return site.to_owned();
    }
    replace_line(site, &format!("# {key} = "), line)
}

/// Replaces the first line that begins with `start`.
pub fn replace_line(text: &str, start: &str, line: &str) -> String {
    match text.lines().find(|old| old.starts_with(start)) {
        Some(old) => text.replacen(old, line, 1),
        None => text.to_owned(),
    }
}

/// Fills in a template in one pass, so that a value that looks like a placeholder stays as it is.
fn fill(template: &str, values: &[(&str, &str)]) -> String {
    let mut text = String::new();
    let mut rest = template;
    loop {
        let found = values.iter().filter_map(|(name, value)| {
            let mark = format!("@{name}@");
            Some((rest.find(&mark)?, mark.len(), value))
        });
        let Some((at, length, value)) = found.min() else {
            return text + rest;
        };
        text += &[&rest[..at], value].concat();
        rest = &rest[at + length..];
    }
}

#[cfg(test)]
mod tests {

    use super::super::disk::{self, SystemDisk};
    use super::super::network::{Addresses, GATEWAY};
    use super::*;

    fn complete() -> Given {
        behind(GATEWAY)
    }

    fn behind(gateway: &str) -> Given {
        Given {
            domain: "example.com".into(),
            mail: "a@example.com".into(),
            hash: format!("$6$salt${}", "a".repeat(86)),
            addresses: Addresses::behind(gateway).unwrap(),
            system_disk: SystemDisk::parse(disk::DEFAULT).unwrap(),
            timezone: "Europe/Berlin".into(),
            keyboard: "en-us".into(),
            eula: true,
            gateway: None,
        }
    }

    #[test]
    fn the_file_is_valid_but_for_what_only_the_user_knows() {
        let (text, second) = render(&complete(), None).unwrap();
        assert!(second.is_none());
        // Two mail addresses and the name of a UPS.
        assert_eq!(
            text.matches('@').count(),
            3,
            "a placeholder is left: {text}"
        );
        cias_site::from_text(&text).unwrap();
        let empty = Given {
            mail: String::new(),
            hash: String::new(),
            eula: false,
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
            GATEWAY,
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
                    && lan.holds(read(&text).network.gateway)
            );
        }
    }

    #[test]
    fn a_new_site_keeps_deleted_files_for_an_hour_and_a_file_without_the_key_for_a_day() {
        let text = render(&complete(), None).unwrap().0;
        let trash_time = |text: &str| cias_site::from_text(text).unwrap().moosefs.trash_time;
        assert_eq!(trash_time(&text), 3600);
        assert_eq!(
            trash_time(&text.replace("\ntrash_time = 3600\n", "\n")),
            86400
        );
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
            let given = Given {
                system_disk: SystemDisk::parse(rule).unwrap(),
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

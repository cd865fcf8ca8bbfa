//! Checks that apply only when servers are about to become nodes. A running node skips them, so
//! that it keeps working with the site file it has.

use crate::findings::Findings;
use crate::shown::Disclosure;
use crate::{DiskFilter, Site, keys, values};

/// What a site file is read for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoadPurpose {
    /// A node reads its own copy.
    Running,
    /// `cias site apply` reads the new file for a running cluster.
    Change,
    /// A server on which Proxmox VE is installed becomes a node.
    Setup,
    /// Servers are installed.
    Installation,
}

/// Reports what the installer, or a new node, could not use.
pub(crate) fn check_for_new_servers(purpose: LoadPurpose, site: &Site, findings: &Findings) {
    if matches!(purpose, LoadPurpose::Running | LoadPurpose::Change) {
        return;
    }

    require_join_key(site, findings);

    let check = |path: &str, found: &str, accept: fn(&str) -> Result<&str, String>| {
        if let Err(wanted) = accept(found) {
            findings.report(path, Disclosure::Value.describe_text(found), wanted);
        }
    };

    // A serial number that many servers share identifies none of them.
    for (path, serial) in site.server_serials() {
        check(&path, serial, values::unique_serial);
    }

    if purpose == LoadPurpose::Installation {
        for (path, disk) in site.disk_filters() {
            for (key, name) in [("path", &disk.path), ("second_path", &disk.second_path)] {
                if let Some(name) = name {
                    check(&format!("{path}.{key}"), name, values::installable_disk);
                }
            }
            for (key, serial) in [
                ("serial", &disk.serial),
                ("second_serial", &disk.second_serial),
            ] {
                if let Some(serial) = serial {
                    check(&format!("{path}.{key}"), serial, values::literal_serial);
                }
            }
        }
    }

    for key in &site.site.ssh_keys {
        if let Err(wanted) = keys::single_key(key) {
            let found = Disclosure::KeyType.describe_text(key);
            findings.report("site.ssh_keys", found, wanted);
        }
    }
}

/// An image without the join key would make servers that cannot join.
fn require_join_key(site: &Site, findings: &Findings) {
    if site.secrets.join_key == keys::REMOVED_JOIN_KEY {
        findings.report_problem(
            "site.secrets.join_key",
            "this is the placeholder that replaces the key once a node has joined",
            "use the site file that the image was built from",
        );
    }
}

impl Site {
    /// Each filter for a system disk, with the path of its section.
    pub fn disk_filters(&self) -> impl Iterator<Item = (String, &DiskFilter)> {
        let machines = self.nodes.machine.iter().enumerate();
        let machines = machines.filter_map(|(index, machine)| {
            let path = format!("nodes.machine[{index}].install.disk");
            Some((path, machine.disk.as_ref()?))
        });
        std::iter::once(("install.disk".to_owned(), &self.install.disk)).chain(machines)
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{example, example_site};
    use crate::{from_text, load_on_node, validate_for_setup, validate_site};

    #[test]
    fn a_running_node_accepts_what_a_new_server_could_not_use() {
        let key = example_site().secrets.join_key_public;
        let text = example().replace(
            "[site.secrets]",
            &format!("ssh_keys = [\"{key} anna {key} bob\"]\n[site.secrets]"),
        ) + "disk.path = \"/dev/sda1\"\n[[nodes.machine]]\nserial = \"S1\"\ninstall.disk.serial = \"S3Z1*\"\n";
        let findings = from_text(&text).unwrap_err();
        let keys: Vec<_> = findings
            .iter()
            .map(|finding| finding.key.as_str())
            .collect();
        assert_eq!(
            keys,
            [
                "site.ssh_keys",
                "install.disk.path",
                "nodes.machine.install.disk.serial"
            ]
        );

        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("site.toml");
        cias_host::files::write(&path, &text, 0o600).unwrap();
        assert_eq!(
            load_on_node(&path)
                .unwrap()
                .site
                .install
                .disk
                .path
                .as_deref(),
            Some("/dev/sda1")
        );
    }

    #[test]
    fn setup_does_not_check_the_system_disk() {
        let whole = example() + "disk.path = \"/dev/sda1\"\n";
        let (head, rest) = whole.split_once("root_password_hash").unwrap();
        let (secrets, tail) = rest.split_once("[install]").unwrap();
        let split = format!("{head}secrets_file = \"secrets.toml\"\n[install]{tail}");
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let path = directory.path().join(name);
            cias_host::files::write(&path, text, 0o600).unwrap();
            path
        };
        write(
            "secrets.toml",
            &format!("[site]\nroot_password_hash{secrets}"),
        );
        for text in [&whole, &split] {
            let path = write("site.toml", text);
            assert_eq!(
                validate_site(&path).unwrap().unwrap_err()[0].key,
                "install.disk.path"
            );
            validate_for_setup(&path, str::to_owned).unwrap().unwrap();
            let path = write(
                "site.toml",
                &format!("{text}[[nodes.machine]]\nserial = \"Default string\"\n"),
            );
            let findings = validate_for_setup(&path, str::to_owned)
                .unwrap()
                .unwrap_err();
            assert_eq!(
                (findings.len(), findings[0].key.as_str()),
                (1, "nodes.machine.serial"),
                "{findings:?}"
            );
        }
    }

    #[test]
    fn a_second_disk_without_a_first_is_reported_under_its_own_key() {
        for (key, value) in [("second_path", "/dev/sda1"), ("second_serial", "S3Z1*")] {
            let text = format!("{}disk.{key} = \"{value}\"\n", example());
            for finding in from_text(&text).unwrap_err() {
                assert_eq!(finding.key, format!("install.disk.{key}"));
            }
        }
    }
}

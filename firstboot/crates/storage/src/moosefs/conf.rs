//! Renders the five configuration files in `/etc/mfs`. Does no I/O.

use anyhow::Result;
use cias_host::render::render;
use cias_site::Site;
use cias_state::node::Node;
use serde_json::{Value, json};

use super::config_file::{ConfigFile, MFS_CONFIG_DIR};
use super::data_disks::{DataDisk, DiskAccess};
use super::dialect::Dialect;
use super::password::{CLIENTS_DIRECTORY, MountPassword};
use super::{MASTER_HOSTNAME, MFS_DATA_DIR, MFS_USER, auth, locality, quorum, retention};

/// While this file exists, the chunks of all disks of this node are copied to other nodes.
pub const DRAIN_MARKER: &str = "/var/lib/cias/draining";

/// The largest file of its configuration that version 4 sends without a login (docs/dev/storage.md).
pub(super) const MAX_REVEALED_BYTES: usize = 65_535;

const MIB: u64 = 1 << 20;

/// The smallest reserve on a disk is one chunk.
const MIN_RESERVE_MIB: u64 = 64;

const MAX_RESERVE_MIB: u64 = 16 * 1024;

/// The space in MiB that the chunkserver leaves free on a disk of `size` bytes: 5 %, but at least
/// one chunk and at most 16 GiB.
pub(crate) fn reserve_mib(size: u64) -> u64 {
    (size / MIB / 20).clamp(MIN_RESERVE_MIB, MAX_RESERVE_MIB)
}

fn template(file: ConfigFile) -> &'static str {
    match file {
        ConfigFile::Master => include_str!("../../../../../overlay/templates/mfsmaster.cfg.j2"),
        ConfigFile::Exports => include_str!("../../../../../overlay/templates/mfsexports.cfg.j2"),
        ConfigFile::Metalogger => {
            include_str!("../../../../../overlay/templates/mfsmetalogger.cfg.j2")
        }
        ConfigFile::Chunkserver => {
            include_str!("../../../../../overlay/templates/mfschunkserver.cfg.j2")
        }
        ConfigFile::Disks => include_str!("../../../../../overlay/templates/mfshdd.cfg.j2"),
    }
}

/// The line for `disk` in `mfshdd.cfg`.
fn disk_line(dialect: &Dialect, disk: &DataDisk) -> String {
    // `*` makes MooseFS copy the disk's chunks to other disks.
    let drain_flag = if disk.access == DiskAccess::ReadOnly {
        "*"
    } else {
        ""
    };
    let path = format!("{drain_flag}{}", disk.mount_point);
    if dialect.has_reserve_per_disk {
        format!("{path} -{}MiB", reserve_mib(disk.size))
    } else {
        path
    }
}

/// Renders `file` for one node. With `requires_auth` the metadata server refuses chunkservers that
/// lack the site's code.
pub(crate) fn render_config(
    dialect: &Dialect,
    file: ConfigFile,
    node: &Node,
    disks: &[DataDisk],
    requires_auth: bool,
) -> Result<String> {
    let common_reserve = if dialect.has_reserve_per_disk {
        None
    } else {
        // One reserve for all disks must fit the smallest.
        disks.iter().map(|disk| reserve_mib(disk.size)).min()
    };

    // 1.6.27's chunkserver does not start if it cannot lock one of its disks.
    let usable = disks.iter().filter(|disk| disk.is_usable());
    let disk_lines: Vec<String> = usable.map(|disk| disk_line(dialect, disk)).collect();

    let mut settings: Vec<Value> = dialect
        .specific_settings(file)
        .iter()
        .map(|(key, value)| json!({"key": key, "value": value}))
        .collect();
    if file == ConfigFile::Master && dialect.is_durable {
        settings.push(json!({"key": quorum::RULE_FILE_KEY, "value": quorum::RULE_FILE}));
    }
    if file == ConfigFile::Chunkserver
        && let Some(label) = locality::own_label(dialect, node)
    {
        settings.push(json!({"key": "LABELS", "value": label}));
    }
    let has_code = file == ConfigFile::Chunkserver || (file == ConfigFile::Master && requires_auth);
    if has_code && dialect.can_authenticate {
        let code = auth::site_auth_code(&node.site)?;
        settings.push(json!({"key": auth::AUTH_CODE_KEY, "value": code}));
    }

    let values = json!({
        "user": MFS_USER,
        "data": MFS_DATA_DIR,
        "folder": MFS_CONFIG_DIR,
        "master": MASTER_HOSTNAME,
        "address": node.identity.address,
        "own": settings,
        "networks": node.site.moosefs.networks,
        "export": dialect.export_options,
        "disks": disk_lines,
        "room": common_reserve,
        "back_logs": retention::BACK_LOGS,
    });
    render(file.name(), template(file), values)
}

/// Renders the `mfsexports.cfg` that asks for a password.
pub(super) fn render_closed_exports(dialect: &Dialect, site: &Site) -> Result<String> {
    let template = include_str!("../../../../../overlay/templates/mfsexports-closed.cfg.j2");
    let values = json!({
        "export": dialect.export_options,
        "node_password": MountPassword::Node.of(site)?,
        "client_password": MountPassword::Client.of(site)?,
        "clients_directory": CLIENTS_DIRECTORY,
    });
    let mut text = render(ConfigFile::Exports.name(), template, values)?;

    let padding = "#".repeat(99) + "\n";
    while text.len() <= MAX_REVEALED_BYTES {
        text.push_str(&padding);
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::word_rows;
    use cias_site::from_text;
    use cias_site::testing::{example, example_site};

    use super::super::config_file::{GENERATED_HEADER, normalized_lines, split_setting};
    use super::super::dialect::{ALL_DIALECTS, DEBIAN_V4};
    use super::*;

    fn rendered(dialect: &Dialect, file: ConfigFile) -> String {
        let node = Node::example(example_site());
        let disk = |name: &str, size| DataDisk {
            mount_point: format!("/data/{name}"),
            size,
            access: DiskAccess::ReadWrite,
        };
        let disks = [
            disk("disk1", 1 << 29),
            disk("disk2", 1 << 37),
            disk("disk3", 1 << 42),
        ];
        render_config(dialect, file, &node, &disks, true).unwrap()
    }

    /// With `CIAS_WRITE_FIXTURES=1` the expected files are rewritten: review the difference.
    #[test]
    fn rendered_files_match_the_fixtures() {
        for dialect in ALL_DIALECTS {
            for file in ConfigFile::ALL {
                let text = rendered(dialect, file);
                let directory = format!("moosefs-{}", dialect.version.trim_end_matches('.'));
                let path = format!(
                    "{}/../../tests/fixtures/rendered/{directory}/{}",
                    env!("CARGO_MANIFEST_DIR"),
                    file.name()
                );
                if std::env::var_os("CIAS_WRITE_FIXTURES").is_some() {
                    std::fs::create_dir_all(std::path::Path::new(&path).parent().unwrap()).unwrap();
                    std::fs::write(&path, &text).unwrap();
                }

                assert_eq!(
                    text,
                    std::fs::read_to_string(&path).unwrap_or_default(),
                    "{path}"
                );
                assert!(text.starts_with(GENERATED_HEADER), "{text}");
            }
        }
    }

    #[test]
    fn every_setting_is_one_of_its_dialects_and_each_is_used() {
        let known = word_rows::<3>(include_str!("known_settings.txt"));
        let mut used = Vec::new();
        for dialect in ALL_DIALECTS.into_iter().chain([&DEBIAN_V4]) {
            let versions = if dialect.version == "1.6.27" {
                "1.6"
            } else {
                "3+"
            };
            for file in [
                ConfigFile::Master,
                ConfigFile::Metalogger,
                ConfigFile::Chunkserver,
            ] {
                for line in normalized_lines(&rendered(dialect, file)) {
                    // Without blanks around the sign 1.6.27 rejects the whole file.
                    let (key, _) = split_setting(&line).unwrap_or_else(|| panic!("{line}"));
                    let fitting = [[file.name(), key, "all"], [file.name(), key, versions]];
                    let row = known.iter().find(|row| fitting.contains(row));
                    used.push(row.unwrap_or_else(|| {
                        panic!("{key} of {file:?} is not listed for {versions}")
                    }));
                }
            }
        }

        for row in &known {
            assert!(used.contains(&row), "{row:?} is in the table and not used");
        }
    }

    #[test]
    fn each_network_of_the_site_may_mount_and_see_the_trash() {
        let networks = "[moosefs]\nnetworks = [\"10.254.0.0/16\", \"192.0.2.0/24\"]\n";
        let node = Node::example(from_text(&format!("{}{networks}", example())).unwrap());
        for dialect in ALL_DIALECTS {
            let text = render_config(dialect, ConfigFile::Exports, &node, &[], true).unwrap();
            let one = "10.254.0.0/16";
            let other = "192.0.2.0/24";
            let line = |network: &str| format!("{network} / {}", dialect.export_options);
            let trash = |network: &str| format!("{network} . rw");
            assert_eq!(
                normalized_lines(&text),
                [line(one), trash(one), line(other), trash(other)]
            );
        }
    }

    #[test]
    fn a_disk_that_cannot_be_written_is_marked_and_one_that_cannot_be_read_left_out() {
        let node = Node::example(example_site());
        let disk = |name: &str, state| DataDisk {
            mount_point: format!("/data/{name}"),
            size: 1 << 37,
            access: state,
        };
        let disks = [
            disk("1", DiskAccess::ReadWrite),
            disk("2", DiskAccess::ReadOnly),
            disk("3", DiskAccess::Unreadable),
        ];
        let text =
            |dialect| render_config(dialect, ConfigFile::Disks, &node, &disks, true).unwrap();
        assert_eq!(
            normalized_lines(&text(ALL_DIALECTS[0])),
            ["/data/1", "*/data/2"]
        );
        assert_eq!(
            normalized_lines(&text(ALL_DIALECTS[1])),
            ["/data/1 -6553MiB", "*/data/2 -6553MiB"]
        );
    }

    #[test]
    fn the_reserve_is_five_percent_within_bounds() {
        let gib = 1 << 30;
        for (size, wanted) in [(0, 64), (gib, 64), (40 * gib, 2048), (4096 * gib, 16384)] {
            assert_eq!(reserve_mib(size), wanted, "{size}");
        }
    }
}

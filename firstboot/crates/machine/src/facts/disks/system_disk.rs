//! Identifies the system disk. Nothing is read from the disk itself, so a dying one blocks nothing.

use anyhow::Result;
use cias_site::is_placeholder;

use super::DiskSource;
use super::stack::DeviceStack;
use super::sysfs::{attribute, serial_and_wwn};

/// Marks the identifier that is only a disk's size, which other disks may share.
const SIZE_PREFIX: &str = "size ";

impl DiskSource<'_> {
    /// Serial number, world wide name and size of each disk that the system is on, as far as they
    /// are known.
    pub fn system_disk_ids(&self) -> Result<Vec<String>> {
        let stack = DeviceStack::read(self)?;
        let mut ids = Vec::new();
        for name in stack.block_names().filter(|name| stack.usage(name).system) {
            let base = self.resolve("/sys/block").join(name);
            let (serial, wwn) = serial_and_wwn(&base, &(self.udev)(name)?);
            let is_genuine = |value: &String| !is_placeholder(value.trim_start_matches("0x"));

            ids.extend(
                serial
                    .filter(is_genuine)
                    .map(|serial| format!("serial number {serial}")),
            );
            ids.extend(
                wwn.filter(is_genuine)
                    .map(|wwn| format!("world wide name {wwn}")),
            );
            ids.extend(attribute(&base, "size").map(|size| format!("{SIZE_PREFIX}{size}")));
        }
        Ok(ids)
    }
}

/// Whether two lists of identifiers name the same disk. The size decides only if neither list has a
/// serial number or WWN, as for some RAID volumes.
pub fn is_same_disk(then: &[String], now: &[String]) -> bool {
    let is_unique = |id: &String| !id.starts_with(SIZE_PREFIX);
    let has_unique_id = then.iter().chain(now).any(is_unique);
    then.iter()
        .any(|id| now.contains(id) && (!has_unique_id || is_unique(id)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn the_disk_below_the_system_is_known_by_its_numbers_and_its_content_is_not_read() {
        let tree = Tree::from_fixture("node");
        // Opening a FIFO would block for ever.
        std::fs::remove_file(tree.path().join("dev/sda")).unwrap();
        nix::unistd::mkfifo(&tree.path().join("dev/sda"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        let udev = |name: &str| {
            assert_eq!(name, "sda", "only the system's own disk is asked for");
            let facts = [
                ("ID_SERIAL_SHORT", "WD-1"),
                ("ID_WWN", "0x0000000000000000"),
            ];
            Ok(BTreeMap::from(
                facts.map(|(key, value)| (key.to_owned(), value.to_owned())),
            ))
        };
        let source = DiskSource {
            root: tree.path().to_owned(),
            udev: Box::new(udev),
            extra_devices: Vec::new(),
        };
        assert_eq!(
            source.system_disk_ids().unwrap(),
            ["serial number WD-1", "size 16777216"]
        );
    }

    #[test]
    fn the_system_disk_is_known_by_the_numbers_that_the_facts_show() {
        for (attributes, facts, serial, wwn) in [
            (
                &["serial", "device/serial"][..],
                &[("ID_SERIAL_SHORT", "short")][..],
                Some("serial"),
                None,
            ),
            (
                &["device/serial"],
                &[("ID_SERIAL_SHORT", "short")],
                Some("device/serial"),
                None,
            ),
            (
                &[],
                &[("ID_SCSI_SERIAL", "scsi"), ("ID_SERIAL", "long")],
                Some("scsi"),
                None,
            ),
            (
                &[],
                &[("ID_SERIAL_SHORT", ""), ("ID_SERIAL", "long")],
                Some("long"),
                None,
            ),
            (
                &[],
                &[("ID_WWN_WITH_EXTENSION", "0x0000"), ("ID_WWN", "0x5000c5")],
                None,
                Some("0x5000c5"),
            ),
            (&[], &[], None, None),
        ] {
            let tree = Tree::from_fixture("node");
            for attribute in attributes {
                let path = tree.path().join("sys/block/sda").join(attribute);
                std::fs::write(path, format!("{attribute}\n")).unwrap();
            }
            let udev = |_: &str| {
                Ok(facts
                    .iter()
                    .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
                    .collect())
            };
            let source = DiskSource {
                root: tree.path().to_owned(),
                udev: Box::new(udev),
                extra_devices: Vec::new(),
            };
            let shown = source
                .disks()
                .unwrap()
                .into_iter()
                .find(|disk| disk.name == "sda")
                .unwrap();
            assert_eq!(
                (shown.serial.as_deref(), shown.wwn.as_deref()),
                (serial, wwn),
                "{attributes:?} {facts:?}"
            );
            let numbers = [("serial number", serial), ("world wide name", wwn)];
            let numbers = numbers
                .iter()
                .filter_map(|(what, number)| Some(format!("{what} {}", (*number)?)));
            let wanted: Vec<String> = numbers.chain(["size 16777216".to_owned()]).collect();
            assert_eq!(
                source.system_disk_ids().unwrap(),
                wanted,
                "{attributes:?} {facts:?}"
            );
        }
    }

    #[test]
    fn disks_are_told_apart_by_their_numbers_and_else_by_their_size() {
        let ids = |text: &str| {
            text.split(',')
                .filter(|id| !id.is_empty())
                .map(ToOwned::to_owned)
                .collect::<Vec<_>>()
        };
        for (then, now, wanted) in [
            ("serial number A,size 1", "serial number A,size 1", true),
            ("serial number A,size 1", "serial number B,size 1", false),
            (
                "serial number A,world wide name 5,size 1",
                "world wide name 5,size 1",
                true,
            ),
            (
                "serial number A,size 1,serial number B,size 1",
                "serial number B,size 1,serial number C,size 1",
                true,
            ),
            ("serial number A,size 1", "size 1", false),
            ("size 1", "size 1", true),
            ("size 1", "size 2", false),
            ("", "size 1", false),
            ("", "", false),
        ] {
            assert_eq!(
                is_same_disk(&ids(then), &ids(now)),
                wanted,
                "{then} and {now}"
            );
        }
    }
}

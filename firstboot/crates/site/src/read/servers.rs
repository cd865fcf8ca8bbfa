//! Reads what concerns the servers themselves: `[nodes]`, `[install]`, `[disks]`, `[[nas]]`.

use std::net::Ipv4Addr;

use crate::reader::TableReader;
use crate::schema::Effect::{self, AfterReboot, AtInstallation, AtJoin, AtNextUse, AtOnce, Never};
use crate::schema::declare;
use crate::zfs_pool::PoolLayout;
use crate::{
    AddressRange, DataFilesystem, DiskFilter, DisksConfig, InstallConfig, MachineEntry, NasConfig,
    NodesConfig, SYSTEM_VOLUME_GIB, ServerDisks, SystemFilesystem, ZfsOptions, ports, values,
};

/// The largest size of a disk that a file may name, in GiB.
const MAX_DISK_GIB: i64 = 10_000_000;

/// The default of `nodes.name_pattern` in a range, which has neither racks nor rows.
const RANGE_NAME_PATTERN: &str = "pve{pos}";

pub(super) fn nodes(section: &TableReader) -> NodesConfig {
    let mut nodes = NodesConfig {
        addresses: declare(section, "addresses", AtJoin)
            .means(
                "the [addresses of all nodes](../how-to/name-servers.md), in place of `rows`, \
                 `positions` and `network.founder`; only its end can change later",
            )
            .text(AddressRange::parse),
        first_number: declare(section, "first_number", AtJoin)
            .means("the number in the name of the first address of `addresses`; by default 1")
            .number(0..=9999),
        rows: declare(section, "rows", AtJoin)
            .means(
                "the rows from which addresses are assigned, as 10.254.ROW.POSITION; all must be \
                 inside the LAN",
            )
            .text_or("1..5", values::octet_range(0)),
        positions: declare(section, "positions", AtJoin)
            .means("the positions in each row")
            .text_or("1..99", values::octet_range(1)),
        name_pattern: declare(section, "name_pattern", AtJoin)
            .means("pattern for the nodes' host names; with `addresses` the default is `pve{pos}`")
            .text_or("pve-{rack}-{row}-{pos}", values::name_pattern),
        machine: section.read_sections("machine", machine),
    };

    if let Some(range) = nodes.addresses {
        for key in ["rows", "positions"] {
            if section.has(key) {
                section.report_problem(
                    key,
                    "it cannot be combined with nodes.addresses",
                    "remove one of them",
                );
            }
        }
        nodes.rows = (range.row(), range.row());
        nodes.positions = range.positions();
        if !section.has("name_pattern") {
            RANGE_NAME_PATTERN.clone_into(&mut nodes.name_pattern);
        }
    }
    if nodes.first_number.is_some() && !section.has("addresses") {
        section.report_problem(
            "first_number",
            "it needs nodes.addresses",
            "set that key too; without a range, {pos} is the last number of the address",
        );
    }
    nodes
}

fn machine(section: &TableReader) -> MachineEntry {
    let install = section.section("install");
    let machine = MachineEntry {
        mac: declare(section, "mac", AtOnce)
            .means("identifies the server by the MAC address of one of its NICs")
            .text(values::mac),
        serial: declare(section, "serial", AtOnce)
            .means("identifies the server by its serial number")
            .text(values::serial),
        name: declare(section, "name", AtNextUse)
            .means("the server's host name, instead of one from the pattern")
            .text(values::node_name),
        rack: declare(section, "rack", AtNextUse)
            .means("the server's rack, if it differs from `site.rack`")
            .text(values::dns_label),
        position: declare(section, "position", AtNextUse)
            .means("a row and position reserved for this server")
            .text(values::position),
        address: declare(section, "address", AtNextUse)
            .means("the server's address, instead of a position")
            .with_example("10.254.2.7")
            .text(values::address),
        other_addresses: declare(section, "other_addresses", AfterReboot)
            .means("the server's own addresses in the subnets of `[[networks]]`; needs `address`")
            .since("0.6.0")
            .reported_as("networks")
            .list(values::address),
        priority: declare(section, "priority", AtOnce)
            .means("the server's priority to become Master; 0 means never")
            .number(0..=100),
        filesystem: declare(&install, "filesystem", AtNextUse)
            .means("replaces `install.filesystem`, on Proxmox VE 9")
            .since("0.6.0")
            .text(SystemFilesystem::parse),
        disk: {
            let filter = install.read_section("disk", |it| disk_filter(it, AtNextUse));
            install.has("disk").then_some(filter)
        },
        disks: section.read_section("disks", ServerDisks::read),
        ports: section.read_section("ports", ports::read_for_server),
    };
    install.finish();

    if !section.has("mac") && !section.has("serial") {
        section.report_missing("mac", "mac or serial, so that the entry matches a server");
    }
    machine
}

pub(super) fn install(section: &TableReader) -> InstallConfig {
    let accepted = declare(section, "accept_eula", AtInstallation)
        .means("whether you accept the licence of Proxmox VE")
        .flag();
    let wanted = "true, once you have read and accepted the licence of Proxmox VE";
    if accepted == Some(false) {
        section.report("accept_eula", "false", wanted);
    }
    section.require("accept_eula", wanted);

    // Proxmox's installer accepts only whole GiB (docs/dev/facts.md 2).
    let sizes = [
        (
            "hdsize",
            8,
            "GiB of the system disk that the installer uses; by default all",
        ),
        ("swapsize", 0, "GiB of swap; on Proxmox VE 9, 0 means none"),
        ("maxroot", 2, "maximum size of the root file system in GiB"),
        ("minfree", 0, "GiB left free in the volume group"),
        (
            "maxvz",
            0,
            "maximum size of the data volume in GiB; on Proxmox VE 9 that is the thin pool of \
             `local-lvm`, and 0 means none",
        ),
    ];
    let sizes = sizes.into_iter().filter_map(|(name, min_gib, meaning)| {
        let gib = declare(section, name, AtInstallation)
            .means(meaning)
            .reported_as("install.sizes")
            .number(min_gib..=MAX_DISK_GIB)?;
        Some((name.to_owned(), gib))
    });

    InstallConfig {
        accept_eula: accepted == Some(true),
        sizes: sizes.collect(),
        filesystem: declare(section, "filesystem", AtInstallation)
            .means(
                "file system of the system disk. Proxmox VE 9 gets ext4 in place of ext3, and can \
                 have [ZFS on one disk or on a mirror of two](../how-to/install-on-zfs.md)",
            )
            .text_or("ext4", SystemFilesystem::parse),
        disk: section.read_section("disk", |it| disk_filter(it, AtInstallation)),
        countdown: declare(section, "countdown", AtInstallation)
            .means("seconds during which a key press cancels the installation")
            .number_or(10, 0..=600),
        power_off: declare(section, "power_off", AtInstallation)
            .means("whether a server powers off after its installation, instead of rebooting")
            .flag_or(false),
        zfs: section.read_section("zfs", ZfsOptions::read),
    }
}

/// Reads `[install.disk]`, of the site or of one server.
fn disk_filter(section: &TableReader, effect: Effect) -> DiskFilter {
    let filter = DiskFilter {
        path: declare(section, "path", effect)
            .means(
                "path of the system disk, with `*` and `?` as wildcards; together, the keys of \
                 this section must leave exactly one disk, or two for a mirror",
            )
            .text(values::disk_path),
        serial: declare(section, "serial", effect)
            .means("serial number of the system disk")
            .text(values::single_line),
        wwn: declare(section, "wwn", effect)
            .means("world wide name of the system disk")
            .text(values::world_wide_name),
        model: declare(section, "model", effect)
            .means("model of the system disk; `*` and `?` are wildcards")
            .text(values::single_line),
        id_serial: declare(section, "id_serial", effect)
            .means("udev's `ID_SERIAL` of the system disk, with the same wildcards")
            .text(values::single_line),
        min_gib: declare(section, "min_gib", effect)
            .means("minimum size in GiB")
            .number(1..=MAX_DISK_GIB),
        max_gib: declare(section, "max_gib", effect)
            .means("maximum size in GiB")
            .number(1..=MAX_DISK_GIB),
        pick: declare(section, "pick", effect)
            .means("which disk to use if several match; `init` writes \"smallest\"")
            .text(values::one_of(&["smallest", "largest", "first"])),
        erase_data: declare(section, "erase_data", effect)
            .means(
                "whether the system disk is erased even if it holds data, guests' volumes or an \
                 unknown system; data disks of CIAS stay protected",
            )
            .flag_or(false),
        second_path: declare(section, "second_path", effect)
            .means("`path` of the other disk of a mirror")
            .text(values::disk_path),
        second_serial: declare(section, "second_serial", effect)
            .means("`serial` of the other disk of a mirror")
            .text(values::single_line),
        second_wwn: declare(section, "second_wwn", effect)
            .means("`wwn` of the other disk of a mirror")
            .text(values::world_wide_name),
    };

    if let (Some(min), Some(max)) = (filter.min_gib, filter.max_gib)
        && min > max
    {
        section.report("max_gib", max, format!("at least min_gib, which is {min}"));
    }
    filter
}

pub(super) fn disks(section: &TableReader) -> DisksConfig {
    let enable = declare(section, "enable", AtOnce)
        .means("whether nodes format and mount data disks; `false` leaves them untouched")
        .flag_or(true);
    let filesystem = declare(section, "filesystem", AtNextUse)
        .means("file system of new data disks; on Proxmox VE 9, one above 16 TiB always gets ext4")
        .text_or("ext3", values::one_of(&["ext3", "ext4"]));
    let disks = DisksConfig {
        enable,
        filesystem: match filesystem.as_str() {
            "ext4" => DataFilesystem::Ext4,
            _ => DataFilesystem::Ext3,
        },
        first_setup_only: declare(section, "first_setup_only", AtOnce)
            .means(
                "whether only a server's first setup formats disks, so that a later one waits for \
                 `cias disk add`",
            )
            .flag_or(true),
        wipe: declare(section, "wipe", AtOnce)
            .means(
                "which data disks may be formatted: only blank ones, also those with foreign data, \
                 or also inactive members of arrays and volume groups",
            )
            .text_or("blank", values::one_of(&["blank", "foreign", "all"])),
        models: declare(section, "match", AtOnce)
            .means("which disks are data disks; by default all")
            .reported_as("disks.models")
            .not_empty("name at least one model, or remove the key to use all disks")
            .list(values::disk_selector),
        zfs_match: declare(section, "zfs_match", AtNextUse)
            .means("beside Ceph, which gets those of `match`: the disks of the ZFS pool")
            .since("0.6.0")
            .list(values::disk_selector),
        lacks_entry: false,
        inode_ratio: declare(section, "inode_ratio", AtNextUse)
            .means("bytes per inode")
            .number_or(4_194_304, 65536..=67_108_864),
        journal_mib: declare(section, "journal_mib", AtNextUse)
            .means("maximum size of the file system's journal in MiB")
            .number_or(64, 4..=1024),
        system_volume_gib: declare(section, "system_volume_gib", AtInstallation)
            .means(
                "GiB of each system disk that serve as a data disk, so that servers with one disk \
                 have shared storage; by default none",
            )
            .number(SYSTEM_VOLUME_GIB),
        zfs_pool: declare(section, "zfs_pool", Never)
            .means(
                "layout of the [ZFS pool](../how-to/use-zfs.md) that each node makes of its data \
                 disks; by default none",
            )
            .text(PoolLayout::parse),
    };

    if !enable && disks.system_volume_gib.is_some() {
        section.report_problem(
            "system_volume_gib",
            "the volume is a data disk, but disks.enable is false",
            "remove one of the two keys",
        );
    }
    disks
}

/// Reads one storage server; `rack` is the default.
pub(super) fn nas(section: &TableReader, rack: &str) -> NasConfig {
    let position = declare(section, "position", AtOnce)
        .means("the NAS's row and position, from which its name and address are derived")
        .text(values::position);
    let own_rack = declare(section, "rack", AtOnce)
        .means("the NAS's rack, which becomes part of its name; by default `site.rack`")
        .text(values::dns_label);
    let mut name = declare(section, "name", AtOnce)
        .means(
            "host name of the NAS, which must export a directory of that name by NFS; by default \
             `nas-RACK-ROW-POSITION`",
        )
        .text(values::dns_label);
    let mut address = declare(section, "address", AtOnce)
        .means(
            "by default 10.253.ROW.POSITION. If the LAN contains 10.253.0.0/16, the address must \
             have that form, with a row from 1 to 5 and a position from 1 to 99",
        )
        .with_example("10.253.1.1")
        .text(values::address);

    if let Some(at @ (row, pos)) = position {
        let rack = own_rack.as_deref().unwrap_or(rack);
        name = name.or_else(|| Some(format!("nas-{rack}-{row}-{pos}")));
        address = address.or_else(|| Some(NasConfig::address_of(at)));
    } else if !section.has("position") {
        for key in ["name", "address"] {
            section.require(key, "this key, or a position from which it follows");
        }
    }

    let all_content = NasConfig::CONTENT_TYPES.iter().map(ToString::to_string);
    NasConfig {
        name: name.unwrap_or_default(),
        address: address.unwrap_or(Ipv4Addr::UNSPECIFIED),
        content: declare(section, "content", AtOnce)
            .means(
                "what is stored on the NAS. Guests' disks never are, because the guests would stop \
                 when the NAS does",
            )
            .not_empty("name at least one kind of content")
            .list_or(
                all_content.collect(),
                values::one_of(NasConfig::CONTENT_TYPES),
            ),
    }
}

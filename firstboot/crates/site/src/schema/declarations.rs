//! Every key of the site file, by section.

use super::DefaultValue::{Flag, List, Number, Text};
use super::Effect::{
    AfterReboot, AtInstallation, AtJoin, AtNextUse, AtOnce, ByRotation, Elsewhere, Never,
};
use super::{SiteKey, key};

const STORAGE_CAVEAT: &str =
    "unless `cias status` on the Master warns of it, and a removed entry's storage stays defined";

/// A default is the value that loses and leaks nothing. Existing files rely on a released one, so a
/// change needs an entry in `former_defaults`.
#[rustfmt::skip]
pub static SITE_KEYS: &[SiteKey] = &[
    key("site.secrets_file", AtOnce,
        "a second file in the same directory, which holds the secrets")
        .with_example("secrets.toml"),
    key("site.root_password_hash", AtOnce, "root's password on all nodes")
        .secret(),
    key("site.cluster_name", Never, "name of the cluster")
        .with_default(Text("DLLL-CIAS")),
    key("site.domain", Never, "DNS domain of the nodes; on Proxmox VE 9 it may be one label"),
    key("site.rack", AtJoin, "the servers' rack, which becomes part of their names")
        .with_default(Text("rack-a")),
    key("site.mail", AtOnce, "the administrator's address, which receives root's mail"),
    key("site.timezone", AtInstallation, "time zone of the nodes")
        .with_default(Text("Europe/Berlin")),
    key("site.country", AtInstallation,
        "country for the installer, which before Proxmox VE 9.1 chose the Debian mirror by it")
        .with_default(Text("de")),
    key("site.keyboard", AtInstallation, "keyboard layout of the console")
        .with_default(Text("en-us")),
    key("site.ssh_keys", AtOnce, "public keys that may log in as root"),

    key("site.secrets.key", ByRotation,
        "the site key, which signs messages between nodes and the site on the ISO")
        .secret(),
    key("site.secrets.join_key", ByRotation, "the SSH key with which a server asks to be enrolled")
        .secret(),
    key("site.secrets.join_key_public", ByRotation, "public half of `join_key`"),
    key("site.secrets.enrol_host_key", ByRotation,
        "the SSH host key by which servers recognise the enrolment service")
        .secret(),
    key("site.secrets.enrol_host_key_public", ByRotation, "public half of `enrol_host_key`"),
    key("site.secrets.vrrp_password", ByRotation, "password in keepalived's messages")
        .secret(),
    key("site.secrets.relay_password", AtOnce,
        "password of `notify.relay_user`; set both or neither")
        .secret().reported_as("site.secrets.relay_password"),
    key("site.secrets.gateway_password_hash", AtOnce,
        "password of `gateway.admin`; without it the appliance has no such account")
        .secret().reported_as("site.secrets.gateway_password_hash"),
    key("site.secrets.disk_key", ByRotation,
        "identifies the site's data disks in place of `key`; `cias rotate` writes it")
        .secret().reported_as("site.secrets.disk_key"),

    key("site.secrets.storage.name", AtOnce, "the `[[storage]]` that this secret belongs to")
        .since("0.3.0").reported_as("site.secrets.storage"),
    key("site.secrets.storage.password", AtOnce, "password of a storage of type cifs, pbs or esxi")
        .secret().since("0.3.0").reported_as("site.secrets.storage"),
    key("site.secrets.storage.keyring", AtOnce, "key for an external Ceph cluster")
        .secret().since("0.3.0").reported_as("site.secrets.storage"),

    key("site.secrets.api_user.name", AtOnce, "the `[[api_user]]` that this secret belongs to")
        .since("0.3.0").reported_as("site.secrets.api_user"),
    key("site.secrets.api_user.token_secret", AtOnce, "the secret of that user's token")
        .secret().since("0.3.0").reported_as("site.secrets.api_user"),

    key("network.gateway", AfterReboot, "default route of the nodes")
        .with_default(Text("10.0.0.254")),
    key("network.dns", AfterReboot,
        "one to three name servers, none of them a node; by default `network.gateway`")
        .with_default(List(&["10.0.0.254"])),
    key("network.lan", Never, "the nodes' network")
        .with_default(Text("10.0.0.0/8")),
    key("network.vip", Never, "the virtual IP address (VIP) at which the Master is reached")
        .with_default(Text("10.254.0.254")).with_example("10.254.0.254"),
    key("network.vrid", AtOnce,
        "distinguishes the site's VRRP messages from others on the LAN; by default derived from \
         the site key"),
    key("network.founder", Never,
        "the founder's own address, which it keeps when another node becomes Master")
        .with_default(Text("10.254.0.1")).with_example("10.254.0.1"),
    key("network.bond_mode", AfterReboot,
        "how the NICs share the load")
        .with_default(Text("active-backup")),
    key("network.bond_miimon", AfterReboot, "milliseconds between two checks of the links")
        .with_default(Number(100)),
    key("network.wan_address", AtOnce, "the Master's address on the WAN"),
    key("network.wan_gateway", AtOnce, "the upstream router on the WAN")
        .with_example("192.168.56.1"),
    key("network.witness", AtOnce,
        "the host that runs `cias witness`, the third voter when two nodes elect their Master; \
         on Proxmox VE 9, restarting their guests also needs `qdevice`")
        .with_example("192.168.56.7"),
    key("network.qdevice", AtOnce,
        "the host that runs `corosync-qnetd`, the [third vote](../how-to/add-a-qdevice.md) for \
         the quorum of two nodes; only on Proxmox VE 9")
        .since("0.3.0").with_example("10.0.0.7")
        .with_caveat("once all nodes are online, and the Master can log in to that host"),
    key("network.vlan", Never,
        "the LAN's [VLAN](../how-to/add-networks.md#vlans-and-jumbo-frames), if the switch \
         carries it tagged")
        .since("0.2.0"),
    key("network.guest_vlans", AfterReboot,
        "further VLANs for guests, beside a tagged LAN; VLAN 30 gets the bridge `vmbr30`")
        .since("0.2.0"),
    key("network.vlan_aware", AfterReboot,
        "whether guests get a [VLAN-aware \
         bridge](../how-to/add-networks.md#vlans-and-jumbo-frames); only on Proxmox VE 9")
        .with_default(Flag(false)).since("0.3.0"),
    key("network.mtu", AfterReboot, "MTU of the NICs, the bond and the bridges; by default 1500")
        .since("0.2.0")
        .with_caveat("safely only if every switch passes such frames: otherwise MooseFS hangs"),
    key("network.ntp", AtOnce, "time servers for the nodes; by default Debian's pool")
        .since("0.2.0"),

    key("network.ports.also", AfterReboot,
        "NICs to bond that are normally left out: USB links to another device, such as the \
         management controller, and virtual functions"),
    key("network.ports.except", AfterReboot,
        "NICs not to bond; an entry for one NIC (name, MAC address or PCI path) overrides an \
         entry for a driver"),
    key("network.ports.only", AfterReboot,
        "the [NICs to bond](../how-to/choose-nics.md), by name, MAC address, driver or PCI path, \
         without probing")
        .since("0.3.0"),

    key("networks.name", AfterReboot,
        "the name of a [network besides the LAN](../how-to/add-networks.md), for messages")
        .since("0.3.0").reported_as("networks"),
    key("networks.ports", AfterReboot,
        "the network's own NICs; without any, it is a VLAN on the LAN's NICs")
        .since("0.3.0").reported_as("networks"),
    key("networks.vlan", AfterReboot,
        "the network's VLAN, if the switch carries it tagged")
        .since("0.3.0").reported_as("networks"),
    key("networks.bond_mode", AfterReboot,
        "how the network's own NICs share the load")
        .with_default(Text("active-backup")).since("0.3.0").reported_as("networks"),
    key("networks.mtu", AfterReboot,
        "the network's MTU")
        .with_default(Number(1500)).since("0.3.0").reported_as("networks"),
    key("networks.subnet", AfterReboot,
        "each node gets the address in it that ends like its address in the LAN")
        .with_example("172.16.0.0/16").since("0.3.0").reported_as("networks"),
    key("networks.carries", AfterReboot,
        "what uses the network; `cias site apply` adds no link to corosync, and does not move Ceph")
        .since("0.3.0").reported_as("networks"),

    key("enrol.mode", AtOnce, "which servers may join")
        .with_default(Text("open")),
    key("enrol.port", AtOnce, "TCP port of the enrolment service")
        .with_default(Number(7322)),

    key("nodes.addresses", AtJoin,
        "the [addresses of all nodes](../how-to/name-servers.md), in place of `rows`, `positions` \
         and `network.founder`; only its end can change later")
        .since("0.3.0"),
    key("nodes.first_number", AtJoin,
        "the number in the name of the first address of `addresses`; by default 1")
        .since("0.3.0"),
    key("nodes.rows", AtJoin,
        "the rows from which addresses are assigned, as 10.254.ROW.POSITION; all must be inside \
         the LAN")
        .with_default(Text("1..5")),
    key("nodes.positions", AtJoin, "the positions in each row")
        .with_default(Text("1..99")),
    key("nodes.name_pattern", AtJoin,
        "pattern for the nodes' host names; with `addresses` the default is `pve{pos}`")
        .with_default(Text("pve-{rack}-{row}-{pos}")),

    key("nodes.machine.mac", AtOnce, "identifies the server by the MAC address of one of its NICs"),
    key("nodes.machine.serial", AtOnce, "identifies the server by its serial number"),
    key("nodes.machine.name", AtNextUse, "the server's host name, instead of one from the pattern")
        .since("0.3.0"),
    key("nodes.machine.rack", AtNextUse, "the server's rack, if it differs from `site.rack`"),
    key("nodes.machine.position", AtNextUse, "a row and position reserved for this server"),
    key("nodes.machine.address", AtNextUse, "the server's address, instead of a position")
        .with_example("10.254.2.7"),
    key("nodes.machine.priority", AtOnce, "the server's priority to become Master; 0 means never"),

    key("nodes.machine.ports.only", AtNextUse,
        "the NICs to bond on this server, whatever `network.ports` says")
        .since("0.3.0"),
    key("nodes.machine.ports.except", AtNextUse, "further NICs not to bond on this server")
        .since("0.3.0"),

    key("nodes.machine.install.disk.path", AtNextUse,
        "like `install.disk.path`, for this server only"),
    key("nodes.machine.install.disk.serial", AtNextUse, "like `install.disk.serial`"),
    key("nodes.machine.install.disk.wwn", AtNextUse, "like `install.disk.wwn`"),
    key("nodes.machine.install.disk.model", AtNextUse, "like `install.disk.model`"),
    key("nodes.machine.install.disk.id_serial", AtNextUse, "like `install.disk.id_serial`")
        .since("0.5.0"),
    key("nodes.machine.install.disk.min_gib", AtNextUse, "like `install.disk.min_gib`"),
    key("nodes.machine.install.disk.max_gib", AtNextUse, "like `install.disk.max_gib`"),
    key("nodes.machine.install.disk.pick", AtNextUse, "like `install.disk.pick`"),
    key("nodes.machine.install.disk.erase_data", AtNextUse,
        "like `install.disk.erase_data`, which an entry with its own rule does not inherit")
        .since("0.4.0"),
    key("nodes.machine.install.disk.second_path", AtNextUse, "like `install.disk.second_path`")
        .since("0.4.0"),
    key("nodes.machine.install.disk.second_serial", AtNextUse, "like `install.disk.second_serial`")
        .since("0.4.0"),
    key("nodes.machine.install.disk.second_wwn", AtNextUse, "like `install.disk.second_wwn`")
        .since("0.4.0"),

    key("role.priority", AtOnce,
        "priority to become Master; 0 means never, and \"auto\" is 50 if the hardware is \
         sufficient and otherwise depends on `allow_small_master`")
        .with_default(Text("auto")),
    key("role.allow_small_master", AtOnce,
        "whether \"auto\" gives a server below a Master's hardware minimum a low priority instead \
         of 0")
        .with_default(Flag(true)).since("0.4.0"),
    key("role.wait_for_lan", AtNextUse,
        "whether a server creates a cluster only once it has [heard the router or another \
         server](../concepts/joining.md#a-port-that-passes-nothing); by default true with another \
         `network.gateway` than 10.0.0.254. A site with a gateway VM never waits")
        .with_default(Flag(false)).since("0.4.0"),

    key("role.founder.mac", AtNextUse,
        "the server that creates the cluster, by the MAC address of one of its NICs")
        .reported_as("role.founder_mac"),
    key("role.founder.serial", AtNextUse,
        "the server that creates the cluster, by its serial number")
        .reported_as("role.founder_serial"),

    key("master.watchdog", AtOnce,
        "only on Proxmox VE 3.2: whether the kernel reboots a node whose election daemon has died")
        .with_default(Text("auto")),

    key("guests.takeover", AtOnce,
        "whether other nodes start the guests of an unreachable node. On Proxmox VE 9 they become \
         HA resources")
        .with_default(Text("restart")),
    key("guests.takeover_seconds", AtOnce,
        "only on Proxmox VE 3.2: seconds until \
         [VMs on shared storage](../concepts/failover.md#when-guests-move) start on another node")
        .with_default(Number(45)).since("0.2.0"),
    key("guests.restore_minutes", AtOnce,
        "only on Proxmox VE 3.2: minutes until VMs with a local disk are restored from a backup; \
         \"auto\" means after `watch.minutes`, just before the node is removed")
        .with_default(Text("never")).since("0.2.0"),
    key("guests.cluster_nodes", AtOnce,
        "ids of guests that are nodes of this cluster; no other guest can use a node's address or the VIP")
        .since("0.6.0"),
    key("guests.watchdog", AtOnce,
        "only on Proxmox VE 3.2: whether the kernel's softdog or the server's hardware watchdog \
         resets a hung node")
        .with_default(Text("softdog")).since("0.2.0"),

    key("watch.minutes", AtOnce,
        "minutes until an unreachable node is removed; 0 means never. With `proxmox.version = \"3.2\"` \
         the default is 30")
        .with_default(Number(0)),

    key("power.targets", AtOnce,
        "addresses whose answer to a ping shows that the building has power, without `ups_only`")
        .with_default(List(&["8.8.8.8"])).with_example("8.8.8.8"),
    key("power.ups", AtOnce,
        "UPS units to ask through NUT, besides those attached to the node; needs the package \
         `nut-client`")
        .since("0.2.0"),
    key("power.minutes", AtOnce,
        "minutes from a power cut until the nodes shut down; 0 means never")
        .with_default(Number(15)),
    key("power.ups_only", AtOnce,
        "whether a power cut counts only if a UPS reports it")
        .with_default(Flag(true)).since("0.3.0"),

    key("install.accept_eula", AtInstallation, "whether you accept the licence of Proxmox VE"),
    key("install.hdsize", AtInstallation,
        "GiB of the system disk that the installer uses; by default all")
        .reported_as("install.sizes"),
    key("install.swapsize", AtInstallation, "GiB of swap; on Proxmox VE 9, 0 means none")
        .reported_as("install.sizes"),
    key("install.maxroot", AtInstallation, "maximum size of the root file system in GiB")
        .reported_as("install.sizes"),
    key("install.minfree", AtInstallation, "GiB left free in the volume group")
        .reported_as("install.sizes"),
    key("install.maxvz", AtInstallation,
        "maximum size of the data volume in GiB; on Proxmox VE 9 that is the thin pool of \
         `local-lvm`, and 0 means none")
        .reported_as("install.sizes"),
    key("install.filesystem", AtInstallation,
        "file system of the system disk. Proxmox VE 9 gets ext4 in place of ext3, and can have \
         [ZFS on one disk or on a mirror of two](../how-to/install-on-zfs.md)")
        .with_default(Text("ext4")),
    key("install.countdown", AtInstallation,
        "seconds during which a key press cancels the installation")
        .with_default(Number(10)),
    key("install.power_off", AtInstallation,
        "whether a server powers off after its installation, instead of rebooting")
        .with_default(Flag(false)).since("0.3.0"),

    key("install.disk.path", AtInstallation,
        "path of the system disk, with `*` and `?` as wildcards; together, the keys of this \
         section must leave exactly one disk, or two for a mirror"),
    key("install.disk.serial", AtInstallation, "serial number of the system disk"),
    key("install.disk.wwn", AtInstallation, "world wide name of the system disk"),
    key("install.disk.model", AtInstallation,
        "model of the system disk; `*` and `?` are wildcards"),
    key("install.disk.id_serial", AtInstallation,
        "udev's `ID_SERIAL` of the system disk, with the same wildcards")
        .since("0.5.0"),
    key("install.disk.min_gib", AtInstallation, "minimum size in GiB"),
    key("install.disk.max_gib", AtInstallation, "maximum size in GiB"),
    key("install.disk.pick", AtInstallation,
        "which disk to use if several match; `init` writes \"smallest\""),
    key("install.disk.erase_data", AtInstallation,
        "whether the system disk is erased even if it holds data, guests' volumes or an unknown system; \
         data disks of CIAS stay protected")
        .with_default(Flag(false)).since("0.4.0"),
    key("install.disk.second_path", AtInstallation, "`path` of the other disk of a mirror")
        .since("0.4.0"),
    key("install.disk.second_serial", AtInstallation, "`serial` of the other disk of a mirror")
        .since("0.4.0"),
    key("install.disk.second_wwn", AtInstallation, "`wwn` of the other disk of a mirror")
        .since("0.4.0"),

    key("install.zfs.ashift", AtInstallation,
        "the pool's sector size as a power of two; Proxmox chooses 12, which is 4 KiB")
        .since("0.4.0"),
    key("install.zfs.compress", AtInstallation,
        "compression; Proxmox chooses `on`")
        .since("0.4.0"),
    key("install.zfs.checksum", AtInstallation,
        "checksum algorithm; Proxmox chooses `on`")
        .since("0.4.0"),
    key("install.zfs.copies", AtInstallation,
        "copies of each block on each disk; Proxmox chooses 1")
        .since("0.4.0"),
    key("install.zfs.arc_max_mib", AtInstallation,
        "MiB of memory for ZFS's cache, the ARC; Proxmox chooses 10 %, and at most 16 GiB")
        .since("0.4.0"),

    key("disks.enable", AtOnce,
        "whether nodes format and mount data disks; `false` leaves them untouched")
        .with_default(Flag(true)).since("0.2.0"),
    key("disks.filesystem", AtNextUse,
        "file system of new data disks; on Proxmox VE 9, one above 16 TiB always gets ext4")
        .with_default(Text("ext3")).since("0.2.0"),
    key("disks.first_setup_only", AtOnce,
        "whether only a server's first setup formats disks, so that a later one waits for `cias \
         disk add`")
        .with_default(Flag(true)).since("0.3.0"),
    key("disks.wipe", AtOnce,
        "which data disks may be formatted: only blank ones, also those with foreign data, or \
         also inactive members of arrays and volume groups")
        .with_default(Text("blank")),
    key("disks.match", AtOnce,
        "one or more models to use as data disks, with `*` and `?` as wildcards; by default all")
        .reported_as("disks.models"),
    key("disks.inode_ratio", AtNextUse, "bytes per inode")
        .with_default(Number(4_194_304)),
    key("disks.journal_mib", AtNextUse, "maximum size of the file system's journal in MiB")
        .with_default(Number(64)),
    key("disks.system_volume_gib", AtInstallation,
        "GiB of each system disk that serve as a data disk, so that servers with one disk have \
         shared storage; by default none")
        .since("0.3.0"),
    key("disks.zfs_pool", Never,
        "layout of the [ZFS pool](../how-to/use-zfs.md) that each node makes of its data disks; by default none")
        .since("0.5.0"),

    key("moosefs.enable", Never,
        "whether the site [uses MooseFS](../concepts/storage.md)")
        .with_default(Flag(true)).since("0.2.0"),
    key("moosefs.goal", AtOnce, "number of copies of each chunk")
        .with_default(Number(2)),
    key("moosefs.trash_time", AtOnce,
        "seconds for which deleted files are kept")
        .with_default(Number(86_400)),
    key("moosefs.closed", AtOnce,
        "whether [only the nodes and `clients`](../how-to/close-the-storage.md) reach MooseFS, and \
         need a key or a password")
        .with_default(Flag(true)).since("0.4.0"),
    key("moosefs.clients", AtOnce,
        "addresses or networks besides the nodes that may reach closed storage; by default none")
        .since("0.4.0"),
    key("moosefs.networks", AtOnce,
        "networks that may mount open storage; by default `network.lan`, or the founder's /16 in a \
         wider LAN")
        .with_default(List(&["10.254.0.0/16"])),
    key("moosefs.wan_web_view", AtOnce,
        "whether the web view on port 9425, which has no login, is open on `network.wan_address` \
         too")
        .with_default(Flag(false)).since("0.2.0"),

    key("ceph.enable", Never,
        "whether the nodes [set up Ceph](../how-to/use-ceph.md) on their data disks; needs Proxmox \
         VE 9 and `moosefs.enable = false`")
        .with_default(Flag(false)).since("0.4.0"),
    key("ceph.release", AtNextUse,
        "the release for nodes that lack Ceph; a change upgrades no node")
        .with_default(Text("tentacle")).since("0.4.0"),
    key("ceph.cephfs", AtOnce,
        "whether the nodes make a [CephFS](../concepts/ceph.md#what-is-set-up) for ISOs, templates and \
         snippets; `init` turns it on, and `false` removes nothing")
        .with_default(Flag(false)).since("0.5.0"),
    key("ceph.osd_memory_gib", AtOnce,
        "the memory that each OSD aims to use; without the key, Ceph keeps its setting, which is 4 at first")
        .since("0.5.0"),

    key("backup.guests", AtOnce,
        "when guests are backed up. Proxmox VE 9 also takes schedules such as `*/2:00` and \
         `monthly`")
        .with_default(Text("0 4 * * 7")),
    key("backup.gateway", AtOnce, "when the gateway VM is backed up")
        .with_default(Text("0 2 * * 1")),
    key("backup.storage", AtOnce,
        "the `[[storage]]` or `[[nas]]` for the backups of all guests but the gateway VM; by \
         default `a_mfs`, or without MooseFS `cias-backup` on each node's system disk")
        .since("0.3.0"),
    key("backup.retention", AtOnce,
        "which of those backups are kept; by default two in the cluster, and elsewhere the storage \
         decides. For a NAS, `init` writes \"keep-last=4\"")
        .since("0.3.0")
        .with_caveat("at the next backup, which deletes the backups that it does not keep"),

    key("storage.name", AtOnce, "the storage's name in Proxmox VE")
        .since("0.3.0").with_caveat(STORAGE_CAVEAT).reported_as("storage"),
    key("storage.type", AtOnce,
        "its type. All other keys of the table are [options of \
         `pvesm`](../how-to/add-external-storage.md)")
        .since("0.3.0").with_caveat(STORAGE_CAVEAT).reported_as("storage"),

    key("proxmox.version", AtOnce,
        "the release that the site is made for; ISOs and nodes of the other one refuse it. Without \
         this key and `--iso`, `check` assumes 3.2, and `match` refuses")
        .since("0.4.0"),
    key("proxmox.repository", AtOnce,
        "the [package repository](../how-to/update.md) of Proxmox VE 9; without the key, apt's \
         sources stay as they are")
        .since("0.3.0"),

    key("api_user.name", AtOnce,
        "a [user for Terraform or Ansible](../how-to/add-an-api-user.md) on Proxmox VE 9")
        .since("0.3.0").reported_as("api_user"),
    key("api_user.role", AtOnce, "the user's role on the whole cluster, such as `PVEAdmin`")
        .since("0.3.0").reported_as("api_user"),
    key("api_user.privileges", AtOnce, "the privileges of that role, if it is a new one")
        .since("0.3.0").with_example("VM.Audit").reported_as("api_user"),
    key("api_user.token", AtOnce, "the name of the user's API token")
        .since("0.3.0").reported_as("api_user"),

    key("notify.relay_user", AtOnce, "user name for the relay, if it needs a login"),
    key("notify.relay_port", AtOnce,
        "TCP port of the relay. Use 587 and not 465, because the nodes use STARTTLS")
        .with_default(Number(25)),
    key("notify.mail", AtOnce, "where alarms are mailed; by default `site.mail`"),
    key("notify.relay", AtOnce,
        "mail relay; without one, the nodes deliver mail themselves"),
    key("notify.from", AtOnce,
        "sender of all mail, also Proxmox's; by default `relay_user` if that is an address, else root")
        .since("0.6.0"),
    key("notify.relay_fingerprint", AtOnce,
        "the only certificate that the relay may show; without it, a known authority must vouch for the relay's name")
        .since("0.6.0").with_example("5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A"),
    key("notify.relay_tls", AtOnce,
        "none: unencrypted; may: encrypted if the relay supports it; required: encrypted and \
         verified, or not sent (the default with a user or a fingerprint)")
        .with_default(Text("may")),
    key("notify.webhook", AtOnce,
        "a URL to which alarms are also posted. It counts as a secret, and may be in the secrets \
         file")
        .secret(),
    key("notify.webhook_format", AtOnce,
        "the [service behind the webhook](../how-to/get-alerts.md#webhooks); by default `json`, \
         unless the URL is Discord's or Slack's")
        .since("0.4.0"),

    key("status_page.enable", AtOnce,
        "whether every node serves the [status page](status-page.md); by default it does, unless \
         `enrol.port` is 8007")
        .with_default(Flag(true)).since("0.2.0"),
    key("status_page.admin_networks", AtOnce,
        "who sees all of the status page without its token, and may open the MooseFS web view; \
         `init` asks for it")
        .since("0.2.0"),

    key("nas.position", AtOnce,
        "the NAS's row and position, from which its name and address are derived")
        .reported_as("nas"),
    key("nas.rack", AtOnce,
        "the NAS's rack, which becomes part of its name; by default `site.rack`")
        .reported_as("nas"),
    key("nas.name", AtOnce,
        "host name of the NAS, which must export a directory of that name by NFS; by default \
         `nas-RACK-ROW-POSITION`")
        .reported_as("nas"),
    key("nas.address", AtOnce,
        "by default 10.253.ROW.POSITION. If the LAN contains 10.253.0.0/16, the address must \
         have that form, with a row from 1 to 5 and a position from 1 to 99")
        .with_example("10.253.1.1").reported_as("nas"),
    key("nas.content", AtOnce,
        "what is stored on the NAS. Guests' disks never are, because the guests would stop when \
         the NAS does")
        .with_default(List(&["backup", "iso", "vztmpl"])).reported_as("nas"),

    key("hook.name", AtOnce,
        "names the [hook](../how-to/run-hooks.md); under a new name it runs again")
        .since("0.3.0").reported_as("hook"),
    key("hook.once_per", AtOnce, "whether every node runs the script, or only the Master")
        .since("0.3.0").reported_as("hook"),
    key("hook.script", AtNextUse, "the script, which runs as root")
        .since("0.3.0").reported_as("hook"),
    key("hook.files", AtNextUse, "further files that the script needs")
        .since("0.3.0").reported_as("hook"),
    key("hook.nodes", AtOnce, "how many nodes must be set up and online before the script runs")
        .since("0.3.0").with_default(Number(1)).reported_as("hook"),
    key("hook.minutes", AtNextUse, "the script's time limit")
        .since("0.3.0").with_default(Number(30)).reported_as("hook"),
    key("hook.embedded", AtNextUse,
        "the content of the script and the files, in the nodes' copy of the site file")
        .since("0.3.0").secret()
        .with_caveat("for a hook that has already run only with `cias hook run NAME`"),

    key("gateway.kind", AtOnce,
        "what runs in the [gateway VM](../how-to/add-the-gateway.md): the image as `cias-builder \
         gateway-image` makes it, or your own Zentyal 3.0")
        .with_default(Text("none")),
    key("gateway.admin", AtOnce, "the administrator's account in the gateway VM")
        .with_default(Text("admin")),
    key("gateway.proxmox_address", AtNextUse,
        "the gateway VM's WAN address for the nodes; required with a gateway VM")
        .with_example("192.168.56.102"),
    key("gateway.nas_address", AtNextUse, "the gateway VM's WAN address for the NAS servers")
        .with_example("192.168.56.103"),
    key("gateway.vm_addresses", AtNextUse,
        "the gateway VM's WAN addresses for the guests: the first for VMIDs 101 to 599, the \
         second for 1101 to 1599, and so on")
        .with_example("192.168.56.104"),
    key("gateway.netmask", AtNextUse, "netmask of the WAN; by default that of `network.wan_address`"),
    key("gateway.gateway", AtNextUse, "the upstream router; by default `network.wan_gateway`")
        .with_example("192.168.56.1"),
    key("gateway.forwarders", Elsewhere("only in the first router.toml: change wan.forwarders there"),
        "resolvers that the appliance asks for names outside the site; by default the upstream \
         router. They go into the first `router.toml`")
        .since("0.2.0").with_example("192.168.56.53"),
    key("gateway.isolated", AtNextUse,
        "whether the LAN has its own switch or VLAN, so that DHCP may give an address to any \
         client")
        .with_default(Flag(false)),
    key("gateway.url", AtNextUse,
        "where the founder downloads the VM's archive if it is not on the ISO. A host outside \
         the LAN needs `network.wan_address`, and `network.wan_gateway` resolves its name")
        .secret().with_example("http://192.168.56.7/zentyal.vma.lzo").reported_as("gateway.download"),
    key("gateway.sha256", AtNextUse, "SHA-256 of that archive; required with `url`")
        .reported_as("gateway.download"),
];

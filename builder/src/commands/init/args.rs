//! The command line of `cias-builder init`.

use std::fmt;
use std::path::PathBuf;

use clap::Args;

use super::automatic::AutomaticArgs;
use super::gateway::GatewayVmArgs;
use super::lan::LanArgs;
use super::names::NameArgs;

/// Arguments of `init`.
#[derive(Args, Default)]
#[expect(clippy::struct_excessive_bools, reason = "each is an option")]
pub struct InitArgs {
    /// Where the site file goes
    #[arg(long, value_name = "FILE", default_value = "site.toml")]
    pub out: PathBuf,
    /// Put all secrets into a second file of this name, in the directory of the site file
    #[arg(long, value_name = "NAME")]
    pub secrets: Option<String>,
    /// Make the site for this ISO: its release, time zones and keyboards
    ///
    /// Without it, --proxmox-version or --from, the questions and defaults are those of Proxmox
    /// VE 3.2, and the file names no release.
    #[arg(long, value_name = "IN")]
    pub iso: Option<PathBuf>,
    /// Make the site for this release, if its ISO is not at hand: 9 or 3.2
    #[arg(long, value_name = "VERSION", conflicts_with = "iso")]
    pub(crate) proxmox_version: Option<String>,
    /// Import the answer file of Proxmox's automated installer, and list what is left out
    ///
    /// Other options win over the file. Without --iso the site is for Proxmox VE 9.
    #[arg(long, value_name = "FILE")]
    pub(crate) from: Option<PathBuf>,
    /// Root's password as a $6$ or $5$ hash, on Proxmox VE 9 also $y$; `openssl passwd -6` makes one
    #[arg(long, value_name = "HASH")]
    pub(crate) password_hash: Option<String>,
    /// Read that hash from a file, or from standard input with `-`
    ///
    /// This keeps it out of the shell's history and the process list.
    #[arg(long, value_name = "FILE", conflicts_with = "password_hash")]
    pub(crate) password_hash_file: Option<PathBuf>,
    /// A file with public keys that may log in as root, or none
    ///
    /// If questions are asked, your own key in ~/.ssh is offered. Otherwise the default is none.
    #[arg(long, value_name = "FILE")]
    pub(crate) ssh_key: Option<String>,
    /// The administrator's mail address
    #[arg(long, value_name = "ADDRESS")]
    pub mail: Option<String>,
    /// The DNS domain of the nodes, which is permanent [default: cluster.DOMAIN of the mail address]
    ///
    /// A person is offered DOMAIN itself, unless a gateway VM would serve it. For a provider's
    /// address, as at gmail.com, the default is home.arpa.
    #[arg(long, value_name = "DOMAIN")]
    pub domain: Option<String>,
    /// The servers' default gateway, with the prefix length of their network
    /// [default: 10.0.0.254/8; if asked: this computer's]
    ///
    /// The other addresses follow from it: the default ones in 10.254.0.0/16 if the network
    /// includes them, or else the highest addresses of the gateway's /24.
    #[arg(long, value_name = "ADDRESS/PREFIX")]
    pub gateway: Option<String>,
    /// The VLAN, name servers and time servers.
    #[command(flatten)]
    pub(crate) lan: LanArgs,
    /// Names and addresses.
    #[command(flatten)]
    pub(crate) names: NameArgs,
    /// The system's file system: ext4, zfs or zfs-mirror [default: ext4]
    ///
    /// With zfs-mirror each server erases two disks of the same size, and survives the failure of
    /// either. ZFS needs Proxmox VE 9.
    #[arg(long, value_name = "KIND")]
    pub(crate) filesystem: Option<String>,
    /// The disk that each server erases for its system [default: smallest]
    ///
    /// One of smallest, largest, first, only (stop if several would do), a path such as /dev/sda,
    /// model=PATTERN, `id_serial=PATTERN`, serial=NUMBER or wwn=NAME. An operating system on that disk
    /// is lost. A disk that has data and no operating system is only taken if serial or wwn names
    /// it, or with --erase-data.
    ///
    /// For a mirror the rule must leave two disks. Give two paths, numbers or names with a comma
    /// between them, such as /dev/sda,/dev/sdb or serial=A1,B2.
    #[arg(long, value_name = "RULE")]
    pub system_disk: Option<String>,
    /// Erase the system disk whatever it holds: yes or no [default: no]
    ///
    /// Used computers need this if their system is encrypted, or on XFS or Btrfs. A disk with only
    /// data can then be the smallest, too. Data disks of CIAS stay protected.
    #[arg(long, value_name = "ANSWER")]
    pub(crate) erase_data: Option<String>,
    /// Shared storage: moosefs, system-disk=GIB, ceph, zfs, zfs-mirror, nfs=HOST:/EXPORT or none [default: moosefs]
    ///
    /// With moosefs or disks, MooseFS takes all blank disks besides the system disk. With system-disk it also
    /// takes that much of the system disk, which suits servers with one disk. With nfs and none
    /// there is no MooseFS, and only the system disk is touched.
    ///
    /// With ceph, Ceph takes the blank disks. It needs Proxmox VE 9, and suits three or more servers
    /// with SSDs, 10 Gbit/s and 4 GiB of memory for each disk. MooseFS suits fewer or smaller servers.
    ///
    /// With zfs, each server of Proxmox VE 9 makes a ZFS pool on its largest blank disk, and with
    /// zfs-mirror on pairs of blank disks with one size. A pool is not shared, so replicate its guests.
    ///
    /// MooseFS keeps two copies. After a node has failed, some data has only one until it is copied
    /// again. To avoid that, append `,copies=3` to moosefs or system-disk=GIB. That needs three nodes,
    /// half as much disk space again, and twice the network traffic for writes.
    #[arg(long, value_name = "KIND")]
    pub(crate) shared_storage: Option<String>,
    /// A NAS for backups, ISOs and templates: nfs=HOST:/EXPORT or none [default: none]
    ///
    /// With none, backups stay on MooseFS, on the guests' NAS, or else on the system disks.
    #[arg(long, value_name = "KIND")]
    pub(crate) backup_storage: Option<String>,
    /// The package repository of Proxmox VE 9, such as no-subscription or enterprise
    ///
    /// If it is neither given nor asked for, the nodes keep the installer's choice, which needs a
    /// subscription. With Ceph they get no-subscription.
    #[arg(long, value_name = "NAME")]
    pub(crate) repository: Option<String>,
    /// The time zone of the nodes, such as Asia/Tokyo or UTC [default: Europe/Berlin; if asked:
    /// this computer's]
    #[arg(long, value_name = "ZONE")]
    pub timezone: Option<String>,
    /// The keyboard layout at the servers, such as de, fr or en-gb [default: en-us; if asked:
    /// this computer's]
    #[arg(long, value_name = "LAYOUT")]
    pub keyboard: Option<String>,
    /// The server that creates the cluster, as mac=ADDRESS or serial=NUMBER [default: elected]
    #[arg(long, value_name = "SERVER")]
    pub founder: Option<String>,
    /// The gateway VM.
    #[command(flatten)]
    pub(crate) gateway_vm: GatewayVmArgs,
    /// Who may open the status page and the MooseFS web view: addresses or networks with commas
    /// between them, or none
    ///
    /// By default none. A person who is asked is offered the workstation's address. Leave out the
    /// guests' addresses, because the web view has no login.
    #[arg(long, value_name = "LIST")]
    pub(crate) admin_networks: Option<String>,
    /// What the cluster does unasked.
    #[command(flatten)]
    pub(crate) automatic: AutomaticArgs,
    /// Accept the licence of Proxmox VE, which the installer would ask for
    #[arg(long)]
    pub(crate) accept_eula: bool,
    /// Write only the keys that are set; the default after questions, and with --from
    #[arg(long)]
    pub(crate) short: bool,
    /// Also write defaults and examples, as comments; the default otherwise
    #[arg(long, conflicts_with = "short")]
    pub(crate) full: bool,
    /// Replace files that exist; nodes of the old secrets are locked out
    #[arg(long)]
    pub force: bool,
    /// Print the names of the files, and any findings, as JSON
    #[arg(long)]
    pub json: bool,
}

impl fmt::Debug for InitArgs {
    /// Leaves out the password hash.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            out: file, secrets, ..
        } = self;
        out.debug_struct("InitArgs")
            .field("out", file)
            .field("secrets", secrets)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_options_show_no_hash() {
        let hash = Some("$6$hunter2".to_owned());
        let args = InitArgs {
            out: "site.toml".into(),
            password_hash: hash,
            ..InitArgs::default()
        };
        let shown = format!("{args:?} {args:#?}");
        assert!(
            shown.contains("site.toml") && !shown.contains("hunter2"),
            "{shown}"
        );
    }
}

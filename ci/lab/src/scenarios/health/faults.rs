//! The faults of the scenario. Containers have neither SMART nor a device mapper, so stand-ins
//! answer for smartctl and dmsetup.

pub(super) struct Fault {
    /// The id of the problem.
    pub(super) id: &'static str,
    /// A part of its finding.
    pub(super) text: &'static str,
    /// Where the two commands run. An empty one means that another fault's does the work.
    pub(super) server: usize,
    pub(super) cause: &'static str,
    pub(super) repair: &'static str,
}

/// A guest that keeps its disk open, and like QEMU outlives the mount. One that writes would end.
pub(super) const START_IDLE_GUEST: &str = "(exec -a guest-102/kvm setsid -f pve-standins kvm -pidfile /run/qemu-server/102.pid) \
    >/dev/null 2>&1 7</mnt/mfs/a/images/102/disk.raw";

/// Schedules the first backup of guest 103, which no cron will start.
pub(super) const SCHEDULE_BACKUP: &str = r"service cron stop; due=$(( ($(date +%s) + 100) / 60 * 60 ))
echo $due >/run/backup-due && date -d @$due '+%-M %-H * * * root vzdump 103 --storage a_mfs' >>/etc/pve/vzdump.cron";

const INSTALL_OLD_CERTIFICATE: &str = r#"cd $(mktemp -d) && : >index && echo 01 >serial
printf '%s\n' '[ca]' 'database=index' 'serial=serial' 'policy=any' '[any]' 'commonName=supplied' >conf
key=/etc/pve/local/pve-ssl.key; day() { date -ud "$1 days" +%y%m%d%H%M%SZ; }
openssl req -new -key $key -subj /CN=web >request &&
openssl ca -batch -config conf -name ca -md sha256 -selfsign -keyfile $key -in request -outdir . \
    -startdate $(day -87) -enddate $(day 3) && cat 01.pem >/etc/pve/local/pveproxy-ssl.pem"#;

const FILL_THIN_POOL: &str = r"printf '%s\n' '#!/bin/sh' '# A stand-in for dmsetup.' \
    'echo pve-data-tpool: 0 8192 thin-pool 1 9/100 950/1000 - rw discard_passdown' >/run/dmsetup
install /run/dmsetup /usr/sbin && mkdir -p /dev/mapper && : >/dev/mapper/pve-data_tdata";

const FAIL_SMART: &str = r"printf '%s\n' '#!/bin/sh' '# A stand-in for smartctl.' \
    '[ $4 != /dev/xvdb ] || exit 8' >/run/smartctl && install /run/smartctl /usr/sbin";

/// For the Master, which then queues the alerts about [`FIRST`].
pub(super) const BLOCK_WEBHOOK: &str = "iptables -w -I OUTPUT -p tcp --dport 8008 -j REJECT";

pub(super) const FIRST: &[Fault] = &[
    Fault {
        id: "write@pve-rack-a-1-2",
        text: "a synced write to /mnt/mfs does not succeed",
        server: 2,
        cause: "kill -STOP $(pgrep -x mfsmount)",
        repair: "",
    },
    Fault {
        id: "waits:101@pve-rack-a-1-2",
        text: "VM 101 cannot write",
        server: 2,
        cause: "",
        repair: "",
    },
    Fault {
        id: "gateway",
        text: "the gateway VM does not serve",
        server: 0,
        cause: "iptables -w -I OUTPUT -p udp --dport 53 -j REJECT",
        repair: "iptables -w -D OUTPUT -p udp --dport 53 -j REJECT",
    },
    Fault {
        id: "mail@pve-rack-a-1-1",
        text: "alarms by mail are stuck",
        server: 1,
        cause: "iptables -w -I OUTPUT -p tcp --dport 25 -j REJECT && { cias notify test; [ $? = 6 ]; }",
        repair: "iptables -w -D OUTPUT -p tcp --dport 25 -j REJECT",
    },
    Fault {
        id: "certificate:pveproxy-ssl.pem@pve-rack-a-1-1",
        text: "pveproxy-ssl.pem expires soon",
        server: 1,
        cause: INSTALL_OLD_CERTIFICATE,
        repair: "cat /etc/pve/local/pve-ssl.pem >/etc/pve/local/pveproxy-ssl.pem",
    },
    Fault {
        id: "thin-pool:pve-data@pve-rack-a-1-1",
        text: "the thin pool pve-data is 95 % full",
        server: 1,
        cause: FILL_THIN_POOL,
        repair: "sed -i s/950/500/ /usr/sbin/dmsetup",
    },
    Fault {
        id: "backup:103@pve-rack-a-1-1",
        text: "guest 103 has missed its backup",
        server: 1,
        cause: "",
        repair: "vzdump 103 --mode snapshot --storage a_mfs",
    },
    Fault {
        id: "copies",
        text: "too few copies",
        server: 0,
        cause: ": >/mnt/mfs/four && mfscreatesclass -M /mnt/mfs -K '*,*,*,*' 4CP && mfssetsclass 4CP /mnt/mfs/four && echo more >>/mnt/mfs/four",
        repair: "mfssetsclass 2CP /mnt/mfs/four",
    },
];

/// What follows from the faults of [`FIRST`], or makes them worse.
pub(super) const AFTERMATH: &[Fault] = &[
    Fault {
        id: "webhook@pve-rack-a-0-1",
        text: "alarms by webhook are stuck",
        server: 0,
        cause: "",
        repair: "iptables -w -D OUTPUT -p tcp --dport 8008 -j REJECT",
    },
    Fault {
        id: "gateway",
        text: "qm start 100",
        server: 0,
        cause: "qm set 100 -onboot 0 && kill -KILL $(cat /run/qemu-server/100.pid)",
        repair: "qm set 100 -onboot 1; qm start 100; qm status 100 | grep running",
    },
    Fault {
        id: "restart:102@pve-rack-a-1-2",
        text: "guest 102 needs a restart",
        server: 2,
        cause: "pgrep -r T -x mfsmount | xargs -r kill -KILL; cias run; true",
        repair: "qm stop 102",
    },
];

pub(super) const OF_DISKS: &[Fault] = &[
    Fault {
        id: "disk:/data/disk1@pve-rack-a-1-2",
        text: "the data disk /data/disk1 has failed",
        server: 2,
        cause: "mount -o remount,abort /data/disk1; ! touch /data/disk1",
        repair: "touch /data/disk1 || mfschunkserver stop; cias run && touch /data/disk1",
    },
    Fault {
        id: "data-space:/data/disk1@pve-rack-a-0-1",
        text: "the data disk /data/disk1 is 9",
        server: 0,
        cause: "fallocate -l $(( $(stat -f -c '(%a - %b / 25) * %S' /data/disk1) )) /data/disk1/large",
        repair: "rm /data/disk1/large",
    },
    Fault {
        id: "moosefs",
        text: "MooseFS is full on 10.254.0.1",
        server: 0,
        cause: "",
        repair: "",
    },
];

/// These outlast a boot of the first server, and the move of the Master to the second.
pub(super) const LASTING: &[Fault] = &[
    Fault {
        id: "smart:xvdb@pve-rack-a-0-1",
        text: "SMART says that /dev/xvdb is failing",
        server: 0,
        cause: FAIL_SMART,
        repair: "sed -i 's/exit 8/exit 0/' /usr/sbin/smartctl",
    },
    Fault {
        id: "memory",
        text: "the other nodes lack the memory",
        server: 1,
        cause: "sed -i 's/^memory: .*/memory: 4000000/' /etc/pve/local/qemu-server/103.conf",
        repair: "sed -i 's/^memory: .*/memory: 32/' /etc/pve/local/qemu-server/103.conf",
    },
];

pub(super) const LOST_VOTE: Fault = Fault {
    id: "unreachable:pve-rack-a-0-1",
    text: "no node takes over",
    server: 1,
    cause: "",
    repair: "",
};

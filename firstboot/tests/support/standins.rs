//! Stand-ins for the commands that would change the host. They do to the directory `$ROOT` what the
//! real ones do to a node.

use std::path::Path;

use cias_host::testing::cluster::{conf, members};

const COMMANDS: [(&str, &str); 13] = [
    (
        "hostname",
        "read name < $ROOT/etc/hostname; echo $name > $ROOT/proc/sys/kernel/hostname",
    ),
    (
        "update-rc.d",
        "test $2 = disable && from=S to=K20 || { from=K to=S20; }\n\
         for link in $ROOT/etc/rc2.d/$from??$1; do test ! -L $link || /bin/mv $link $ROOT/etc/rc2.d/$to$1; done",
    ),
    ("udevadm", "true"),
    ("reboot", "true"),
    ("ifdown", "true"),
    ("ifup", "true"),
    ("invoke-rc.d", "true"),
    (
        "service",
        // Starting pve-cluster mounts /etc/pve.
        "test \"$1\" = pve-cluster || exit 0\n\
         /bin/mkdir -p $ROOT/etc/pve/nodes $ROOT/var/lib/pve-cluster\n\
         test -e $ROOT/var/lib/pve-cluster/config.db || : > $ROOT/var/lib/pve-cluster/config.db\n\
         test -e $ROOT/etc/pve/.members || echo '{\"nodename\": \"alone\"}' > $ROOT/etc/pve/.members\n\
         echo '{\"version\": 1, \"ids\": {}}' > $ROOT/etc/pve/.vmlist\n\
         test -L $ROOT/etc/pve/local || /bin/ln -s nodes/alone $ROOT/etc/pve/local",
    ),
    (
        "pvesm",
        // Proxmox VE 3.2 is told `add ID -type TYPE`, and 9 `add TYPE ID`.
        "test $1 = add || exit 255\n\
         exec >> $ROOT/etc/pve/storage.cfg\n\
         if test $3 = -type; then printf '\\n%s: %s\\n' $4 $2; shift 4; else printf '\\n%s: %s\\n' $2 $3; shift 3; fi\n\
         while test $# -gt 1; do printf '\\t%s %s\\n' ${1#-} $2; shift 2; done",
    ),
    (
        "pvesh",
        "test \"$1 $2\" = 'create /cluster/backup' || exit 255\n\
         exec >> $ROOT/etc/pve/jobs.cfg\n\
         echo \"vzdump: $4\"; shift 4\n\
         while test $# -gt 1; do printf '\\t%s %s\\n' ${1#--} \"$2\"; shift 2; done",
    ),
    (
        "ssh",
        "echo 'ssh: connect to host: Connection refused' >&2; exit 255",
    ),
    (
        "ssh-keygen",
        "for last; do :; done; echo private > \"$last\"; echo 'ssh-rsa AAAA root' > \"$last.pub\"",
    ),
    (
        "ethtool",
        "echo 'Cannot read permanent address: Operation not supported' >&2; exit 71",
    ),
];

/// `pvecm` on the only node of a cluster. `updatecerts` is the last part of `create`, and of `add`.
fn pvecm() -> String {
    format!(
        "case $1 in\n\
         create | updatecerts) ;;\n\
         delnode) exec /bin/sed -i \"/\\\"$2\\\"/d\" $ROOT/etc/pve/cluster.conf ;;\n\
         expected) exec /bin/sed -i 's/\"quorate\": 0/\"quorate\": 1/' $ROOT/etc/pve/.members ;;\n\
         *) exit 0 ;;\n\
         esac\n\
         read name < $ROOT/etc/hostname\n\
         own=$ROOT/etc/pve/nodes/$name/pve-ssl host=$ROOT/etc/ssh/ssh_host_rsa_key.pub\n\
         /bin/mkdir -p $ROOT/etc/pve/nodes/$name $ROOT/etc/pve/priv $ROOT/etc/ssh $ROOT/etc/cluster\n\
         echo '-----END RSA PRIVATE KEY-----' > $own.key; echo '-----END CERTIFICATE-----' > $own.pem\n\
         test -e $host || echo 'ssh-rsa HOST' > $host\n\
         /bin/cat $host > $ROOT/etc/pve/priv/known_hosts\n\
         test \"$1\" = create || exit 0\n\
         /bin/ln -sf /etc/pve/priv/known_hosts $ROOT/etc/ssh/ssh_known_hosts\n\
         echo key > $ROOT/var/lib/pve-cluster/corosync.authkey\n\
         /bin/cat > $ROOT/etc/cluster/cluster.conf <<END\n{}END\n\
         /bin/cp $ROOT/etc/cluster/cluster.conf $ROOT/etc/pve/cluster.conf\n\
         /bin/cat > $ROOT/etc/pve/.new <<END\n{}\nEND\n\
         /bin/mv $ROOT/etc/pve/.new $ROOT/etc/pve/.members",
        conf(&["$name"]),
        members("$name", 1, &[("$name", 1)])
    )
}

/// The default script of a command's stand-in.
pub fn usual(name: &str) -> String {
    let known = COMMANDS
        .iter()
        .find(|(known, _)| *known == name)
        .map(|(_, script)| (*script).to_owned());
    known.unwrap_or_else(pvecm)
}

/// Writes all default stand-ins into `dir`.
pub fn write(dir: &Path) {
    let names = COMMANDS.iter().map(|(name, _)| *name).chain(["pvecm"]);
    super::program::write_all(dir, names.map(|name| (name, recorded(name, &usual(name)))));
}

/// A stand-in that appends its call to `$ROOT/calls`, and then runs `script`.
pub fn recorded(name: &str, script: &str) -> String {
    format!("#!/bin/sh\necho \"{name} $*\" >> $ROOT/calls\n{script}\n")
}

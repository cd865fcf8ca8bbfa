//! Stand-in: a node of Proxmox VE 9 in a directory, with scripts for systemd and `pvecm`.

use cias_host::testing::cluster::members;

use super::by_hand::CREATE_DATABASE_SCRIPT;
use super::node::Node;

/// Starting pve-cluster mounts `/etc/pve`. As in systemd, the start of a held unit succeeds and does
/// nothing. The file `failed-units` is what `list-units` prints.
const SYSTEMCTL: &str = r#"case "$1 $2" in
list-units*) test ! -e $ROOT/failed-units || /bin/cat $ROOT/failed-units; exit ;;
"stop pve-cluster") exec /bin/rm -rf $ROOT/etc/pve ;;
"start pve-cluster" | "restart pve-cluster") test ! -e $ROOT/var/lib/cias/held || exit 0 ;;
*) exit 0 ;;
esac
/bin/mkdir -p $ROOT/etc/pve/nodes $ROOT/var/lib/pve-cluster
test -e $ROOT/var/lib/pve-cluster/config.db || : > $ROOT/var/lib/pve-cluster/config.db
test -e $ROOT/etc/pve/.members || echo '{"nodename": "alone"}' > $ROOT/etc/pve/.members
echo '{"version": 1, "ids": {}}' > $ROOT/etc/pve/.vmlist
test -L $ROOT/etc/pve/local || /bin/ln -s nodes/alone $ROOT/etc/pve/local"#;

/// `pvecm` on the only node of a cluster. Only `updatecerts` writes the node's host key.
fn pvecm() -> String {
    let members = members("$name", 1, &[("$name", 1)]);
    format!(
        r#"read name < $ROOT/etc/hostname
own=$ROOT/etc/pve/nodes/$name
/bin/mkdir -p $own $ROOT/etc/pve/priv $ROOT/etc/corosync
echo '-----END PRIVATE KEY-----' > $own/pve-ssl.key; echo '-----END CERTIFICATE-----' > $own/pve-ssl.pem
echo 'ssh-rsa HOST' > $ROOT/etc/ssh/ssh_host_rsa_key.pub
test $1 != updatecerts || echo "$name ssh-rsa HOST" > $own/ssh_known_hosts
test $1 = create || exit 0
printf %256s key > $ROOT/etc/corosync/authkey
printf 'nodelist {{\n node {{\n name: %s\n }}\n}}\ntotem {{\n cluster_name: %s\n}}\n' $name $2 > $ROOT/etc/pve/corosync.conf
/bin/cp $ROOT/etc/pve/corosync.conf $ROOT/etc/corosync
/bin/cat > $ROOT/etc/pve/.members <<END
{members}
END"#
    )
}

/// A server right after the unattended installation, with the test site plus `more`.
pub fn fresh_node(more: &str) -> Node {
    let node = Node::new("fresh-node-pve9", more);
    node.stub("systemctl", Some(SYSTEMCTL));
    node.stub("systemd-run", Some("true"));
    node.stub("pvecm", Some(&pvecm()));
    node
}

/// A server on which Proxmox VE 9 was installed by hand, and has run under its own name.
pub fn by_hand(more: &str) -> Node {
    let node = fresh_node(more);
    std::fs::remove_file(node.path("var/lib/cias/held")).unwrap();
    for (path, text) in [
        ("etc/pve/.vmlist", r#"{"version": 1, "ids": {}}"#),
        ("etc/pve/user.cfg", "user:root@pam:1:0::::\n"),
        ("etc/pve/jobs.cfg", "vzdump: nightly\n"),
        ("var/lib/pve-cluster/config.db", "the old database"),
        (
            "etc/network/interfaces",
            "iface vmbr0 inet static\n\taddress 10.1.2.3/8\n\tbridge-ports nic0\n",
        ),
    ] {
        node.put(path, text);
    }
    std::os::unix::fs::symlink("nodes/proxmox", node.path("etc/pve/local")).unwrap();

    node.install_program();
    node.stub("create_pmxcfs_db", Some(CREATE_DATABASE_SCRIPT));
    node.stub("ip", Some("true"));
    node.stub("ping", Some("true"));
    node.stub("ifreload", Some("/bin/mkdir -p $ROOT/sys/class/net/bond0"));
    node
}

/// Makes dpkg's records name this version of Proxmox VE.
pub fn set_version(node: &Node, version: &str) {
    let status = node.read("var/lib/dpkg/status");
    let (head, _) = status.split_once("Version: ").unwrap();
    node.put("var/lib/dpkg/status", format!("{head}Version: {version}\n"));
}

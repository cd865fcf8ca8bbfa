//! A server on which Proxmox VE was installed by hand, with stand-ins for its service commands.

use super::node::Node;

/// Stand-in for `create_pmxcfs_db`: stores the name and first line of each file that it is given.
pub const CREATE_DATABASE_SCRIPT: &str =
    "(cd $1; for file in *; do echo $file; read -r line < $file; echo \"$line\"; done) > $2";

/// A server with the test site plus `more`, on which `cias setup` has not run yet.
pub fn by_hand(more: &str) -> Node {
    let node = Node::new("by-hand", more);
    node.install_program();
    // Stopping pve-cluster unmounts /etc/pve, so its files and the link `local` disappear.
    node.stub(
        "invoke-rc.d",
        Some("test \"$1 $2\" != 'pve-cluster stop' || /bin/rm -rf $ROOT/etc/pve/local $ROOT/etc/pve/*.cfg"),
    );
    node.stub("create_pmxcfs_db", Some(CREATE_DATABASE_SCRIPT));
    node.stub("ping", Some("true"));
    node.stub(
        "ifup",
        Some("test $1 != bond0 || /bin/mkdir -p $ROOT/sys/class/net/bond0"),
    );
    node
}

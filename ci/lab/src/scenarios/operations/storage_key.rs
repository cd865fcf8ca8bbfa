//! Checks of the storage key, for the scenarios that introduce, replace or withdraw it.

use anyhow::{Context, Result, ensure};
use cias_storage::moosefs::key_rounds::local::KEY_FILE;

use crate::rack::Rack;

/// Takes arguments of the form `HOST:PORT`. Asks each server for its version without any proof, and
/// prints whether it answers. A connection that the firewall refuses is an error. Port 9420 closes on
/// that request from an unregistered peer, so it gets a NOP, and sends its own within a second.
const ASK_FOR_VERSIONS: &str = r#"perl -MIO::Socket::INET -e '
    for (@ARGV) {
        my $server = IO::Socket::INET->new(PeerAddr => $_, Timeout => 5) or die "$_: $!";
        print $server pack "N N", /:9420/ ? 0 : 10, 0;
        print read($server, my $header, 8) ? "served " : "refused "
    }'"#;

const AS_NOBODY: &str = "setpriv --reuid nobody --regid nogroup --clear-groups";

/// Waits until each node that is on requires the same key, and returns it.
pub(super) fn wait_until_required(rack: &Rack) -> Result<String> {
    let newest = "$(cat /etc/pve/priv/cias/storage-key/newest)";
    let statements = format!("grep -E '^(send|accept|stock any)' {KEY_FILE} | xargs");
    rack.wait_on_each(&format!(
        r#"key={newest} && [ "$({statements})" = "send $key accept $key" ]"#
    ))?;
    let mut servers = rack.servers.iter();
    let key = servers.find_map(|server| server.run(&format!("echo {newest}")).ok());
    key.context("no server has the storage key")
}

/// No node sends or accepts a key, or leaves an option to a mount that may not know it.
pub(super) fn check_withdrawn(rack: &Rack) -> Result<()> {
    rack.wait_on_each(&format!(
        "! grep -q ^send {KEY_FILE} && grep -x 'stock any' {KEY_FILE} && ! grep -l {KEY_FILE} /etc/mfs/*.cfg"
    ))
}

/// The command `prefix`, on the server `index`, gets the `wanted` answer at each port of `MooseFS`.
fn check_answers(rack: &Rack, index: usize, prefix: &str, wanted: &str) -> Result<()> {
    let ports = "cias-pve-master:9419 cias-pve-master:9420 cias-pve-master:9421 $(hostname):9422";
    let answers = rack.servers[index].run(&format!("{prefix} {ASK_FOR_VERSIONS} {ports}"))?;
    ensure!(
        answers.split_whitespace().eq([wanted; 4]),
        "`{prefix}`: found {answers:?}, wanted {wanted} at each port"
    );
    Ok(())
}

/// Shows that [`check_nobody_is_refused`] can fail.
pub(super) fn check_nobody_is_served(rack: &Rack, index: usize) -> Result<()> {
    rack.retry(|| check_answers(rack, index, AS_NOBODY, "served"))
}

/// A local user has the node's address, but not its key.
pub(super) fn check_nobody_is_refused(rack: &Rack, index: usize) -> Result<()> {
    let read_key = format!("{AS_NOBODY} cat {KEY_FILE}");
    rack.servers[index].run_expecting(&read_key, 1, &["Permission denied"])?;
    rack.retry(|| check_answers(rack, index, AS_NOBODY, "refused"))
}

/// A machine on the LAN, beside the server `index`, has the `address` of a node that is off.
pub(super) fn check_address_is_refused(rack: &Rack, index: usize, address: &str) -> Result<()> {
    let server = &rack.servers[index];
    // The port is not named like a guest's, so the bridge's rules let it pass.
    server.run(&format!(
        "ip netns add laptop && ip link add cable address fe:00:00:00:00:09 up master vmbr0 \
         type veth peer name lan netns laptop && ip -n laptop address add {address}/8 dev lan \
         && ip -n laptop link set lan up"
    ))?;
    rack.wait_on_each(&format!("ip neigh flush to {address}"))?;
    rack.retry(|| check_answers(rack, index, "ip netns exec laptop", "refused"))?;
    server.run("ip link delete cable && ip netns delete laptop")?;
    rack.wait_on_each(&format!("ip neigh flush to {address}"))
}

/// After a removal the nodes require another key than `old_key`, and no log or bundle has either.
pub(super) fn check_replaced(rack: &Rack, index: usize, old_key: &str) -> Result<()> {
    let key = wait_until_required(rack)?;
    ensure!(key != old_key, "a removed node has the storage key");
    // The bundle lists the processes, so no command line may have a key yet.
    let server = &rack.servers[index];
    server.run(
        "mkdir /root/bundle && cias support --out /root/bundle.tar.gz \
         && tar -xzf /root/bundle.tar.gz -C /root/bundle",
    )?;
    server.run(&format!(
        "! grep . <<<$(grep -rl -e {key} -e {old_key} /root/bundle /var/log /etc/pve/nodes)"
    ))?;
    Ok(())
}

//! A client that trusts the cluster's CA reaches the VIP through a takeover. `cias site apply` also
//! brings a proxy and a subscription, and the doctor finds an sshd that ignores the nodes' keys.

use anyhow::Result;
use toml_edit::value;

use crate::rack::{NODE_NAMES, Rack};

/// The stand-in for pveproxy serves nothing. This one reads its certificate once, at its start.
const SERVE_TLS: &str = r"test -x /usr/bin/pveproxy || {
    mkdir -p /etc/systemd/system/pveproxy.service.d && cd /etc/pve/local &&
    printf '[Service]\nExecReload=\nExecStart=\nExecStart=%s\n' \
        'openssl s_server -www -accept 8006 -cert /etc/pve/local/pve-ssl.pem -key /etc/pve/local/pve-ssl.key' \
        >/etc/systemd/system/pveproxy.service.d/tls.conf &&
    systemctl daemon-reload && systemctl restart pveproxy; }";

/// A stand-in whose shop accepts each key. Like the real one, it is Perl and ends with `exit`.
pub(super) const PVESUBSCRIPTION: &str = r#"#!/usr/bin/perl
if ($ARGV[0] eq 'set') { open(my $file, '>', '/etc/subscription') or die; print $file "$ARGV[1]\n" }
else { print 'status: ', -e '/etc/subscription' ? 'active' : 'notfound', "\n" }
exit 0;
"#;

const VIP_NAME: &str = "cluster.example.com";

const HARDEN_SSHD: &str = "printf 'Match User root\\nAuthorizedKeysFile .ssh/authorized_keys\\n' \
    >/etc/ssh/sshd_config.d/hardened.conf";

pub(super) fn run(rack: &mut Rack) -> Result<()> {
    let vip = rack.vip().to_owned();
    let connect = |check: &str| {
        format!(
            "openssl s_client -verify_return_error -CAfile /etc/pve/pve-root-ca.pem {check} -connect {vip}:8006 </dev/null"
        )
    };
    let by_address = connect(&format!("-verify_ip {vip}"));
    let by_name = connect(&format!("-verify_hostname {VIP_NAME}"));
    for server in &rack.servers {
        server.run(SERVE_TLS)?;
    }
    rack.wait_on(2, &by_address)?;
    rack.servers[2].run_expecting(&by_name, 1, &["hostname mismatch"])?;

    apply_keys(rack)?;
    rack.wait_on(2, &by_name)?;
    rack.note("the VIP has a certificate for its address and its name");

    let successor = &rack.servers[1];
    successor.run("cd /etc/pve/local && cp pve-ssl.pem /root/ours.pem && pvecm updatecerts && cmp pve-ssl.pem /root/ours.pem")?;
    successor.run("pvecm updatecerts --force")?;
    rack.wait_on(
        1,
        &format!("cd /etc/pve/local && ! cmp pve-ssl.pem /root/ours.pem && openssl verify -CAfile ../../pve-root-ca.pem -verify_ip {vip} pve-ssl.pem"),
    )?;
    rack.note("`pvecm updatecerts` leaves it, and the agent adds the VIP again after `--force`");

    hardened_sshd_is_found(rack)?;

    rack.wait_until_settled()?;
    rack.cut_power(&[0])?;
    let master = rack.wait_for_holder_of_vip()?;
    rack.wait_on(3 - master, &format!("{by_address} && {by_name}"))?;
    rack.note("the same client reaches the new Master");
    rack.servers[0].power_on()
}

fn apply_keys(rack: &Rack) -> Result<()> {
    let mut site = rack.site.clone();
    site["proxmox"]["vip_name"] = value(VIP_NAME);
    site["site"]["secrets"]["http_proxy"] = value("http://me:hunter2@localhost:3128");
    let mut lines = vec![site.to_string()];
    for (index, server) in rack.servers.iter().enumerate() {
        server.write_file("/usr/bin/pvesubscription", 0o755, PVESUBSCRIPTION)?;
        lines.push(format!(
            "[[site.secrets.subscription]]\nname = '{}'\nkey = 'pve2c-000000000{index}'\n",
            NODE_NAMES[index]
        ));
    }
    rack.servers[1].write_file("/root/new.toml", 0o600, lines.join("\n"))?;
    rack.servers[1].run("cias site apply /root/new.toml --yes")?;

    for (index, server) in rack.servers.iter().enumerate() {
        server.run(
            "grep -x 'http_proxy: http://me:hunter2@localhost:3128' /etc/pve/datacenter.cfg",
        )?;
        server.run("apt-config dump Acquire::http::Proxy | grep hunter2")?;
        server.assert_output("cat /etc/subscription", &format!("pve2c-000000000{index}"))?;
        server.run("! grep -r -e hunter2 -e pve2c- /var/log")?;
    }
    Ok(())
}

fn hardened_sshd_is_found(rack: &Rack) -> Result<()> {
    let is_found = "cias doctor --patient | grep -A2 'emergency login' | grep authorized_keys2";
    rack.servers[2].run(HARDEN_SSHD)?;
    rack.wait_on(1, is_found)?;
    rack.servers[2].run("rm /etc/ssh/sshd_config.d/hardened.conf")?;
    rack.wait_on(1, "! cias doctor --patient | grep sshd")
}

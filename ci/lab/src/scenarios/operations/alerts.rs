//! Alerts reach the administrator although nodes cannot send, have a full disk, or die. Containers
//! have no SMART, so a stand-in answers for smartctl.

use anyhow::{Result, ensure};
use cias_platform::Platform;

use crate::rack::{GuestDisks, NODE_NAMES, Rack};

const MAIL_RULE: &str = "OUTPUT -p tcp --dport 25 -j REJECT";

/// Loses only pings, so that the other steps can run meanwhile.
const LOSS_RULE: &str = "INPUT -s 10.254.1.1 -p icmp --icmp-type echo-request -m statistic --mode nth --every 6 --packet 0 -j DROP";

const FAIL_SMART: &str = r"printf '%s\n' '#!/bin/sh' '[ $4 != /dev/xvdb ] || exit 8' >/run/smartctl && install /run/smartctl /usr/sbin";

const IS_SMART_RECORDED: &str = "grep -s smart:xvdb /var/lib/cias/mailed-problems.json";

pub(crate) fn run(rack: &mut Rack) -> Result<()> {
    rack.create_guest(2, 101, GuestDisks::Shared)?;
    rack.create_guest(2, 102, GuestDisks::Local)?;
    rack.wait_until_guest_protected(101)?;
    rack.servers[2].run(&format!("iptables -w -I {LOSS_RULE}"))?;

    master_sends_for_a_node(rack)?;
    node_sends_for_the_master(rack)?;
    rack.wait_for_mail(&["[packet-loss:pve-rack-a-1-2@pve-rack-a-1-1] warning"])?;
    ensure!(
        rack.count_mails(&["[packet-loss:pve-rack-a-0-1"]) == 0,
        "a path without packet loss was reported"
    );

    dead_node_is_one_alert(rack)?;
    node_sends_what_has_bounced(rack)?;
    rack.servers[0].run(crate::nemesis::FILL_DISK)?;
    rack.wait_for_mail(&["[space:/@pve-rack-a-0-1] failed"])
}

fn wait_for_alert(rack: &Rack, sender: usize, alert: &str) -> Result<()> {
    let name = NODE_NAMES[sender];
    rack.wait_for_mail(&[&format!("From: CIAS <root@{name}."), alert])?;
    rack.note(&format!("{name} has sent {alert}"));
    Ok(())
}

fn master_sends_for_a_node(rack: &Rack) -> Result<()> {
    rack.servers[1].run(&format!("iptables -w -I {MAIL_RULE} && {FAIL_SMART}"))?;
    if rack.platform == Platform::Pve9 {
        rack.servers[1].run("systemctl stop pvescheduler")?;
        wait_for_alert(rack, 0, "[stopped:pvescheduler@pve-rack-a-1-1] warning")?;
    }
    wait_for_alert(rack, 0, "[smart:xvdb@pve-rack-a-1-1] failed")?;
    rack.wait_on(1, IS_SMART_RECORDED)?;
    rack.wait_on(1, &format!("iptables -w -D {MAIL_RULE}"))
}

fn node_sends_for_the_master(rack: &Rack) -> Result<()> {
    rack.servers[0].run(&format!("iptables -w -I {MAIL_RULE} && {FAIL_SMART}"))?;
    rack.wait_on(0, IS_SMART_RECORDED)?;
    let alert = "[smart:xvdb@pve-rack-a-0-1] failed";
    ensure!(
        rack.count_mails(&[alert]) == 1,
        "an alert was recorded that has not left"
    );
    wait_for_alert(rack, 1, alert)?;

    wait_for_alert(rack, 1, "[mail@pve-rack-a-0-1] warning")?;
    rack.servers[0].run(&format!("iptables -w -D {MAIL_RULE}"))?;
    wait_for_alert(rack, 0, "[mail@pve-rack-a-0-1] resolved")
}

fn node_sends_what_has_bounced(rack: &Rack) -> Result<()> {
    rack.servers[0].run("postconf -e default_transport=error && postfix reload")?;
    rack.servers[0].run("sed -i s/xvdb/xvda/ /usr/sbin/smartctl")?;
    wait_for_alert(rack, 1, "[smart:xvda@pve-rack-a-0-1] failed")
}

fn dead_node_is_one_alert(rack: &Rack) -> Result<()> {
    let earlier_count = rack.mail_texts().len();
    rack.servers[2].power_off()?;
    rack.wait_for_mail(&[
        "] failed: pve-rack-a-1-2 is unreachable\n",
        "guest 101 restarts",
        "guest 102 ",
    ])?;
    rack.wait_on(0, "ls /etc/pve/nodes/*-1/qemu-server/101.conf")?;

    let mut alerts = rack.mail_texts().split_off(earlier_count);
    alerts.retain(|mail| mail.contains("] failed: ") || mail.contains("] warning: "));
    ensure!(alerts.len() == 1, "found {alerts:#?}, wanted one alert");
    rack.note(&alerts[0]);
    Ok(())
}

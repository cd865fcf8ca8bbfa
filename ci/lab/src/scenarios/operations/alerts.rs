//! Alerts reach the administrator although nodes cannot send, have a full disk, or die. Containers
//! have no SMART, so a stand-in answers for smartctl.

use anyhow::{Result, ensure};
use cias_platform::Platform;

use crate::rack::{GuestDisks, NODE_NAMES, Rack};

const MAIL_RULE: &str = "OUTPUT -p tcp --dport 25 -j REJECT";

/// Loses only pings, so that the other steps can run meanwhile.
const LOSS_RULE: &str = "INPUT -s 10.254.1.1 -p icmp --icmp-type echo-request -m statistic --mode nth --every 6 --packet 0 -j DROP";

const FAIL_SMART: &str = r"printf '%s\n' '#!/bin/sh' '[ $4 != /dev/xvdb ] || exit 8' >/run/smartctl && install /run/smartctl /usr/sbin";

const RESTARTS: &str = "guest 101 (guest-101) restarts";

const IS_SMART_RECORDED: &str = "grep -s smart:xvdb /var/lib/cias/mailed-problems.json";

const HAS_TRIED_ALL_ALERTS: &str =
    r#"grep -F '"gathered":[]' /run/cias/alerts.json | grep -v '"delivery":"under'"#;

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

    let parts = [
        RESTARTS,
        "guest 102 (guest-102) ",
        "is unreachable: 1 guest ",
    ];
    dead_node_is_one_message(rack, 2, &parts)?;
    node_sends_what_has_bounced(rack)?;
    rack.servers[0].run(crate::nemesis::FILL_DISK)?;
    rack.wait_for_mail(&["[space:/@pve-rack-a-0-1] failed"])
}

/// Each of these faults is noticed or sent by several nodes, and must arrive once.
pub(crate) fn run_without_repeats(rack: &mut Rack) -> Result<()> {
    rack.create_guest(0, 101, GuestDisks::Shared)?;
    rack.wait_until_guest_protected(101)?;

    outage_of_the_relay_repeats_nothing(rack)?;
    hung_corosync_is_reported(rack)?;
    dead_node_is_one_message(rack, 0, &[RESTARTS, "is the Master"])?;
    forgotten_maintenance_outlasts_the_collector(rack)
}

fn outage_of_the_relay_repeats_nothing(rack: &Rack) -> Result<()> {
    rack.wait_on_each(&format!("iptables -w -I {MAIL_RULE}"))?;
    rack.servers[1].run(FAIL_SMART)?;
    rack.wait_on(1, r#"grep '"delivery":"refused"' /run/cias/alerts.json"#)?;
    rack.wait_on(
        2,
        r#"grep -E '"delivery":"(refused|stuck)"' /run/cias/alerts.json"#,
    )?;
    // On a busy machine, those messages may have been about another problem.
    rack.wait_on_each(HAS_TRIED_ALL_ALERTS)?;

    rack.wait_on_each(&format!("iptables -w -D {MAIL_RULE}"))?;
    rack.wait_on_each("postqueue -f; mailq | grep empty")?;
    rack.wait_on(1, IS_SMART_RECORDED)?;
    let count = rack.count_mails(&["[smart:xvdb@pve-rack-a-1-1]"]);
    ensure!(count == 1, "the alert has arrived {count} times");
    rack.note("after an outage of the relay, the alert has arrived once");
    Ok(())
}

fn hung_corosync_is_reported(rack: &Rack) -> Result<()> {
    let index = node_without_ha_watchdog(rack)?;
    let server = &rack.servers[index];
    let name = NODE_NAMES[index];
    let pid = server.run(rack.shell().print_corosync_pid)?;
    server.run(&format!("kill -STOP {pid}"))?;
    rack.wait_for_mail(&[&format!("[no-quorum@{name}] failed")])?;
    rack.note(&format!("the corosync that hangs on {name} is reported"));
    server.run(&format!("kill -CONT {pid}"))?;
    rack.wait_for_mail(&[&format!("[no-quorum@{name}] resolved")])
}

/// A node that is not reset when its corosync hangs. Node 0 runs an HA guest, and any node may have
/// become ha-manager's master.
fn node_without_ha_watchdog(rack: &Rack) -> Result<usize> {
    if rack.platform == Platform::Pve9 {
        let master = rack.retry(|| rack.servers[0].run("ha-manager status | grep '^master '"))?;
        if master.contains(NODE_NAMES[2]) {
            return Ok(1);
        }
    }
    Ok(2)
}

/// The record stands for the twelve hours that an earlier collector has counted.
fn forgotten_maintenance_outlasts_the_collector(rack: &Rack) -> Result<()> {
    const AGES: &str = r#"{"site-maintenance":{"site-maintenance":43200}}"#;

    let master = rack.wait_for_holder_of_vip()?;
    rack.servers[master].run("touch /var/lib/cias/site-maintenance")?;
    rack.wait_on(master, "grep '^health: the site is in' <<<$(cias status)")?;
    rack.servers[master].run(&format!(
        "echo '{AGES}' >/etc/pve/priv/cias/health/ages.json && pkill -f 'status-[c]ollector'"
    ))?;
    rack.wait_for_mail(&["[site-maintenance] warning"])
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

/// The server `index` runs guest 101. The message has all `parts`.
fn dead_node_is_one_message(rack: &Rack, index: usize, parts: &[&str]) -> Result<()> {
    let name = NODE_NAMES[index];
    let earlier_count = rack.mail_texts().len();
    rack.servers[index].power_off()?;
    let cause = format!("{name} is unreachable");
    let subject = format!("[DLLL-CIAS] failed: {cause}");
    rack.wait_for_mail(&[&[subject.as_str()], parts].concat())?;
    super::wait_for_guest_host(rack, 101)?;
    rack.wait_on(
        1,
        &format!("grep unreachable:{name} /etc/pve/priv/cias/health/mailed.json"),
    )?;

    let mut mails = rack.mail_texts().split_off(earlier_count);
    mails.retain(|mail| {
        [&cause, "] failed: ", "] warning: "]
            .iter()
            .any(|it| mail.contains(it))
    });
    ensure!(mails.len() == 1, "found {mails:#?}, wanted one message");
    rack.note(&mails[0]);
    Ok(())
}

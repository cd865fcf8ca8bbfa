//! Operations that are killed after each of their writes, on whichever node, and run again.

use anyhow::{Context, Result, bail, ensure};
use cias_builder::payload::node_package::{self, InitFlavour};
use cias_cluster::peers;
use serde_json::Value;

use super::{assert_runs_on, day_two, findings, start_guest};
use crate::rack::{NODE_NAMES, Rack};

const FAILPOINT_VARIABLE: &str = "CIAS_FAILPOINT_EACH=/run/cut";

/// Repeats a command until it succeeds. Each attempt is killed at the first write that no earlier
/// attempt was killed at. After each kill, failover must work, or the page must say otherwise.
pub(super) fn run_with_kills(rack: &Rack, index: usize, line: &str) -> Result<()> {
    run_with_kills_until(rack, index, line, || bail!("the command must succeed"))
}

/// The same for a command that refuses to be repeated after its last write. So an attempt may also
/// fail without a kill, if `check_done` succeeds then.
///
/// A long command passes hundreds of other failpoints, and a kill takes a cluster some seconds. So
/// only `CIAS_SWEEP=all` kills it at those too.
pub(super) fn run_with_kills_until(
    rack: &Rack,
    index: usize,
    line: &str,
    check_done: impl Fn() -> Result<()>,
) -> Result<()> {
    if std::env::var("CIAS_SWEEP").is_ok_and(|share| share == "all") {
        return run_with_every_kill(rack, index, line, check_done);
    }
    repeat_until_done(rack, index, line, check_done)
}

/// Like [`run_with_kills_until`], with a kill after each of the command's other failpoints too.
pub(super) fn run_with_every_kill(
    rack: &Rack,
    index: usize,
    line: &str,
    check_done: impl Fn() -> Result<()>,
) -> Result<()> {
    let mut words = line.split(' ').skip_while(|word| *word != "cias");
    let subcommand = words.nth(1).context("the line runs no command of `cias`")?;
    let line = format!("export CIAS_FAILPOINT_EVERY={subcommand}; {line}");
    repeat_until_done(rack, index, &line, check_done)
}

fn repeat_until_done(
    rack: &Rack,
    index: usize,
    line: &str,
    check_done: impl Fn() -> Result<()>,
) -> Result<()> {
    rack.wait_on_each(&format!(
        "echo {FAILPOINT_VARIABLE} >/etc/environment; : >/run/cut"
    ))?;
    let count_kills = || {
        rack.servers
            .iter()
            .filter_map(|server| server.run("wc -l </run/cut").ok()?.parse::<usize>().ok())
            .sum::<usize>()
    };

    let mut kills = 0;
    while let Err(error) = run_outside_penalty(rack, index, line)? {
        let previous_kills = kills;
        kills = count_kills();
        if kills == previous_kills {
            let Err(undone) = check_done() else {
                break;
            };
            let passed_points = rack.servers[index].run("cat /run/cut")?;
            return Err(error.context(format!("{undone:#}; after these cuts:\n{passed_points}")));
        }
        wait_for_failover_or_warning(rack)
            .with_context(|| format!("after kill {kills} of `{line}`"))?;
    }

    ensure!(
        kills > 0,
        "the program has no failpoints: build it with the cargo feature `failpoints`"
    );
    rack.note(&format!("`{line}` was killed {kills} times"));
    rack.wait_on_each(": >/etc/environment")
}

fn wait_for_failover_or_warning(rack: &Rack) -> Result<()> {
    rack.retry(|| {
        let Err(obstacle) = check_failover(rack) else {
            return Ok(());
        };
        for index in (0..rack.servers.len()).filter(|index| rack.root_of(*index).is_ok()) {
            ensure!(
                !page_promises_redundancy(rack, index)?,
                "{obstacle:#}, but the page of server {index} says that the site survives a failure"
            );
        }
        Ok(())
    })
}

/// Goes by the nodes' processes and files, and not by the product's own prediction.
fn check_failover(rack: &Rack) -> Result<()> {
    if !rack.has_votes() {
        return Ok(());
    }
    let (master, _) = rack.master_and_term()?;
    let view = rack
        .elector_view(master)
        .context("the Master has no view")?;
    let voter_count = view.voter_set.as_ref().map_or(1, |it| it.voters.count());
    // Fewer voters have no failover to lose.
    if voter_count < 3 {
        return Ok(());
    }

    let heard = view.reachable().filter(|(id, _)| view.is_voter(*id));
    ensure!(heard.count() == voter_count, "a voter is not heard");
    let settings = "grep -E 'auth_pass|virtual_router_id' /etc/keepalived/keepalived.conf";
    let of_master = rack.servers[master].run(settings)?;
    for (index, server) in rack.servers.iter().enumerate() {
        let stands_by = || {
            server
                .run(&format!("[ -e /run/cias/keepalived-rests ] && {settings}"))
                .is_ok_and(|own| own != of_master)
        };
        ensure!(
            server.run("pgrep -x keepalived").is_ok() || stands_by(),
            "server {index} has no keepalived"
        );
        let is_armed = "[ ! -e /var/lib/cias/ha-disarmed ]";
        server.run(is_armed).context("its HA manager is disarmed")?;
    }
    Ok(())
}

pub(super) fn status_json(rack: &Rack, index: usize) -> Result<String> {
    rack.servers[index].run(&rack.shell().print_status_page("/status.json"))
}

pub(super) fn page_promises_redundancy(rack: &Rack, index: usize) -> Result<bool> {
    let page: Value = serde_json::from_str(&status_json(rack, index)?)?;
    let promises = page["promises"]
        .as_array()
        .context("there are no promises")?;
    Ok(promises
        .iter()
        .any(|it| it["name"] == "redundancy" && it["state"] == "ok"))
}

/// Runs one attempt, and returns its result. After a few refused logins in a row, OpenSSH 10 drops
/// all connections from that address for some seconds. An attempt that meets this is repeated.
fn run_outside_penalty(rack: &Rack, index: usize, line: &str) -> Result<Result<String>> {
    // What ssh prints depends on whether the connection is reset or closed.
    let was_dropped = |error: &anyhow::Error| {
        let message = format!("{error:#}");
        message.contains("kex_exchange_identification")
            || message.contains("does not answer: Connection closed by")
    };

    rack.retry(
        || match rack.servers[index].run(&format!("export {FAILPOINT_VARIABLE}; {line}")) {
            Err(error) if was_dropped(&error) => Err(error),
            result => Ok(result),
        },
    )
}

pub(crate) fn settings(rack: &mut Rack) -> Result<()> {
    rack.servers[1].run(day_two::WRITE_NEW_SITE)?;
    rack.servers[1].run(r"sed -i '/^vrid/d; s/^\[network\]$/&\nvrid = 77/' /root/new.toml")?;
    run_with_kills(rack, 1, "cias site apply /root/new.toml --yes")?;
    rack.wait_on_each(day_two::HAS_NEW_SITE)?;
    rack.wait_on_each("grep 'virtual_router_id 77' /etc/keepalived/keepalived.conf")?;

    run_with_kills(rack, 1, "cias chunkserver-auth off --yes")?;
    rack.wait_on_each("! grep ^AUTH_CODE /etc/mfs/mfsmaster.cfg")?;
    rack.wait_until_healthy(3)
}

pub(crate) fn rotate(rack: &mut Rack) -> Result<()> {
    run_with_kills(
        rack,
        1,
        "rm -f /run/site.toml; cias rotate --yes --out /run/site.toml",
    )?;
    let key = rack.servers[1].run("grep '^key =' /run/site.toml")?;
    rack.wait_on_each(&format!("grep -xF '{key}' /etc/cias/site.toml"))?;
    rack.wait_until_healthy(3)
}

pub(crate) fn maintenance(rack: &mut Rack) -> Result<()> {
    let (master, _) = rack.wait_until_settled()?;
    start_guest(rack, master, 101, "a_mfs")?;

    run_with_kills(rack, master, "cias maintenance on")?;
    let (successor, _) = rack.wait_until_settled()?;
    ensure!(successor != master, "server {master} has kept the role");
    rack.wait_on_each("! grep 'priority 254' /etc/keepalived/keepalived.conf")?;
    let switch = format!("cias switch {}", NODE_NAMES[master]);
    rack.servers[successor].run_expecting(&switch, 5, &["is in maintenance"])?;

    run_with_kills(rack, master, "cias maintenance off")?;
    assert_runs_on(rack, 101, master)?;

    node_that_takes_over_during_its_evacuation_hands_over(rack, master)?;

    run_with_kills(rack, master, "cias maintenance on --site")?;
    run_with_kills(rack, master, "cias maintenance off --site")?;
    rack.wait_until_healthy(3)
}

/// The server has a guest, and is not the Master when the command makes its plan.
fn node_that_takes_over_during_its_evacuation_hands_over(rack: &Rack, index: usize) -> Result<()> {
    rack.wait_until_settled()?;
    let marker = peers::maintenance_marker(NODE_NAMES[index]);
    rack.servers[index].run(&format!(
        "cias maintenance on >/root/said 2>&1 & \
         until [ -e {marker} ]; do kill -0 $! || {{ cat /root/said; exit 1; }}; done; kill -STOP $!; \
         cias switch --force && cias release; switched=$?; kill -CONT $!; \
         wait $!; code=$?; cat /root/said; [ $switched$code = 00 ]"
    ))?;

    let (master, _) = rack.wait_until_settled()?;
    ensure!(master != index, "the node in maintenance is the Master");
    rack.wait_on(index, "cias maintenance off")
}

pub(crate) fn disks(rack: &mut Rack) -> Result<()> {
    let server = &rack.servers[1];
    let check = |line| move || server.run(line).map(drop);
    let is_removed =
        check("cias disk list | grep 'it was removed' && ! grep /data/disk1 /proc/mounts");
    run_with_kills_until(rack, 1, "cias disk remove /dev/xvdb --yes", is_removed)?;
    is_removed()?;

    let is_added = check("cias run && grep ^/data/disk1 /etc/mfs/mfshdd.cfg");
    run_with_kills_until(rack, 1, "cias disk add /dev/xvdb --yes", is_added)?;
    rack.wait_until_settled()?;
    rack.wait_until_healthy(3)
}

pub(crate) fn doctor(rack: &mut Rack) -> Result<()> {
    rack.servers[1].run(rack.shell().damage_database)?;
    findings::wait_for_finding(rack, 0, "pmxcfs-down")?;
    // The command ends with 1 while anything else is wrong.
    let is_fixed = || rack.servers[1].run("[ -e /etc/pve/local ]").map(drop);
    run_with_kills_until(rack, 1, "cias doctor --fix", is_fixed)?;
    rack.wait_until_healthy(3)
}

/// The package has the installed version, which `cias upgrade` installs like any other.
pub(crate) fn upgrade(rack: &mut Rack) -> Result<()> {
    let program = std::fs::read(&rack.lab.programs.firstboot)?;
    let version = env!("CARGO_PKG_VERSION");
    let package = node_package::assemble_with(InitFlavour::SysVinit, program, version, 1)?;
    rack.servers[1].write_file("/root/new.deb", 0o600, package.to_bytes()?)?;
    super::upgrade::speed_up_packing(rack)?;

    run_with_kills(rack, 1, "cias upgrade /root/new.deb --yes")?;
    rack.wait_on_each("[ -e /var/lib/cias/current.deb ]")?;
    run_with_kills(rack, 1, "cias upgrade --back --yes")?;
    rack.wait_until_healthy(3)
}

pub(crate) fn rebuild(rack: &mut Rack) -> Result<()> {
    for (id, storage) in [(101, "a_mfs"), (102, "local")] {
        start_guest(rack, 1, id, storage)?;
    }

    rack.servers[1]
        .run("vzdump 102 -storage a_mfs && qm stop 102 && rm /var/lib/vz/images/102/*")?;
    run_with_kills(rack, 0, "cias rebuild --yes")?;
    rack.wait_until_healthy(2)?;
    for id in [101, 102] {
        assert_runs_on(rack, id, 1)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_table_of_kills_names_each_command_and_only_scenarios_that_exist() {
        let reference = include_str!("../../../../../docs/reference/cli.md");
        let page = include_str!("../../../../../docs/dev/operations.md");
        let (_, table) = page.split_once("| command | killed in |").unwrap();
        let (table, _) = table.split_once("\n\n").unwrap();

        let commands: Vec<&str> = reference
            .lines()
            .filter_map(|line| line.strip_prefix("### cias "))
            .collect();
        assert!(commands.contains(&"rotate"), "{commands:?}");
        for command in commands {
            let is_named = ['`', ' '].map(|end| table.contains(&format!("`{command}{end}")));
            assert!(is_named.contains(&true), "`cias {command}` is left out");
        }

        for name in table.split('`').filter(|it| it.ends_with("-cut")) {
            let exists = crate::scenarios::all().any(|it| it.name == name);
            assert!(exists, "there is no scenario {name}");
        }
    }
}

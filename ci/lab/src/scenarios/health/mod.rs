//! Each promise of docs/reference/status-page.md#promises is broken and repaired, on servers in
//! containers. Faults that do not disturb each other happen at the same time.

mod faults;
mod gateway_services;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cias_host::runner::Command;
use serde_json::Value;
use toml_edit::value;

use self::faults::Fault;
use self::gateway_services::GatewayServices;
use crate::base::ImageVariant;
use crate::context::{Lab, Scenario};
use crate::harness::browser::Browser;
use crate::harness::cluster::{NODE_ADDRESSES, VIP};
use crate::net::{LAB_ADDRESS, LabNetwork};
use crate::node_shell::{create_guest_command, define_guest_command};
use crate::rack::{self, Rack, STATUS_PAGE_PORT};
use crate::sink::http;
use crate::wait;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "health",
    description: "a new cluster turns green; each broken promise shows within a minute, and is mailed once each way",
    image: ImageVariant::Services,
    run,
};

/// How soon the page must show a fault.
const DETECTION_TIME: Duration = Duration::from_mins(1);

const MAIL_RECORDS: &str =
    "/var/lib/cias/mailed-problems.json /etc/pve/priv/cias/health/mailed*.json";

/// Until the status page answers, the command prints an error and ends.
const RECORD_PAGES: &str = "grep -qs promises /root/pages || { setsid -f flock -n /root/pages \
    sh -c 'exec cias status --watch --json >/root/pages' >/dev/null 2>&1; false; }";

fn run(lab: &Lab) -> Result<()> {
    let net = LabNetwork::new()?;
    let _webhook = http::listen(&net)?;
    let mut rack = Rack::new(lab, &net, SCENARIO.name)?;
    rack::admit_lab_to_status_page(&mut rack.site);
    // ext3 could only be filled by writing all of it.
    rack.site["disks"]["filesystem"] = value("ext4");
    rack.site["notify"]["webhook"] = value(format!("http://{LAB_ADDRESS}:{}/", http::PORT));
    let pages_of_setup = grow_to_three(&mut rack)?;
    let rack = &rack;

    if rack.has_ha_manager() {
        rack.slow_ha_manager_down()?;
    }
    rack.servers[1].run(&create_guest_command(
        103,
        "a_mfs",
        "-journal /run/journal-of-guests",
    ))?;
    for (server, id, start) in [(2, 101, "qm start 101"), (2, 102, faults::START_IDLE_GUEST)] {
        // An HA manager would restart the guests by itself.
        let define = define_guest_command(id, "a_mfs", "-journal /run/journal-of-guests")
            .replace("onboot: 1", "onboot: 0");
        rack.servers[server].run(&format!("{define} && {start}"))?;
        if rack.has_ha_manager() {
            rack.wait_on(0, &format!("cias doctor --acknowledge failover:{id}"))?;
        }
    }
    let _gateway = GatewayServices::start(rack)?;
    rack.import_gateway()?;
    rack.wait_on(1, faults::SCHEDULE_BACKUP)?;
    acknowledge_gateway_login(rack)?;

    rack.wait_on(1, "[ $(date +%s) -ge $(cat /run/backup-due) ]")?;
    rack.servers[0].run(faults::BLOCK_WEBHOOK)?;
    cause(rack, faults::FIRST.iter().chain(faults::LASTING))?;
    check_other_views(rack)?;

    save_screenshot(rack, "faults")?;
    cause(rack, faults::AFTERMATH)?;
    repair(rack, faults::FIRST.iter().chain(faults::AFTERMATH))?;

    cause(rack, faults::OF_DISKS)?;
    repair(rack, faults::OF_DISKS)?;
    lose_the_founder(rack)?;
    wait_until_green(rack)?;
    save_screenshot(rack, "green")?;
    check_pages_of_setup(&pages_of_setup)
}

fn fetch(rack: &Rack, address: &str, path: &str) -> Result<String> {
    let url = format!("http://{address}:{STATUS_PAGE_PORT}{path}");
    let curl = Command::new("curl").args(["-fsS", "-m", "20", "--noproxy", "*", &url]);
    Ok(rack.net.run(&curl)?.stdout)
}

fn snapshot(rack: &Rack, address: &str) -> Result<Value> {
    Ok(serde_json::from_str(&fetch(
        rack,
        address,
        "/status.json",
    )?)?)
}

/// A browser that stayed open would take the servers' processor time.
fn save_screenshot(rack: &Rack, name: &str) -> Result<()> {
    let browser = Browser::start(rack.net, &rack.directory())?;
    browser.open(&format!("http://{VIP}:{STATUS_PAGE_PORT}/"))?;
    rack.retry(|| browser.ensure_shows("#promise-alarms", "Alarms arrive"))?;
    browser.save_screenshot(name)
}

fn wait_until_green(rack: &Rack) -> Result<()> {
    for address in &NODE_ADDRESSES[..rack.servers.len()] {
        rack.retry(|| {
            let page = snapshot(rack, address)?;
            ensure!(
                page["health"]["level"] == "ok",
                "{address} is not green: {:#} {:#}",
                page["findings"],
                page["promises"]
            );
            Ok(())
        })?;
    }
    rack.note(&format!(
        "the page of {} nodes is green",
        rack.servers.len()
    ));
    Ok(())
}

/// Returns the founder's page after each change of its headline.
fn grow_to_three(rack: &mut Rack) -> Result<Vec<Value>> {
    rack.add_server()?.power_on()?;
    rack.wait_on(0, RECORD_PAGES)?;
    for count in 1..=3 {
        rack.grow_to(count)?;
        rack.wait_until_joined(count)?;
        if count == 2 {
            save_screenshot(rack, "setting-up")?;
        }
        wait_until_green(rack)?;
    }

    rack.servers[0].run("kill $(pgrep -f '^cias status --watch')")?;
    let pages = std::fs::read_to_string(
        rack.servers[0]
            .path("/root/pages")
            .context("the founder is off")?,
    )?;
    // The last line may be incomplete.
    let lines = pages
        .split_inclusive('\n')
        .filter(|line| line.ends_with('\n'));
    let mut pages = lines
        .map(serde_json::from_str)
        .collect::<Result<Vec<Value>, _>>()?;
    pages.dedup_by_key(|page| page["health"].clone());
    for page in &pages {
        rack.note(&format!(
            "the page has said {} {}",
            page["health"]["summary"], page["findings"]
        ));
    }
    Ok(pages)
}

fn check_pages_of_setup(pages: &[Value]) -> Result<()> {
    ensure!(
        pages.iter().any(|page| page["health"]["level"] == "busy"),
        "the page has never shown the setup"
    );
    for page in pages {
        ensure!(
            page["findings"][0].is_null(),
            "a healthy new cluster has shown {:#}",
            page["findings"]
        );
    }
    Ok(())
}

/// Nobody has confirmed the host key of the stand-in for the gateway VM.
fn acknowledge_gateway_login(rack: &Rack) -> Result<()> {
    let wait_for_state = |state: &str| {
        rack.retry(|| {
            let metrics = fetch(rack, VIP, "/metrics")?;
            let sample = format!("cias_promise_state{{promise=\"gateway\",state=\"{state}\"}} 1");
            ensure!(metrics.contains(&sample), "found no {sample} in {metrics}");
            Ok(())
        })
    };
    let acknowledge = "cias doctor --acknowledge gateway-login";

    wait_for_state("warning")?;
    rack.wait_on(
        1,
        &format!("grep -e '{acknowledge}' <<<$(cias doctor --patient) && {acknowledge}"),
    )?;
    wait_for_state("acknowledged")?;
    rack.servers[2].run("cias doctor --unacknowledge gateway-login")?;
    wait_for_state("warning")?;
    rack.servers[2].run_expecting("cias doctor --acknowledge nothing", 3, &["no warning"])?;
    rack.wait_on(2, acknowledge)
}

fn cause<'f>(rack: &Rack, faults: impl IntoIterator<Item = &'f Fault>) -> Result<()> {
    let faults = Vec::from_iter(faults);
    let mut unseen = Vec::new();
    for fault in &faults {
        rack.servers[fault.server].run(fault.cause)?;
        unseen.push((fault, Instant::now()));
    }

    let mut findings = String::new();
    wait::until_with_pause(DETECTION_TIME, Duration::from_secs(1), || {
        findings = snapshot(rack, VIP).map_or_else(
            |error| error.to_string(),
            |page| format!("{:#}", page["findings"]),
        );
        for (fault, since) in unseen.extract_if(.., |(fault, _)| findings.contains(fault.text)) {
            rack.note(&format!(
                "{} shows after {} s",
                fault.id,
                since.elapsed().as_secs()
            ));
        }
        Ok(unseen.is_empty().then_some(()))
    })?
    .with_context(|| format!("found no {:?} in {findings}", unseen[0].0.text))?;

    // A problem is recorded once its alert has left, even on a node that cannot send.
    for Fault { server, id, .. } in faults {
        rack.wait_on(*server, &format!("grep -qsF '\"{id}\"' {MAIL_RECORDS}"))?;
    }
    Ok(())
}

/// The doctor on another node, `cias status` and the metrics say what the page says.
fn check_other_views(rack: &Rack) -> Result<()> {
    rack.wait_on(2, "grep '^health: .*(failed)' <<<$(cias status)")?;
    // The first two faults end when the watcher remounts the storage.
    let texts: Vec<&str> = faults::FIRST[2..]
        .iter()
        .chain(faults::LASTING)
        .map(|fault| fault.text)
        .collect();
    rack.retry(|| rack.servers[1].run_expecting("cias doctor --patient", 1, &texts))?;

    rack.retry(|| {
        rack.servers[0].run_expecting("cias doctor --acknowledge gateway", 5, &["is a failure"])
    })?;

    let metrics = fetch(rack, VIP, "/metrics")?;
    ensure!(
        metrics.contains("cias_healthy 0") && !metrics.contains("state=\"ok\""),
        "a promise is ok in {metrics}"
    );
    Ok(())
}

fn repair<'f>(rack: &Rack, faults: impl IntoIterator<Item = &'f Fault> + Clone) -> Result<()> {
    for fault in faults.clone() {
        rack.wait_on(fault.server, fault.repair)?;
    }

    for fault in faults {
        let label = format!("[{}] ", fault.id);
        let end = format!("{label}resolved");
        rack.retry(|| {
            let findings = snapshot(rack, VIP)?["findings"].to_string();
            ensure!(
                !findings.contains(fault.text),
                "{label}is still in {findings}"
            );
            let counts = (rack.count_mails(&[&label]), rack.count_mails(&[&end]));
            ensure!(
                counts == (2, 1),
                "found {counts:?} mails about {label}and its end, wanted (2, 1)"
            );
            Ok(())
        })?;
        rack.note(&format!("{} has ended, with one mail each way", fault.id));
    }
    Ok(())
}

/// Neither a new Master nor a boot mails the lasting faults again.
fn lose_the_founder(rack: &Rack) -> Result<()> {
    rack.wait_on(1, "cias switch && cias release")?;
    rack.wait_for_guest_writes(1, rack::GATEWAY)?;
    rack.wait_until_joined(3)?;
    rack.sync_disks()?;
    rack.servers[0].power_off()?;
    cause(rack, [&faults::LOST_VOTE])?;

    rack.servers[0].power_on()?;
    rack.wait_until_joined(3)?;
    for fault in faults::LASTING {
        rack.wait_on(
            fault.server,
            &format!(
                "grep -E '{}.*[(](warning|failed)' <<<$(cias status)",
                fault.text
            ),
        )?;
    }
    repair(rack, faults::LASTING.iter().chain([&faults::LOST_VOTE]))
}

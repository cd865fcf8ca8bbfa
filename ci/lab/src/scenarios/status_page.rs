//! The status page in a browser, on servers in containers (docs/reference/status-page.md). The
//! browser loads the page once, at the VIP, and everything after that must reach it by the page's
//! own updates.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_host::files;
use cias_host::runner::Command;

use crate::base::ImageVariant;
use crate::context::{Lab, Scenario};
use crate::harness::browser::Browser;
use crate::harness::cluster::{NODE_ADDRESSES, VIP};
use crate::net::{LAB_ADDRESS, LabNetwork};
use crate::rack::{self, GuestDisks, NODE_NAMES, Rack, STATUS_PAGE_PORT};

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "status-page",
    description: "a browser watches a server arrive, the Master die, and another node take over",
    image: ImageVariant::Services,
    run,
};

/// An address in the LAN that belongs neither to a node nor to an administrator.
const GUEST_ADDRESS: &str = "10.0.1.1";

fn run(lab: &Lab) -> Result<()> {
    let net = LabNetwork::new()?;
    let mut rack = Rack::new(lab, &net, SCENARIO.name)?;
    rack::admit_lab_to_status_page(&mut rack.site);
    rack.grow_to(2)?;

    let browser = Browser::start(&net, &lab.directory.join(SCENARIO.name))?;
    browser.open(&format!("http://{VIP}:{STATUS_PAGE_PORT}/"))?;
    browser.evaluate("window.isFirstLoad = true")?;

    watch_a_server_arrive(lab, &mut rack, &browser)?;
    watch_guests_start(&rack, &browser)?;
    check_each_node(&rack)?;
    watch_the_master_die(&rack, &browser)?;

    let is_first_load = browser.evaluate("return window.isFirstLoad")?;
    ensure!(is_first_load == true, "the page has reloaded itself");
    browser.ensure_no_script_errors()
}

fn wait_for_text(rack: &Rack, browser: &Browser, selector: &str, text: &str) -> Result<()> {
    rack.retry(|| browser.ensure_shows(selector, text))
}

fn wait_for_node(rack: &Rack, browser: &Browser, index: usize, state: &str) -> Result<()> {
    let name = NODE_NAMES[index];
    let row = format!("tr#node-{name}[data-state={state}]");
    wait_for_text(rack, browser, &row, name)
}

fn watch_a_server_arrive(lab: &Lab, rack: &mut Rack, browser: &Browser) -> Result<()> {
    wait_for_node(rack, browser, 0, "online")?;
    wait_for_node(rack, browser, 1, "online")?;

    rack.add_server()?.power_on()?;
    let arriving = "#nodes tr:is([data-state=installing], [data-state=joining])";
    wait_for_text(rack, browser, arriving, "")?;
    browser.save_screenshot("arrival")?;
    rack.note("the page shows a server that is joining");

    wait_at_the_workstation(lab, rack)?;
    rack.wait_until_joined(3)?;
    wait_for_node(rack, browser, 2, "online")?;
    rack.retry(|| {
        let rows = browser.evaluate("return document.querySelectorAll('tr[id^=node-]').length")?;
        ensure!(rows == 3, "found {rows} nodes on the page, wanted 3");
        Ok(())
    })
}

/// `cias-builder watch` ends when the third node is set up, and not before.
fn wait_at_the_workstation(lab: &Lab, rack: &Rack) -> Result<()> {
    let site = lab.directory.join(SCENARIO.name).join("watched-site.toml");
    files::write(&site, rack.site.to_string(), 0o600)?;

    let watch = Command::new(lab.programs.builder.display().to_string())
        .args(["watch", "--until-nodes", "3"])
        .arg(site.display().to_string())
        .timeout(crate::wait::scaled(Duration::from_mins(15)));
    let shown = rack.net.run(&watch)?.stdout;
    ensure!(
        shown.contains(NODE_NAMES[2]),
        "watch did not show the third node:\n{shown}"
    );
    rack.servers[2].run("cias status | grep '^CIAS .*: done'")?;
    rack.note("watch has waited for the third node");
    Ok(())
}

fn watch_guests_start(rack: &Rack, browser: &Browser) -> Result<()> {
    for (index, id, disks) in [
        (1, 101, GuestDisks::Shared),
        (2, 102, GuestDisks::Shared),
        (0, 103, GuestDisks::Local),
        (0, 104, GuestDisks::Shared),
    ] {
        rack.create_guest(index, id, disks)?;
        let row = format!("tr#guest-{id}[data-state=running]");
        wait_for_text(rack, browser, &row, NODE_NAMES[index])?;
    }

    ensure!(
        browser.ensure_shows("#findings", "cias remove").is_err(),
        "the page advises removing a node of a healthy cluster"
    );
    rack.retry(|| {
        // MooseFS takes up to five minutes to copy what the founder wrote while it was alone.
        let findings = browser.evaluate(
            "return [...document.querySelectorAll('#findings li:not([data-kind=chunks])')]\
             .map(each => each.innerText).join('; ')",
        )?;
        ensure!(findings == "", "a healthy cluster has findings: {findings}");
        Ok(())
    })?;
    rack.wait_until_guest_protected(104)?;
    browser.save_screenshot("three-nodes")?;
    rack.note("the page shows three nodes and their guests");
    Ok(())
}

/// Every node serves valid metrics without secrets, as an unprivileged user, and not to guests.
fn check_each_node(rack: &Rack) -> Result<()> {
    let secrets = rack.site["site"]["secrets"]
        .as_table_like()
        .context("finding the site's secrets")?;
    let secrets: Vec<&str> = secrets
        .iter()
        .filter_map(|(_, value)| value.as_str())
        .collect();
    ensure!(!secrets.is_empty(), "the site has no secrets to look for");
    rack.change_lab_address("add", GUEST_ADDRESS)?;

    for (server, address) in rack.servers.iter().zip(NODE_ADDRESSES) {
        let fetch = |source: &str, path: &str| {
            let url = format!("http://{address}:{STATUS_PAGE_PORT}{path}");
            let curl = Command::new("curl").args(["-fsS", "-m", "20", "--noproxy", "*"]);
            rack.net.run(&curl.args(["--interface", source, &url]))
        };

        let metrics = fetch(LAB_ADDRESS, "/metrics")?.stdout;
        let promtool = Command::new("promtool").args(["check", "metrics"]);
        rack.net.run(&promtool.stdin(metrics))?;

        let json = fetch(LAB_ADDRESS, "/status.json")?.stdout;
        ensure!(
            !secrets.iter().any(|secret| json.contains(secret)),
            "{address} shows a secret"
        );
        ensure!(
            fetch(GUEST_ADDRESS, "/status.json").is_err(),
            "{address} serves the page to a guest"
        );
        server.run("pgrep -u nobody -f 'cias-firstboot status-page'")?;
    }
    rack.change_lab_address("delete", GUEST_ADDRESS)
}

fn watch_the_master_die(rack: &Rack, browser: &Browser) -> Result<()> {
    wait_for_text(rack, browser, "#master", NODE_NAMES[0])?;
    rack.servers[0].power_off()?;

    let master = NODE_NAMES[rack.wait_for_holder_of_vip()?];
    wait_for_text(rack, browser, "#served-by", master)?;
    wait_for_text(rack, browser, "#master", master)?;
    wait_for_node(rack, browser, 0, "unreachable")?;
    wait_for_text(rack, browser, "#findings li", NODE_NAMES[0])?;
    wait_for_text(rack, browser, "#events ol.steps li", "clients write again")?;
    let headline = format!("{} is unreachable", NODE_NAMES[0]);
    wait_for_text(rack, browser, "#health[data-level=error] h1", &headline)?;
    let fate_of_local_guest = if rack.has_ha_manager() {
        "103 (guest-103) stays down"
    } else {
        "103 (guest-103) needs a restore"
    };
    wait_for_text(rack, browser, "#findings li", fate_of_local_guest)?;
    wait_for_text(rack, browser, "#findings li", "104 (guest-104) restart")?;
    wait_for_text(rack, browser, "#promise-writes[data-state=ok]", "ok")?;
    wait_for_text(rack, browser, "#guest-totals", " unreachable")?;
    for text in ["unknown", "cias remove"] {
        ensure!(
            browser.ensure_shows("#health", text).is_err(),
            "the page of a dead node says {text:?}"
        );
    }
    // The living nodes go on testing writes.
    rack.servers[1].run("touch /run/after-takeover")?;
    rack.wait_on(
        1,
        "[ /mnt/mfs/.cias-probes/$HOSTNAME -nt /run/after-takeover ]",
    )?;
    browser.save_screenshot("takeover")?;
    rack.note("the page shows the dead node, and the steps of the takeover");

    // The last node has no quorum, so no Master can follow.
    let last = if master == NODE_NAMES[1] { 2 } else { 1 };
    rack.servers[3 - last].power_off()?;
    wait_for_text(rack, browser, "#connection-lost", "")?;
    let own_page = format!(
        "{} | grep 'data-kind=\"no-master\"'",
        rack.shell().print_status_page("/")
    );
    rack.wait_on(last, &own_page)?;
    rack.note("the page at the VIP says that it is stale, and the last node still serves its own");
    Ok(())
}

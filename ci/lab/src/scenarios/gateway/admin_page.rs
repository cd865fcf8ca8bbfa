//! The gateway's admin page in a browser, which is on the WAN and in `lists.admin`.

use anyhow::{Result, ensure};
use cias_host::runner::Command;

use super::{NODES_WAN_ADDRESS, fetch, fixtures};
use crate::context::Lab;
use crate::harness::browser::Browser;
use crate::rack::{INTERNET_ADDRESS, Rack, UPSTREAM_ROUTER};
use crate::site::ROOT_PASSWORD;

const ADMIN_PAGE_PORT: u16 = 64443;

/// The WAN port that leads to the status page at the VIP.
const STATUS_PAGE_WAN_PORT: u16 = 60007;

const SHOP_DOMAIN: &str = "shop.example.com";
const SHOP_ADDRESS: &str = "10.0.1.3";
const SHOP_PAGE: &str = "the page of the guest 103";

/// An administrator adds a VM in the browser, and a client on the internet then reaches it.
pub(super) fn publish_guest_in_browser(lab: &Lab, rack: &Rack) -> Result<()> {
    let listener = fixtures::listen_as_guest(rack.net, SHOP_ADDRESS)?;
    fixtures::serve_http(listener, SHOP_PAGE.into());
    ensure!(
        ensure_shop_reachable(rack).is_err(),
        "the guest is reached before it is listed"
    );

    let browser = Browser::start(rack.net, &lab.directory.join("gateway"))?;
    log_in(rack, &browser)?;
    add_shop(rack, &browser)?;
    browser.ensure_no_script_errors()?;

    rack.retry(|| ensure_shop_reachable(rack))?;
    rack.servers[1].run_expecting("cias gateway list", 0, &[SHOP_DOMAIN])?;
    rack.note("a guest that was added on the admin page is reached");
    ensure_only_administrators_admitted(rack)
}

/// After a failover, the restored gateway has the administrator and the entry from the browser.
pub(super) fn check_restored_page(lab: &Lab, rack: &Rack) -> Result<()> {
    let browser = Browser::start(rack.net, &lab.directory.join("gateway"))?;
    log_in(rack, &browser)?;
    browser.open(&page_url("/vms"))?;
    browser.ensure_shows("tr[data-id='103']", SHOP_DOMAIN)?;
    ensure_shop_reachable(rack)
}

fn page_url(path: &str) -> String {
    format!("https://{NODES_WAN_ADDRESS}:{ADMIN_PAGE_PORT}{path}")
}

fn log_in(rack: &Rack, browser: &Browser) -> Result<()> {
    rack.retry(|| {
        browser.open(&page_url("/"))?;
        browser.ensure_shows("#login", "")
    })?;
    browser.type_into("#field-user", "admin")?;
    browser.type_into("#field-password", ROOT_PASSWORD)?;
    browser.click("#login")?;
    rack.retry(|| browser.ensure_shows("#user", "admin"))
}

fn add_shop(rack: &Rack, browser: &Browser) -> Result<()> {
    browser.open(&page_url("/vms/add"))?;
    browser.type_into("#field-vmid", "103")?;
    rack.retry(|| browser.ensure_shows("#preview-address", SHOP_ADDRESS))?;

    browser.type_into("#field-domain", "not a name")?;
    browser.click("#save")?;
    rack.retry(|| browser.ensure_shows("#error-domain", ""))?;

    browser.clear("#field-domain")?;
    browser.type_into("#field-domain", SHOP_DOMAIN)?;
    browser.click("#save")?;
    rack.retry(|| browser.ensure_shows("#notice", "add VM 103"))?;
    rack.retry(|| browser.ensure_shows("tr[data-id='103'] [data-state=up]", ""))?;
    browser.save_screenshot("admin-page")
}

fn ensure_shop_reachable(rack: &Rack) -> Result<()> {
    let found = fetch(rack, SHOP_DOMAIN, 80)?;
    ensure!(found == format!("{SHOP_PAGE} 200"), "found {found:?}");
    Ok(())
}

/// The admin page and the Master's status page answer an administrator on the WAN, and nobody else.
fn ensure_only_administrators_admitted(rack: &Rack) -> Result<()> {
    let status_page = format!("http://{NODES_WAN_ADDRESS}:{STATUS_PAGE_WAN_PORT}/");
    for url in [page_url("/login"), status_page] {
        let fetch_from = |source: &str| {
            let curl = Command::new("curl").args(["-fksS", "-m", "5", "--noproxy", "*"]);
            rack.net.run(&curl.args(["--interface", source, &url]))
        };

        rack.retry(|| fetch_from(UPSTREAM_ROUTER))?;
        ensure!(
            fetch_from(INTERNET_ADDRESS).is_err(),
            "{url} answers a client on the internet"
        );
    }
    Ok(())
}

//! Renders the configuration of nftables, `haproxy` and dnsmasq. The output does not depend on the
//! order of the rows. Per-row lines are written here; the rest is in `overlay/templates`.

mod dns;
mod firewall;
mod plan;
mod proxy;

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Result;
use cias_host::files;
use cias_site::{Network, STATUS_PAGE_PORT};
use serde_json::json;

pub(crate) use self::firewall::closed_firewall;
pub(crate) use self::plan::{NetworkPlan, NicPlan};
use super::appliance::CONFIG_DIR;
use super::forwards::ForwardTable;
use super::names;
use super::numbers::ADMIN_PAGE_PORT;
use super::schema::RouterConfig;

pub(crate) const NFTABLES_CONF: &str = "nftables.conf";

/// `haproxy`'s main file, which refers to its maps and lists.
pub(crate) const HAPROXY_CONF: &str = "haproxy.cfg";

pub(crate) const DNSMASQ_CONF: &str = "dnsmasq.conf";

/// The serialised [`NetworkPlan`].
pub(crate) const NETWORK_JSON: &str = "network.json";

/// The text of each file, by its name.
#[derive(Debug, PartialEq, Eq)]
pub struct RenderedFiles(pub BTreeMap<&'static str, String>);

impl RenderedFiles {
    /// The files for any directory. They name the certificates in `/etc/cias-router`.
    pub fn of(router: &RouterConfig) -> Result<Self> {
        Self::render(router, &format!("{CONFIG_DIR}/"))
    }

    /// The files for a version in the gateway VM, which gets copies of the certificates beside them.
    pub(crate) fn with_own_certificates(router: &RouterConfig) -> Result<Self> {
        Self::render(router, "")
    }

    fn render(router: &RouterConfig, certificate_prefix: &str) -> Result<Self> {
        let table = ForwardTable::of(router);
        let lan = router.lan.address.network;
        let mut values = serde_json::to_value(router)?;
        values["certificate_prefix"] = json!(certificate_prefix);
        values["own"] = json!(router.lan.address.address);
        values["inside"] = json!(lan);
        values["outside"] = json!(Network::containing(router.external.pve, router.wan.prefix));
        values["status_page_port"] = json!(STATUS_PAGE_PORT);
        values["base"] = json!(lan.base);
        values["mask"] = json!(lan.mask());
        values["cache"] = json!((16 * router.machines.len()).max(10_000));
        values["listens_for_https"] = json!(router.listens_for_https());
        values["admin_page"]["port"] = json!(ADMIN_PAGE_PORT);
        values["lan"]["has_macs"] = json!(!router.lan.mgmt_macs.is_empty());

        let plan = serde_json::to_string_pretty(&plan::network_plan(router, &table))?;
        let hosts = names::hosts_file(&names::public_records(router));
        let mut files = BTreeMap::from([
            (NFTABLES_CONF, firewall::rules(router, &table, &values)?),
            (DNSMASQ_CONF, dns::config(router, &values)?),
            (NETWORK_JSON, plan + "\n"),
            ("hosts.export", hosts),
        ]);
        files.extend(proxy::files(router, values)?);
        Ok(Self(files))
    }

    /// Writes the files into `directory`, creating it if needed.
    pub fn write(&self, directory: &Path) -> Result<()> {
        if !directory.is_dir() {
            files::create_dir(directory, 0o755)?;
        }
        for (name, text) in &self.0 {
            files::write(&directory.join(name), text, 0o644)?;
        }
        Ok(())
    }
}

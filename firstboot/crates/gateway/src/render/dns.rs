//! Renders the configuration of dnsmasq, which serves DNS and DHCP.

use std::fmt::Write;

use anyhow::Result;
use cias_host::render::render;
use serde_json::Value;

use super::DNSMASQ_CONF;
use crate::names;
use crate::schema::RouterConfig;

const DNSMASQ_TEMPLATE: &str =
    include_str!("../../../../../overlay/templates/gateway-dnsmasq.conf.j2");

pub(super) fn config(router: &RouterConfig, values: &Value) -> Result<String> {
    let mut text = render(DNSMASQ_CONF, DNSMASQ_TEMPLATE, values)?;

    for host in names::lan_records(router)
        .into_iter()
        .chain(names::public_records(router))
    {
        writeln!(
            text,
            "host-record={},{}",
            host.names.join(","),
            host.address
        )?;
    }

    for machine in &router.machines {
        if router.dhcp.enable
            && let Some(mac) = &machine.mac
        {
            writeln!(
                text,
                "dhcp-host={mac},{},{}",
                machine.address, router.dhcp.lease
            )?;
        }
    }
    Ok(text)
}

//! Renders the configuration of dnsmasq, which serves DNS and DHCP.

use std::collections::BTreeSet;
use std::fmt::{self, Write};
use std::net::Ipv4Addr;

use anyhow::Result;
use cias_host::render::render;
use serde_json::Value;

use super::DNSMASQ_CONF;
use crate::names::{self, WILDCARD_TARGET_LABEL, Zones};
use crate::schema::{DnsRecord, MailExchanger, RouterConfig};

const DNSMASQ_TEMPLATE: &str =
    include_str!("../../../../../overlay/templates/gateway-dnsmasq.conf.j2");

/// The longest string in a TXT record; a longer text is made of several.
const TXT_STRING_BYTES: usize = 255;

pub(super) fn config(router: &RouterConfig, values: &Value) -> Result<String> {
    let mut text = render(DNSMASQ_CONF, DNSMASQ_TEMPLATE, values)?;

    let mut writer = RecordWriter {
        text: &mut text,
        router,
        zones: Zones::of(router),
        named_addresses: BTreeSet::new(),
    };
    let mut hosts = names::lan_records(router);
    hosts.extend(names::public_records(router));
    // For the WAN dnsmasq takes the last wildcard that matches, so the longest must come last.
    hosts.sort_by_key(|host| host.names[0].strip_prefix('*').map(str::len));
    for host in &hosts {
        for name in &host.names {
            writer.address(name, host.address)?;
        }
    }
    for record in &router.dns.records {
        writer.other_records(record)?;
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

/// Writes DNS records as options of dnsmasq.
///
/// The WAN's view is made of `host-record`, `cname`, `mx-host` and `txt-record`. Only the LAN sees
/// `address`, and `local`, which keeps the other queries for a name from going upstream.
struct RecordWriter<'a> {
    text: &'a mut String,
    router: &'a RouterConfig,
    zones: Zones<'a>,
    /// The LAN addresses that have their PTR record.
    named_addresses: BTreeSet<Ipv4Addr>,
}

impl RecordWriter<'_> {
    fn address(&mut self, name: &str, address: Ipv4Addr) -> fmt::Result {
        let is_internal = self.router.lan.address.network.contains(address);
        // The name of a zone itself is left out, so that its MX records are looked up upstream.
        let is_served_on_wan = self.router.dns.authoritative_on_wan
            && self.zones.has_below_apex(name)
            && !self.zones.is_apex(name);

        if let Some(parent) = name.strip_prefix("*.") {
            writeln!(self.text, "address=/{name}/{address}\nlocal=/{name}/")?;
            if is_served_on_wan && !is_internal {
                let target = format!("{WILDCARD_TARGET_LABEL}.{parent}");
                writeln!(self.text, "host-record={target},{address}")?;
                writeln!(self.text, "cname={name},{target}")?;
            }
            return Ok(());
        }

        if is_served_on_wan && is_internal {
            // The WAN would get "no data" for a `host-record`, which tells that the name exists.
            // `address` alone would also answer for the names below it.
            writeln!(self.text, "address=/{name}/{address}\nlocal=/*.{name}/")?;
            self.reverse_record(name, address)?;
        } else {
            writeln!(self.text, "host-record={name},{address}")?;
        }
        if is_served_on_wan {
            writeln!(self.text, "local=/{name}/")?;
        }
        Ok(())
    }

    /// Gives `address` a PTR record, unless an earlier name has.
    fn reverse_record(&mut self, name: &str, address: Ipv4Addr) -> fmt::Result {
        let is_first_name = self.named_addresses.insert(address);
        if !is_first_name {
            return Ok(());
        }

        let [first, second, third, fourth] = address.octets();
        writeln!(
            self.text,
            "ptr-record={fourth}.{third}.{second}.{first}.in-addr.arpa,{name}"
        )
    }

    fn other_records(&mut self, record: &DnsRecord) -> fmt::Result {
        let name = &record.domain;
        if let Some(target) = &record.cname {
            writeln!(self.text, "cname={name},{target}")?;
        }
        for MailExchanger { preference, host } in &record.mx {
            writeln!(self.text, "mx-host={name},{host},{preference}")?;
        }
        for text in &record.txt {
            writeln!(self.text, "txt-record={name},{}", quoted_strings(text))?;
        }
        Ok(())
    }
}

/// Splits ASCII `text` into the strings of a TXT record, and quotes them for dnsmasq.
fn quoted_strings(text: &str) -> String {
    let mut strings = Vec::new();
    for chunk in text.as_bytes().chunks(TXT_STRING_BYTES) {
        let escaped = String::from_utf8_lossy(chunk)
            .replace('\\', "\\\\")
            .replace('"', "\\\"");
        strings.push(format!("\"{escaped}\""));
    }
    strings.join(",")
}

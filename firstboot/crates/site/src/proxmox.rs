//! `[proxmox]`: settings of Proxmox VE itself.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::Site;
use crate::reader::TableReader;
use crate::schema::Effect::AtOnce;
use crate::schema::declare;
use crate::values::{self, Validated, accept_if};

/// The name under which a change of any subscription is reported.
pub(crate) const SUBSCRIPTIONS: &str = "site.secrets.subscription";

const NEW_FINGERPRINTS: &str = "with new fingerprints of the nodes' certificates";

const WANTED_PROXY: &str =
    "http://HOST:PORT or http://USER:PASSWORD@HOST:PORT, with %40 for an @ in the login and so on";

const WANTED_KEY: &str = "a key such as pve2c-0123456789";

/// The release of Proxmox VE that a site is made for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum ProxmoxVersion {
    #[serde(rename = "3.2")]
    Pve3,
    #[serde(rename = "9")]
    Pve9,
}

impl ProxmoxVersion {
    /// The value in the site file.
    pub fn number(self) -> &'static str {
        match self {
            Self::Pve3 => "3.2",
            Self::Pve9 => "9",
        }
    }

    pub fn parse(text: &str) -> Validated<Self> {
        match text {
            "3.2" => Ok(Self::Pve3),
            "9" => Ok(Self::Pve9),
            _ => Err("one of: 9, 3.2".to_owned()),
        }
    }
}

#[derive(Clone, Debug, Serialize)]
pub struct ProxmoxConfig {
    /// `None` if the site may be used with either release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<ProxmoxVersion>,
    /// One of [`Self::REPOSITORIES`]. `None` leaves apt's sources as they are.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repository: Option<String>,
    /// `None` leaves it to the cluster, which remembers whether it began with such certificates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vip_certificate: Option<bool>,
    /// A host name that leads to the VIP.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vip_name: Option<String>,
}

impl ProxmoxConfig {
    pub const REPOSITORIES: &[&str] = &["enterprise", "no-subscription", "test"];

    pub(crate) fn is_default(&self) -> bool {
        self.version.is_none()
            && self.repository.is_none()
            && self.vip_certificate.is_none()
            && self.vip_name.is_none()
    }
}

impl Site {
    /// The proxy through which a node downloads `url`. An address in the LAN needs none.
    pub fn proxy_for(&self, url: &str) -> Option<&str> {
        let url = values::redacted_url(url);
        let address = url.split(['/', ':']).nth(3).and_then(|it| it.parse().ok());
        let is_in_lan = address.is_some_and(|address| self.network.lan.contains(address));
        self.secrets.http_proxy.as_deref().filter(|_| !is_in_lan)
    }
}

pub(crate) fn read(section: &TableReader) -> ProxmoxConfig {
    let config = ProxmoxConfig {
        version: declare(section, "version", AtOnce)
            .means(
                "the release that the site is made for; ISOs and nodes of the other one refuse it. \
                 Without this key, `check` and `match` need `--iso`",
            )
            .text(ProxmoxVersion::parse),
        repository: declare(section, "repository", AtOnce)
            .means(
                "the [package repository](../how-to/update.md) of Proxmox VE 9; without the key, \
                 apt's sources stay as they are",
            )
            .text(values::one_of(ProxmoxConfig::REPOSITORIES)),
        vip_certificate: declare(section, "vip_certificate", AtOnce)
            .means(
                "whether each node's [certificate](../how-to/trust-the-cluster.md) names the VIP; \
                 by default with `vip_name`, and in a cluster that 0.6.0 or later has created",
            )
            .since("0.6.0")
            .with_caveat(NEW_FINGERPRINTS)
            .flag(),
        vip_name: declare(section, "vip_name", AtOnce)
            .means("a host name of the VIP, for those certificates")
            .since("0.6.0")
            .with_caveat(NEW_FINGERPRINTS)
            .with_example("pve.example.com")
            .text(|text| values::dotted_name(&text.to_ascii_lowercase())),
    };

    if config.vip_certificate == Some(false) && config.vip_name.is_some() {
        let problem = "no certificate gets it, because proxmox.vip_certificate is false";
        section.report_problem("vip_name", problem, "remove one of the two keys");
    }
    config
}

/// `secrets` is `[site.secrets]`.
pub(crate) fn read_http_proxy(secrets: &TableReader) -> Option<String> {
    declare(secrets, "http_proxy", AtOnce)
        .means("the [proxy for downloads](../how-to/update.md#use-a-proxy)")
        .since("0.6.0")
        .reported_as("site.secrets.http_proxy")
        .optional_secret(WANTED_PROXY, http_proxy)
}

/// The subscription keys by the name of their node. `secrets` is `[site.secrets]`.
pub(crate) fn read_subscriptions(secrets: &TableReader) -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    for section in secrets.rows("subscription") {
        let name = declare(&section, "name", AtOnce)
            .means("the node that has this [subscription](../how-to/update.md#enter-subscriptions)")
            .since("0.6.0")
            .reported_as(SUBSCRIPTIONS)
            .required("the name of a node", values::node_name);
        let key = declare(&section, "key", AtOnce)
            .means("that node's key")
            .since("0.6.0")
            .reported_as(SUBSCRIPTIONS)
            .secret(WANTED_KEY, subscription_key);
        section.finish();

        let Some(name) = name else { continue };
        if all.contains_key(&name) || !key.is_empty() && all.values().any(|other| *other == key) {
            let problem = "an earlier entry has this name or this key";
            section.report_problem("name", problem, "give each node one key of its own");
        }
        all.insert(name, key);
    }
    all
}

/// Proxmox VE takes no other scheme, and puts the URL between quotes into apt's configuration.
fn http_proxy(text: &str) -> Validated<String> {
    let rest = text.strip_prefix("http://").unwrap_or_default();
    let rest = rest.strip_suffix('/').unwrap_or(rest);
    let (login, server) = rest.split_once('@').unwrap_or(("", rest));
    let (host, port) = server.split_once(':').unwrap_or_default();

    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._~%:!$&*+=".contains(c);
    let is_valid = login.chars().all(is_plain)
        && values::host_or_label(host).is_ok()
        && port.parse::<std::num::NonZeroU16>().is_ok();
    accept_if(is_valid, text, WANTED_PROXY)
}

/// The shop's keys name the number of sockets and the level of support.
fn subscription_key(text: &str) -> Validated<String> {
    let (product, serial) = text.split_once('-').unwrap_or_default();
    let is_valid = matches!(
        product.strip_prefix("pve").map(str::as_bytes),
        Some([b'1' | b'2' | b'4' | b'8', b'c' | b'b' | b's' | b'p'])
    ) && serial.len() == 10
        && serial.chars().all(|c| matches!(c, '0'..='9' | 'a'..='f'));
    accept_if(is_valid, text, WANTED_KEY)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{example, example_site};

    #[test]
    fn a_proxy_needs_a_port_and_nothing_that_would_end_its_line_or_its_quotes() {
        for good in ["http://10.0.0.1:3128", "http://me:p%40ss@proxy:80/"] {
            assert!(http_proxy(good).is_ok(), "{good}");
        }
        for bad in [
            "https://proxy:3128",
            "http://proxy",
            "http://proxy:0",
            "http://proxy:80/path",
            "http://me:p@ss@proxy:80",
            "http://me:p\"ss@proxy:80",
            "http://me:p\nss@proxy:80",
        ] {
            assert!(http_proxy(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn only_an_address_in_the_lan_is_downloaded_without_the_proxy() {
        let mut site = example_site();
        site.secrets.http_proxy = Some("http://proxy:80".to_owned());
        assert!(site.proxy_for("http://u:p@10.1.2.3:81/a").is_none());
        assert!(site.proxy_for("https://192.0.2.1/a").is_some());
        assert!(site.proxy_for("https://example.com/a").is_some());
    }

    #[test]
    fn keys_that_contradict_each_other_are_refused() {
        let entry = |name: &str, serial: u8| {
            format!("[[site.secrets.subscription]]\nname = '{name}'\nkey = 'pve1c-{serial:010}'\n")
        };
        let name_without_certificate = "[proxmox]\nvip_certificate = false\nvip_name = 'a.lan'";
        for (more, key) in [
            (
                entry("a", 1) + &entry("a", 2),
                "site.secrets.subscription.name",
            ),
            (
                entry("a", 1) + &entry("b", 1),
                "site.secrets.subscription.name",
            ),
            (
                entry("a", 1).replace("1c", "3c"),
                "site.secrets.subscription.key",
            ),
            (name_without_certificate.to_owned(), "proxmox.vip_name"),
        ] {
            let findings = crate::from_text(&(example() + &more)).unwrap_err();
            let keys: Vec<&str> = findings.iter().map(|it| it.key.as_str()).collect();
            assert_eq!(keys, [key], "{more}");
        }
    }
}

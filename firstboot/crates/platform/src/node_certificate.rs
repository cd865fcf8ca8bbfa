//! Adds the VIP to the certificate that Proxmox VE 9 has made for a node (docs/dev/facts-pve-9.md 6.2).
//!
//! The cluster's CA signs `pve-ssl.pem` again with more names. The key stays, so one rename replaces
//! the certificate. The subject stays, because SPICE compares it with that of a running VM's copy.
//! `pveproxy-ssl.pem` is left to the administrator and to ACME, and pveproxy prefers it.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::{clock, files};
use cias_site::{NodeIdentity, Site};
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

use crate::capabilities;
use crate::pmxcfs::{self, ROOT_CA_CERTIFICATE, ROOT_CA_KEY, cias::VIP_CERTIFICATE_DEFAULT};

const DAY_SECONDS: u64 = 86_400;

/// `pveupdate` replaces a certificate that has more than 730 days left, or fewer than 14.
const LIFETIME_DAYS: u64 = 720;
const RENEWAL_DAYS: u64 = 30;

/// Tells our certificates from those that an administrator has signed with the cluster's CA.
const COMMENT: &str = "Names added by CIAS";

/// Keeps the agent and `cias run` from both replacing the certificate.
const LOCK_FILE: &str = "/run/cias/certificate.lock";

/// Exists while pveproxy may still serve the former certificate. After a boot it does not.
const RELOAD_PENDING_MARKER: &str = "/run/cias/pveproxy-reload-pending";

/// Turns `proxmox.vip_certificate` on by default, in a cluster whose fingerprints nobody knows yet.
pub fn mark_new_cluster(root: &Sysroot) -> Result<()> {
    if !capabilities::of(root).names_vip_in_certificates {
        return Ok(());
    }
    pmxcfs::write_shared(&root.path(VIP_CERTIFICATE_DEFAULT), "")
}

pub fn first_certificate(pem: &str) -> Option<Certificate> {
    let (_, rest) = pem.split_once("-----BEGIN CERTIFICATE-----")?;
    let encoded: String = rest.split('-').next()?.split_whitespace().collect();
    Certificate::from_der(&BASE64_STANDARD.decode(encoded).ok()?).ok()
}

/// Whether [`update`] has anything to do.
pub fn is_due(root: &Sysroot, site: &Site, node: &NodeIdentity) -> Result<bool> {
    Ok(root.try_exists(RELOAD_PENDING_MARKER)? || plan(root, site, node)?.is_some())
}

/// Gives the certificate the site's names, or renews it, and has pveproxy serve it.
pub fn update(system: &System, site: &Site, node: &NodeIdentity) -> Result<()> {
    let root = &system.root;
    files::create_dir(&root.path("/run/cias"), 0o755)?;
    let _lock = files::lock_blocking(&root.path(LOCK_FILE))?;

    let path = pmxcfs::node_tls_certificate(&node.name);
    let old = pmxcfs::read_or_empty(root, &path)?;
    if let Some(names) = plan(root, site, node)? {
        let new = issue(system, &node.name, &names)?;
        first_certificate(&new).context("openssl has printed no certificate")?;
        ensure!(
            pmxcfs::read_or_empty(root, &path)? == old,
            "{path} was replaced meanwhile"
        );

        files::set_marker(&root.path(RELOAD_PENDING_MARKER), true)?;
        pmxcfs::write_shared(&root.path(&path), new)?;
    }

    // The other nodes accept only the fingerprint of the file. A reload keeps open consoles.
    if root.try_exists(RELOAD_PENDING_MARKER)? && !is_pveproxy_loading(root) {
        let reload = Command::new("systemctl").args(["try-reload-or-restart", "pveproxy"]);
        system.runner.run(&reload)?;
    }
    files::remove(&root.path(RELOAD_PENDING_MARKER))
}

/// The names of a new certificate, if the node needs one. The health checks report a damaged file.
fn plan(root: &Sysroot, site: &Site, node: &NodeIdentity) -> Result<Option<BTreeSet<String>>> {
    if !capabilities::of(root).names_vip_in_certificates || !pmxcfs::is_mounted(root) {
        return Ok(None);
    }
    let own = pmxcfs::read_or_empty(root, &pmxcfs::node_tls_certificate(&node.name))?;
    let authority = pmxcfs::read_or_empty(root, ROOT_CA_CERTIFICATE)?;
    let Some(found) = CertificateFacts::parse(&own, &authority) else {
        return Ok(None);
    };

    let vip_name = site.proxmox.vip_name.as_ref();
    let is_default = vip_name.is_some() || root.try_exists(VIP_CERTIFICATE_DEFAULT)?;
    let mut added = BTreeSet::new();
    if site.proxmox.vip_certificate.unwrap_or(is_default) {
        added.insert(format!("IP:{}", site.network.vip));
        added.extend(vip_name.map(|name| format!("DNS:{name}")));
    }
    Ok(found.next_names(node, added, clock::unix_now()))
}

/// What matters of a certificate that the cluster's CA has issued.
struct CertificateFacts {
    /// As openssl spells them, such as `DNS:localhost`.
    names: BTreeSet<String>,
    is_ours: bool,
    expires_at: u64,
}

impl CertificateFacts {
    /// `None` for a certificate of another issuer, and for one with a kind of name that neither
    /// Proxmox VE nor CIAS writes.
    fn parse(pem: &str, authority_pem: &str) -> Option<Self> {
        let certificate = first_certificate(pem)?;
        let fields = certificate.tbs_certificate();
        if fields.issuer()
            != first_certificate(authority_pem)?
                .tbs_certificate()
                .subject()
        {
            return None;
        }

        let (_, names) = fields.get_extension::<SubjectAltName>().ok()??;
        let mut values = fields.extensions()?.iter().map(|it| &it.extn_value);
        Some(Self {
            names: names.0.iter().map(spell).collect::<Option<_>>()?,
            is_ours: values.any(|value| value.as_bytes().ends_with(COMMENT.as_bytes())),
            expires_at: fields.validity().not_after.to_unix_duration().as_secs(),
        })
    }

    /// Proxmox's names and the `added` ones, unless this certificate is to stay.
    fn next_names(
        &self,
        node: &NodeIdentity,
        added: BTreeSet<String>,
        now: u64,
    ) -> Option<BTreeSet<String>> {
        let mut names = self.names.clone();
        names.retain(|name| is_stock_name(name, node));
        let is_stock = names == self.names && names.contains("DNS:localhost");
        if !is_stock && !self.is_ours {
            return None;
        }

        // Proxmox VE renews a certificate that has only its own names.
        let ends_soon = !added.is_empty() && self.expires_at < now + RENEWAL_DAYS * DAY_SECONDS;
        names.extend(added);
        (ends_soon || names != self.names).then_some(names)
    }
}

fn spell(name: &GeneralName) -> Option<String> {
    let bytes = match name {
        GeneralName::DnsName(name) => return Some(format!("DNS:{name}")),
        GeneralName::IpAddress(address) => address.as_bytes(),
        _ => return None,
    };
    let address = match <[u8; 4]>::try_from(bytes) {
        Ok(octets) => IpAddr::from(octets),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some(format!("IP:{address}"))
}

/// Proxmox VE takes the domain from `resolv.conf`, so it may be any.
fn is_stock_name(name: &str, node: &NodeIdentity) -> bool {
    let is_address = |address: Ipv4Addr| name == format!("IP:{address}");
    matches!(name, "DNS:localhost" | "IP:::1")
        || is_address(Ipv4Addr::LOCALHOST)
        || is_address(node.address)
        || name.split('.').next() == Some(&format!("DNS:{}", node.name))
}

/// A certificate with the key and the subject of the `node`'s, and with a random serial number.
fn issue(system: &System, node: &str, names: &BTreeSet<String>) -> Result<String> {
    let file = |path: &str| system.root.path(path).display().to_string();
    let make_request = Command::new("openssl")
        .args(["x509", "-x509toreq"])
        .args(["-in", &file(&pmxcfs::node_tls_certificate(node))])
        .args(["-key", &file(&pmxcfs::node_tls_key(node))]);
    let request = system.runner.run(&make_request)?.stdout;

    let names = Vec::from_iter(names.iter().map(String::as_str)).join(",");
    // Like Proxmox's, it is valid from yesterday, for a client whose clock is late.
    let start = clock::format_time(clock::unix_now().saturating_sub(DAY_SECONDS));
    let sign = Command::new("openssl")
        .args(["req", "-x509", "-config", "/dev/null", "-in", "/dev/stdin"])
        .args(["-CA", &file(ROOT_CA_CERTIFICATE)])
        .args(["-CAkey", &file(ROOT_CA_KEY)])
        .args(["-not_before", &start.replace(['-', ':', 'T'], "")])
        .args(["-days", &LIFETIME_DAYS.to_string()])
        .args(["-addext", "basicConstraints=CA:FALSE"])
        .args(["-addext", "extendedKeyUsage=serverAuth"])
        .args(["-addext", &format!("nsComment={COMMENT}")])
        .args(["-addext", &format!("subjectAltName={names}")])
        .stdin(request);
    Ok(system.runner.run(&sign)?.stdout)
}

/// A reload is a SIGHUP, on which pveproxy executes itself again. Until it catches that signal again,
/// a second one would end it for good. It reads the certificate only afterwards.
fn is_pveproxy_loading(root: &Sysroot) -> bool {
    const SIGHUP_BIT: u64 = 1;

    let caught_signals = || {
        let pid = root.read_trimmed("/run/pveproxy/pveproxy.pid")?;
        let status = root.read_trimmed(&format!("/proc/{pid}/status"))?;
        let mask = status.lines().find_map(|it| it.strip_prefix("SigCgt:"))?;
        u64::from_str_radix(mask.trim(), 16).ok()
    };
    caught_signals().is_some_and(|mask| mask & SIGHUP_BIT == 0)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_site::testing::example_site;

    use super::*;

    #[test]
    fn our_certificate_is_renewed_before_pveupdate_would_drop_the_vip() {
        let node = example_site().founder_identity(None);
        let vip = || BTreeSet::from(["IP:10.0.0.9".to_owned()]);
        let mut ours = CertificateFacts {
            names: vip(),
            is_ours: true,
            expires_at: LIFETIME_DAYS * DAY_SECONDS,
        };
        ours.names.insert("DNS:localhost".to_owned());

        for (days_left, is_renewed) in [(720, false), (31, false), (15, true), (0, true)] {
            let now = ours.expires_at - days_left * DAY_SECONDS;
            let wanted = is_renewed.then(|| ours.names.clone());
            assert_eq!(ours.next_names(&node, vip(), now), wanted, "{days_left}");
        }
    }

    #[test]
    fn only_a_pveproxy_that_runs_and_does_not_catch_sighup_is_loading() {
        for (pid, mask, wanted) in [(7, "14000", true), (7, "14007", false), (8, "0", false)] {
            let tree = Tree::from_text(&format!(
                "/run/pveproxy/pveproxy.pid = {pid}\n/proc/7/status = SigCgt:\t{mask}\n"
            ));
            assert_eq!(is_pveproxy_loading(&tree.root()), wanted, "{pid} {mask}");
        }
    }
}

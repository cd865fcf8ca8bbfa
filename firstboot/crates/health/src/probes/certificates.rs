//! Whether the certificates of Proxmox VE and of the gateway's proxy stay valid.

use anyhow::{Context, Result};
use cias_gateway::certificates::Validity;
use cias_guests::gateway::probe::GatewayProber;
use cias_host::clock;
use cias_host::system::{Sysroot, System};
use cias_platform::node_certificate::first_certificate;
use cias_platform::pmxcfs;
use cias_status_page::promises::Problem;

use super::calendar::format_local_time;
use super::{Check, Outcome, ProbedNode, failed, pending, warning};

/// Proxmox VE 9 renews a node's certificate 14 days before its end, and one from ACME 30 days before.
const WARNING_SECONDS: u64 = 10 * 86_400;

const NO_PMXCFS: &str = "the certificates are checked once /etc/pve is back";

pub(super) fn check_node(system: &System, node: &ProbedNode) -> Result<Vec<Problem>> {
    let root = &system.root;
    if !pmxcfs::is_mounted(root) {
        return Ok(vec![pending("certificates", NO_PMXCFS)]);
    }

    let name = &node.identity.name;
    let own = check_file(root, &pmxcfs::node_tls_certificate(name))?;
    let own = own.map(|problem| {
        problem.with_command("pvecm updatecerts --force && service pveproxy restart")
    });
    let custom = check_file(root, &pmxcfs::node_custom_certificate(name))?;
    Ok(own.into_iter().chain(custom).collect())
}

#[derive(Default)]
pub(super) struct SiteCertificates(GatewayProber);

impl Check for SiteCertificates {
    fn run(&mut self, system: &System, node: &ProbedNode) -> Result<Outcome> {
        let root = &system.root;
        if !pmxcfs::is_mounted(root) {
            return Ok(Some(vec![pending("site-certificates", NO_PMXCFS)]));
        }

        let mut problems = Vec::from_iter(check_file(root, pmxcfs::ROOT_CA_CERTIFICATE)?);
        for certificate in self.0.certificates(root, &node.site)? {
            let problem = match certificate.validity {
                Validity::Expired => failed,
                Validity::NotIssued if certificate.renewal_failure.is_none() => pending,
                _ => warning,
            };
            let id = format!("certificate:{}", certificate.name);
            problems.extend(certificate.problem().map(|message| problem(id, message)));
        }
        Ok(Some(problems))
    }
}

/// The doctor reports a file that is needed and missing.
fn check_file(root: &Sysroot, path: &str) -> Result<Option<Problem>> {
    let pem = pmxcfs::read_or_empty(root, path)?;
    if pem.is_empty() {
        return Ok(None);
    }
    let certificate =
        first_certificate(&pem).with_context(|| format!("{path} holds no certificate"))?;
    let validity = certificate.tbs_certificate().validity();
    let [start, end] =
        [validity.not_before, validity.not_after].map(|it| it.to_unix_duration().as_secs());
    Ok(expiry_problem(path, start, end, clock::unix_now()))
}

/// A short-lived certificate is near its end only in the last sixth of its life.
fn expiry_problem(path: &str, start: u64, end: u64, now: u64) -> Option<Problem> {
    let id = format!("certificate:{}", path.rsplit('/').next()?);
    let date = format_local_time(end);
    if now > end {
        let message = format!("the certificate {path} has expired: it was valid until {date} UTC");
        return Some(failed(id, message));
    }

    let is_near = end - now < WARNING_SECONDS.min(end.saturating_sub(start) / 6);
    if !is_near {
        return None;
    }
    let message = format!("the certificate {path} expires soon: renew it before {date} UTC");
    Some(warning(id, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_warns_only_after_its_renewal_was_due() {
        for (life, day, wanted) in [
            (730, 717, "ok"),
            (730, 721, "warning"),
            (730, 731, "failed"),
            (6, 4, "ok"),
            (6, 6, "warning"),
        ] {
            let problem = expiry_problem("/a.pem", 0, life * 86_400, day * 86_400);
            assert_eq!(
                problem.map_or("ok", |it| it.state.as_str()),
                wanted,
                "{life} {day}"
            );
        }
    }
}

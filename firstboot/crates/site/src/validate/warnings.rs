//! Warnings about values that are allowed but may not be intended.

use std::collections::BTreeSet;

use super::SiteValidator;
use crate::gateway::GatewayKind;
use crate::{MAX_NODES, ProxmoxVersion, values};

/// A random UUID practically never has fewer different digits.
const MIN_DISTINCT_TOKEN_DIGITS: usize = 6;

impl SiteValidator<'_> {
    pub(super) fn add_warnings(&self) {
        self.warn_about_bond_mode();
        self.warn_about_empty_enrol_list();
        self.warn_about_too_many_servers();
        self.warn_about_hosts_in_zentyals_zone();
        self.warn_about_gateway_without_moosefs();
        self.warn_about_unused_storage_clients();
        self.warn_about_local_mail();
        self.warn_about_guessable_tokens();
    }

    /// The address that gets the alarms, with its key.
    fn alarm_recipient(&self) -> (&'static str, &str) {
        match &self.site.notify.mail {
            Some(mail) => ("notify.mail", mail),
            None => ("site.mail", &self.site.site.mail),
        }
    }

    fn warn_about_local_mail(&self) {
        let (key, recipient) = self.alarm_recipient();
        if values::is_local_mail(recipient) && self.site.notify.webhook.is_none() {
            let sentence = format!(
                "{recipient} has no full domain, so alarms will probably reach nobody: give \
                 another address, or set notify.webhook"
            );
            self.findings.warn(key, &sentence);
        }
    }

    fn warn_about_guessable_tokens(&self) {
        for (index, user) in self.site.api_user.iter().enumerate() {
            let Some(secret) = self.site.secrets.api_user.get(&user.name) else {
                continue;
            };
            let digits: BTreeSet<char> = secret.chars().filter(char::is_ascii_hexdigit).collect();
            if digits.len() < MIN_DISTINCT_TOKEN_DIGITS {
                let sentence = format!(
                    "the token_secret of {} is not random, so a stranger can guess it and act as \
                     {}: take one from `cat /proc/sys/kernel/random/uuid`",
                    user.name, user.role
                );
                self.findings
                    .warn(&format!("api_user[{index}].token"), &sentence);
            }
        }
    }

    /// The gateway VM's backups go to `MooseFS`, or else where those of other guests go.
    fn warn_about_gateway_without_moosefs(&self) {
        let site = self.site;
        let has_other_place =
            site.moosefs.enable || site.ceph.enable || site.backup.storage.is_some();
        if site.gateway.is_some() && !has_other_place {
            self.findings.warn(
                "moosefs.enable",
                "without MooseFS the gateway VM is backed up to its own node, so it cannot be restored when that dies: set backup.storage",
            );
        }
    }

    /// Nodes of Proxmox VE 3.2 find each other by multicast, which is known to work only with
    /// active-backup (docs/dev/facts.md 9 and 16).
    fn warn_about_bond_mode(&self) {
        let key = "network.bond_mode";
        let mode = self.site.network.bond_mode.as_str();
        if mode == "active-backup" || self.findings.has_error(key) {
            return;
        }

        let caveat = match mode {
            "802.3ad" => "needs a switch with LACP for these NICs",
            "balance-tlb" | "balance-alb" => {
                "changes MAC addresses, which does not go well with the guests' bridge"
            }
            _ => "needs a switch that has these NICs in one static group",
        };
        let advice = match self.site.proxmox.version {
            Some(ProxmoxVersion::Pve9) if mode == "802.3ad" => ", set to the fast rate",
            Some(ProxmoxVersion::Pve9) => "",
            _ => "; on Proxmox VE 3.2, only active-backup is known to pass the cluster's multicast",
        };
        let consequence = format!("{mode} {caveat}{advice}");
        self.findings.warn(key, &consequence);
    }

    fn warn_about_unused_storage_clients(&self) {
        let (key, consequence) = if self.site.moosefs.is_closed() {
            (
                "moosefs.networks",
                "it admits nobody to closed storage: name the machines besides the nodes in moosefs.clients",
            )
        } else {
            (
                "moosefs.clients",
                "it has no effect while the storage is open: set moosefs.closed = true",
            )
        };
        if self.findings.is_set(key) {
            self.findings.warn(key, consequence);
        }
    }

    /// With an empty list, nobody can join.
    fn warn_about_empty_enrol_list(&self) {
        let key = "enrol.mode";
        if self.site.enrol.mode == "list"
            && self
                .entries_with_path()
                .all(|(_, machine)| self.is_founder_entry(machine))
            && !self.findings.has_error(key)
        {
            self.findings.warn(
                key,
                "\"list\" lets in the servers of [[nodes.machine]] alone, and there is none beside the founder's: nobody can join it",
            );
        }
    }

    fn warn_about_too_many_servers(&self) {
        let count = self.site.nodes.machine.len();
        if count <= MAX_NODES {
            return;
        }

        let consequence = format!(
            "it lists {count} servers, but a cluster of Proxmox VE 3.2 has at most \
                     {MAX_NODES} nodes and refuses the others: put them into a second site"
        );
        self.findings
            .warn(&format!("nodes.machine[{MAX_NODES}]"), &consequence);
    }

    /// Zentyal answers for the site's domain by itself, and at first knows none of these hosts. The
    /// appliance asks its forwarders for the names that it lacks.
    fn warn_about_hosts_in_zentyals_zone(&self) {
        let site = self.site;
        let has_zentyal = site
            .gateway
            .as_ref()
            .is_some_and(|gateway| gateway.kind == GatewayKind::Zentyal3);
        let nodes_ask_gateway = site.network.dns.first() == Some(&site.network.gateway);
        if !has_zentyal || !nodes_ask_gateway {
            return;
        }

        let domain = &site.site.domain;
        let warn_if_inside = |key: &str, host: &str, advice: &str| {
            if host == domain || host.ends_with(&format!(".{domain}")) {
                let consequence = format!(
                    "the nodes ask Zentyal for {host}, and it knows only its own entries in {domain}, so {advice}, or add the entry to Zentyal's DNS"
                );
                self.findings.warn(key, &consequence);
            }
        };

        for server in &site.network.ntp {
            let advice = "they get no time from it: give its address";
            warn_if_inside("network.ntp", server, advice);
        }

        if let Some(relay) = &site.notify.relay {
            let advice = "no alarm is mailed: give its address";
            warn_if_inside("notify.relay", relay, advice);
            return;
        }

        // Without a relay, the nodes look up the recipient's mail server themselves.
        let (key, recipient) = self.alarm_recipient();
        if let Some((_, host)) = recipient.to_ascii_lowercase().split_once('@') {
            let advice = "no alarm is mailed: set notify.relay to an address";
            warn_if_inside(key, host, advice);
        }
    }
}

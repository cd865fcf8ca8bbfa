//! Takes a trial through its stages, and shows its progress.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Runner;
use cias_site::redact::{SecretFilter, secret_values};
use cias_site::{STATUS_PAGE_PORT, Site};
use cias_status_page::client;
use cias_status_page::snapshot::{Finding, Snapshot};
use cias_status_page::token::PageToken;
use serde::Serialize;

use super::network::TrialNetwork;
use super::server::{ServerPlan, ServerState, TrialServer};
use super::verdict::PageStreak;
use super::{TrialStage, TryArgs, verdict};
use crate::commands::watch::view::SiteView;
use crate::commands::watch::{MAX_SNAPSHOT_BYTES, print_change};
use crate::io::runner;
use crate::qemu::has_kvm;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const KVM_TIMEOUT: Duration = Duration::from_mins(45);
const EMULATION_TIMEOUT: Duration = Duration::from_hours(6);

/// A write may hang for 25 s before the page says so, so a good page must last longer.
const STEADY_SECONDS: u64 = 40;

/// The page does not show a hook that runs, and shows a failed one up to two minutes later.
const STEADY_SECONDS_WITH_HOOKS: u64 = 180;

/// A node retries a failed step several times within this time.
const STOPPED_SETUP_SECONDS: u64 = 600;

const PROXMOX_PORT: u16 = 8006;
const SSH_PORT: u16 = 22;

/// Where the workstation reaches a node, or the VIP.
#[derive(Serialize)]
pub(super) struct ForwardedPorts {
    status_page: SocketAddrV4,
    proxmox: SocketAddrV4,
    ssh: SocketAddrV4,
}

/// What a trial has found so far.
#[derive(Default, Serialize)]
pub(super) struct TrialResults {
    reached: Option<TrialStage>,
    master: Option<String>,
    successor: Option<String>,
    isolation_findings: Vec<Finding>,
    untried_storages: Vec<String>,
    ports: BTreeMap<Ipv4Addr, ForwardedPorts>,
    /// The last status page that has answered.
    status: Option<Snapshot>,
}

pub(super) struct Trial<'a> {
    pub(super) args: &'a TryArgs,
    pub(super) interrupt: &'a Interrupt,
    pub(super) servers: Vec<TrialServer>,
    pub(super) results: TrialResults,
    pub(super) filter: SecretFilter,
    /// The progress, as it was shown.
    pub(super) log: Vec<String>,
    site: &'a Site,
    scratch: &'a Path,
    network: TrialNetwork,
    node_addresses: BTreeSet<Ipv4Addr>,
    /// The lines of the last page.
    page_lines: Vec<String>,
    start: Instant,
    timeout: Duration,
}

impl<'a> Trial<'a> {
    pub(super) fn new(
        args: &'a TryArgs,
        site: &'a Site,
        scratch: &'a Path,
        interrupt: &'a Interrupt,
    ) -> Result<Self> {
        let default_timeout = if has_kvm() {
            KVM_TIMEOUT
        } else {
            EMULATION_TIMEOUT
        };
        Ok(Self {
            args,
            interrupt,
            servers: Vec::new(),
            results: TrialResults::default(),
            filter: SecretFilter::new(secret_values(site).iter().map(String::as_bytes))?,
            log: Vec::new(),
            site,
            scratch,
            network: TrialNetwork::start(site, args, scratch)?,
            node_addresses: site.possible_node_addresses(),
            page_lines: Vec::new(),
            start: Instant::now(),
            timeout: args.timeout.unwrap_or(default_timeout),
        })
    }

    pub(super) fn run(&mut self, plans: Vec<ServerPlan>) -> Result<()> {
        self.install(plans)?;
        self.reach(TrialStage::Installed, "every server is installed")?;
        if self.args.last_stage() == TrialStage::Installed {
            return Ok(());
        }

        let site = self.site;
        let count = self.servers.len();
        self.power_on()?;
        let master = self.wait_for_page(|view| verdict::check_green(site, view, count))?;
        self.results.master = Some(master.clone());
        self.reach(
            TrialStage::Green,
            &format!("the cluster is green, and {master} is its Master"),
        )?;
        self.list_isolation_findings()?;
        if self.args.last_stage() == TrialStage::Green {
            return Ok(());
        }

        let holders = self.network.switch.address_holders();
        let number = holders
            .get(&site.network.vip)
            .context("no server holds the VIP")?;
        self.servers[number - 1].cut_power();
        self.show(&format!("server {number}: the power of {master} is cut"))?;
        let successor =
            self.wait_for_page(|view| verdict::check_takeover(site, view, count - 1, &master))?;
        self.reach(
            TrialStage::Takeover,
            &format!("{successor} has taken over from {master}"),
        )?;
        self.results.successor = Some(successor);
        Ok(())
    }

    /// Powers all installed servers on, and shows what they do until Ctrl-C.
    pub(super) fn keep_running(&mut self) -> Result<()> {
        if self.results.reached.is_none() {
            return self.show("the VMs are not kept, because not all are installed");
        }
        self.power_on()?;
        // The ports are shown again, below the result.
        self.results.ports.clear();
        self.show("the VMs keep running until Ctrl-C")?;
        while runner::interruptible(self.interrupt)
            .sleep(POLL_INTERVAL)
            .is_ok()
        {
            self.show_consoles()?;
            self.fetch_page()?;
        }
        Ok(())
    }

    pub(super) fn show(&mut self, line: &str) -> Result<()> {
        let line = self.filter.redact_text(line);
        self.log
            .push(print_change(&line, self.start.elapsed(), self.args.json)?);
        Ok(())
    }

    fn reach(&mut self, stage: TrialStage, line: &str) -> Result<()> {
        self.results.reached = Some(stage);
        self.show(line)
    }

    fn install(&mut self, plans: Vec<ServerPlan>) -> Result<()> {
        for plan in plans {
            let identity = plan.identity.clone();
            let server = TrialServer::install(
                plan,
                &self.network.switch,
                &self.args.disk_dir,
                self.scratch,
            )?;
            self.show(&format!(
                "server {}: boots the ISO as {identity}",
                server.number
            ))?;
            self.servers.push(server);
        }
        while let Some(server) = self
            .servers
            .iter()
            .find(|it| it.state == ServerState::Installing)
        {
            self.poll_servers(&format!("server {} is not installed", server.number))?;
        }
        Ok(())
    }

    fn power_on(&mut self) -> Result<()> {
        let servers = self.servers.iter_mut();
        servers
            .filter(|it| it.state == ServerState::Off)
            .try_for_each(TrialServer::power_on)
    }

    /// Waits a moment, and polls the servers. Once the time is up, fails with the `obstacle`.
    fn poll_servers(&mut self, obstacle: &str) -> Result<()> {
        if self.start.elapsed() >= self.timeout {
            let timeout = humantime::format_duration(self.timeout);
            return Err(
                ErrorClass::TryLater.error(format!("the time is up after {timeout}: {obstacle}"))
            );
        }
        runner::interruptible(self.interrupt).sleep(POLL_INTERVAL)?;

        let states = self.servers.iter_mut().try_for_each(|server| {
            server
                .update_state()
                .with_context(|| format!("server {}", server.number))
        });
        self.show_consoles()?;
        states
    }

    fn show_consoles(&mut self) -> Result<()> {
        let messages: Vec<String> = self
            .servers
            .iter_mut()
            .flat_map(TrialServer::take_messages)
            .collect();
        messages.iter().try_for_each(|message| self.show(message))
    }

    /// Waits until `check` has named the same Master for a while, by the clock of the page at the VIP.
    fn wait_for_page(
        &mut self,
        check: impl Fn(&SiteView) -> Result<String, String>,
    ) -> Result<String> {
        let steady_seconds = if self.site.hooks.is_empty() {
            STEADY_SECONDS
        } else {
            STEADY_SECONDS_WITH_HOOKS
        };
        let unanswered = "no status page answers at the VIP";
        let mut obstacle = unanswered.to_owned();
        let mut good_pages = PageStreak::default();
        let mut first_stopped_at = BTreeMap::new();
        loop {
            self.poll_servers(&obstacle)?;
            unanswered.clone_into(&mut obstacle);
            let Some((address, page)) = self.fetch_page()? else {
                continue;
            };

            let now = page.time;
            if let Some(reason) = verdict::stopped_setup(&page) {
                let since = *first_stopped_at.entry(reason.clone()).or_insert(now);
                if now >= since + STOPPED_SETUP_SECONDS {
                    bail!(reason);
                }
            }

            let mut master = check(&SiteView::new(Ok(page), Vec::new()));
            if master.is_ok() && address != self.site.network.vip {
                master = Err(unanswered.to_owned());
            }
            let good_seconds = good_pages.extend(master.as_ref().ok(), now);
            obstacle = match master {
                Ok(master) if good_seconds >= steady_seconds => return Ok(master),
                Ok(_) => format!("the status page has not stayed good for {steady_seconds} s"),
                Err(reason) => reason,
            };
        }
    }

    /// Fetches the page at the VIP, or else a node's, and shows what has changed on it.
    fn fetch_page(&mut self) -> Result<Option<(Ipv4Addr, Snapshot)>> {
        let mut addresses: Vec<_> = self.network.switch.address_holders().into_keys().collect();
        let vip = self.site.network.vip;
        addresses.retain(|address| *address == vip || self.node_addresses.contains(address));
        addresses.sort_by_key(|address| *address != vip);
        if self.args.keep {
            addresses
                .iter()
                .try_for_each(|address| self.publish_ports(*address))?;
        }

        let token = PageToken::of_site(&self.site.secrets.key)?;
        // Each unreachable address costs a timeout, so only one more is tried after the first.
        for address in addresses.into_iter().take(2) {
            let port = self.network.forward(address, STATUS_PAGE_PORT)?;
            match client::get_json(port, "/status.json", Some(&token), MAX_SNAPSHOT_BYTES) {
                Ok(page) => return Ok(Some((address, self.show_page(page)?))),
                Err(error) => log::debug!("{address}: {error:#}"),
            }
        }
        Ok(None)
    }

    fn show_page(&mut self, mut page: Snapshot) -> Result<Snapshot> {
        // From the workstation, these addresses lead to the real cluster.
        page.links.clear();
        self.results.status = Some(page.clone());

        let view = SiteView::new(Ok(page.clone()), Vec::new());
        let shown = std::mem::replace(&mut self.page_lines, view.lines());
        for line in view.lines().iter().filter(|line| !shown.contains(line)) {
            self.show(line)?;
        }
        Ok(page)
    }

    fn publish_ports(&mut self, address: Ipv4Addr) -> Result<()> {
        if self.results.ports.contains_key(&address) {
            return Ok(());
        }
        if self.results.ports.is_empty() {
            self.show(
                "use only these ports: the links on the status page lead to your real cluster",
            )?;
        }
        let ports = ForwardedPorts {
            status_page: self.network.forward(address, STATUS_PAGE_PORT)?,
            proxmox: self.network.forward(address, PROXMOX_PORT)?,
            ssh: self.network.forward(address, SSH_PORT)?,
        };
        self.show(&format!(
            "{address}: status page http://{}/, Proxmox VE https://{}/, `ssh -p {} root@127.0.0.1`",
            ports.status_page,
            ports.proxmox,
            ports.ssh.port()
        ))?;
        let token = PageToken::of_site(&self.site.secrets.key)?;
        crate::commands::site_urls::show_page_link(ports.status_page, &token);
        self.results.ports.insert(address, ports);
        Ok(())
    }

    /// A green page has no other findings than the expected ones.
    fn list_isolation_findings(&mut self) -> Result<()> {
        let findings = self
            .results
            .status
            .as_ref()
            .map_or_default(|page| page.findings.clone());
        for finding in &findings {
            self.show(&format!(
                "expected in this trial: {}: {}",
                finding.node, finding.message
            ))?;
        }
        for storage in verdict::remote_storages(self.site) {
            self.show(&format!(
                "not tried: the storage {storage}, which is on another computer"
            ))?;
            self.results.untried_storages.push(storage.to_owned());
        }
        self.results.isolation_findings = findings;
        Ok(())
    }
}

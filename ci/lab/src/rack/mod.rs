//! Stand-ins for whole servers, in containers: the lab's base system with our package, from init
//! on, at the speed of the host. They share its kernel and its clock, and have one NIC instead of a
//! bond.

mod containers;
mod daemons;
mod disk_writers;
mod file_systems;
mod gateway;
mod guests;
mod guide;
mod ha;
mod host_report;
pub mod image;
mod master;
mod network;
mod platform;
mod saved;
mod server;
mod slow_hardware;
mod timeline;
pub(crate) mod trace;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use cias_election::master::voter_set::MAX_VOTERS;
use cias_host::runner::Command;
use cias_platform::Platform;
use toml_edit::{DocumentMut, value};

pub(crate) use self::disk_writers::{DiskWriters, WriterFigures};
pub(crate) use self::gateway::GATEWAY;
pub(crate) use self::guests::{GUEST_TRACE, GuestDisks, GuestTraces};
pub(crate) use self::guide::{Guide, GuideStep};
pub(crate) use self::master::reach_metadata_server;
pub(crate) use self::network::{Switch, Traffic};
use self::platform::PlatformShell;
pub(crate) use self::server::RackServer;
use crate::base::ImageVariant;
use crate::context::Lab;
use crate::harness::cluster::VIP;
use crate::net::{LabNetwork, METADATA_CLIENT_ADDRESS};
use crate::node_shell::ELECTOR_PID;
use crate::sink::MessageSink;
use crate::sink::smtp::{self, Mail};
use crate::site::LabSite;
use crate::{cache, wait};

/// The longest that anything may take.
const WAIT_TIMEOUT: Duration = Duration::from_mins(4);

/// The shortest pause after a failed attempt. Each starts programs, and the servers need the
/// processors.
const MIN_RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The lab's own address in the LAN, where the mail relay is.
pub(crate) const MAIL_RELAY: &str = crate::net::LAB_ADDRESS;

/// The Master's address in the upstream network.
pub(crate) const WAN_ADDRESS: &str = "192.168.56.101";

/// The upstream router, which the lab stands in for.
pub(crate) const UPSTREAM_ROUTER: &str = "192.168.56.1";

/// The address by which the lab stands for the internet, once a scenario adds it.
pub(crate) const INTERNET_ADDRESS: &str = "192.0.2.1";

/// Where every node serves the status page.
pub(crate) const STATUS_PAGE_PORT: u16 = 8007;

/// The names that the first nodes get, by the plan.
pub(crate) const NODE_NAMES: [&str; 5] = [
    "pve-rack-a-0-1",
    "pve-rack-a-1-1",
    "pve-rack-a-1-2",
    "pve-rack-a-1-3",
    "pve-rack-a-1-4",
];

/// Lets the lab's own address reach the status page.
pub(crate) fn admit_lab_to_status_page(site: &mut DocumentMut) {
    let networks = toml_edit::Array::from_iter([format!("{}/32", crate::net::LAB_ADDRESS)]);
    site["status_page"]["admin_networks"] = value(networks);
}

/// No backup may fall due during a scenario: nothing would run it on Proxmox VE 9.
pub(crate) fn postpone_backups(site: &mut DocumentMut) {
    // The first day of 1970 was a Thursday, so this is three days ahead.
    let weekday = (cias_host::clock::unix_now() / 86_400 + 6) % 7 + 1;
    for job in ["guests", "gateway"] {
        site["backup"][job] = value(format!("0 2 * * {weekday}"));
    }
}

/// Whether the doctor's `line` names guests that no healthy cluster of `count` nodes can protect.
fn is_limit_of_failover(line: &str, count: usize) -> bool {
    count < 3 && line.contains("needs three votes")
}

/// Servers on one segment.
pub(crate) struct Rack<'n> {
    /// The servers, in the order of [`NODE_NAMES`] once they are a cluster.
    pub(crate) servers: Vec<RackServer<'n>>,
    /// The segment.
    pub(crate) net: &'n LabNetwork,
    /// What the servers run.
    pub(crate) platform: Platform,
    /// The site file that new servers get.
    pub(crate) site: DocumentMut,
    /// The size of a new server's blank data disk, if it is not the image's.
    pub(crate) data_disk_size: Option<u64>,
    /// Empty files that new servers have from their first boot.
    pub(crate) marker_files: Vec<&'static str>,
    pub(crate) lab: &'n Lab,
    has_slow_hardware: bool,
    name: &'n str,
    image: PathBuf,
    pub(crate) mail_sink: MessageSink<Mail>,
    started_at: Instant,
}

impl<'n> Rack<'n> {
    /// An empty rack for the scenario `name`. The first server is the pinned founder.
    pub(crate) fn new(lab: &'n Lab, net: &'n LabNetwork, name: &'n str) -> Result<Self> {
        let image = image::ensure(lab)?;
        let mut site: DocumentMut = std::fs::read_to_string(image.join("site.toml"))?.parse()?;
        site["role"]["founder"]["serial"] = value("LAB-0");
        site["network"]["wan_address"] = value(format!("{WAN_ADDRESS}/24"));
        site["network"]["wan_gateway"] = value(UPSTREAM_ROUTER);
        site["notify"]["relay"] = value(MAIL_RELAY);
        postpone_backups(&mut site);
        // Earlier releases do not have this section.
        if site.contains_key("power") {
            site["power"]["targets"] = value(toml_edit::Array::from_iter([INTERNET_ADDRESS]));
        }
        site["moosefs"]["clients"] = value(toml_edit::Array::from_iter([METADATA_CLIENT_ADDRESS]));
        Self::with_site(lab, net, name, image, site)
    }

    /// An empty rack whose servers get copies of the disks in the directory `image`, and this site
    /// file.
    pub(crate) fn with_site(
        lab: &'n Lab,
        net: &'n LabNetwork,
        name: &'n str,
        image: PathBuf,
        site: DocumentMut,
    ) -> Result<Self> {
        cache::remove(&lab.directory.join(name))?;
        let rack = Self {
            servers: Vec::new(),
            net,
            platform: lab.platform(),
            site,
            data_disk_size: None,
            marker_files: Vec::new(),
            lab,
            has_slow_hardware: false,
            name,
            image,
            mail_sink: smtp::listen(net)?,
            started_at: Instant::now(),
        };
        rack.change_lab_address("add", UPSTREAM_ROUTER)?;
        Ok(rack)
    }

    /// Where the servers have their disks and logs, each below its number.
    pub(crate) fn directory(&self) -> PathBuf {
        self.lab.directory.join(self.name)
    }

    /// The commands that differ between the platforms.
    pub(crate) fn shell(&self) -> &'static PlatformShell {
        PlatformShell::of(self.platform)
    }

    /// Runs `ip address add` or `ip address delete` for an address of the lab itself.
    pub(crate) fn change_lab_address(&self, verb: &str, address: &str) -> Result<()> {
        self.net.run(&Command::new("ip").args([
            "address",
            verb,
            &format!("{address}/24"),
            "dev",
            "lan",
        ]))?;
        Ok(())
    }

    /// Lets the site's SSH key log in to the first server's cluster, which on a real server the
    /// installer does. Returns the site with that key.
    pub(crate) fn authorize_site_key(&self) -> Result<LabSite> {
        let site = LabSite::in_directory(&self.image);
        let key = std::fs::read_to_string(site.key.with_extension("pub"))?;
        self.servers[0].run(&format!(
            "echo '{}' >>/etc/pve/priv/authorized_keys",
            key.trim()
        ))?;
        Ok(site)
    }

    /// Adds a server that was installed and never started.
    pub(crate) fn add_server(&mut self) -> Result<&RackServer<'n>> {
        self.add_new_server(&self.image.clone(), self.platform)
    }

    /// Adds a server that was installed for this site, but from the image of `other_lab`.
    pub(crate) fn add_server_of(&mut self, other_lab: &Lab) -> Result<&RackServer<'n>> {
        self.add_new_server(&image::ensure(other_lab)?, other_lab.platform())
    }

    fn add_new_server(&mut self, disks: &Path, platform: Platform) -> Result<&RackServer<'n>> {
        let site = self.site.to_string();
        let server = self.add_server_with_disks(disks, platform)?;
        server.write_file("/etc/cias/site.toml", 0o600, site)?;
        Ok(server)
    }

    /// Adds a server with copies of the disks in this directory.
    pub(crate) fn add_server_with_disks(
        &mut self,
        disks: &Path,
        platform: Platform,
    ) -> Result<&RackServer<'n>> {
        let number = self.servers.len();
        let directory = self.directory().join(number.to_string());
        let data_disk = directory.join("data");
        let mut server = RackServer::new(self.net, number, platform, directory, disks)?;
        server.has_slow_hardware = self.has_slow_hardware;
        if let Some(bytes) = self.data_disk_size {
            let disk = std::fs::File::options().write(true).open(data_disk)?;
            disk.set_len(bytes)?;
        }
        for path in &self.marker_files {
            server.write_file(path, 0o644, "")?;
        }
        self.servers.push(server);
        Ok(&self.servers[number])
    }

    /// Cuts the power of these servers at one instant. Whatever they have not synced is lost.
    pub(crate) fn cut_power(&self, indices: &[usize]) -> Result<()> {
        let servers: Vec<_> = indices.iter().map(|index| &self.servers[*index]).collect();
        RackServer::power_off_together(&servers)
    }

    /// The same for all servers.
    pub(crate) fn cut_site_power(&self) -> Result<()> {
        RackServer::power_off_together(&Vec::from_iter(&self.servers))
    }

    /// Ends all servers at one instant, and keeps all that they have written. In a shutdown, the
    /// Master would hand its role over.
    pub(crate) fn stop_without_loss(&self) -> Result<()> {
        RackServer::halt_together(&Vec::from_iter(&self.servers));
        self.sync_disks()?;
        self.cut_site_power()
    }

    /// Stands for half a minute between a scenario's preparations and its power cut, in which the
    /// kernels write everything to the disks.
    pub(crate) fn sync_disks(&self) -> Result<()> {
        self.servers.iter().try_for_each(RackServer::sync_disks)
    }

    /// Cuts a server's power, and starts it with these `disks` as an installation leaves them.
    pub(crate) fn reinstall(&self, index: usize, disks: &[&str]) -> Result<()> {
        let server = &self.servers[index];
        server.power_off()?;
        server.replace_disks(&self.image, disks)?;
        for path in &self.marker_files {
            server.write_file(path, 0o644, "")?;
        }
        server.write_file("/etc/cias/site.toml", 0o600, self.site.to_string())?;
        server.power_on()
    }

    /// Powers new servers on until there are so many, and waits until all are done. Each gets its
    /// name before the next one starts.
    pub(crate) fn grow_to(&mut self, count: usize) -> Result<()> {
        for index in self.servers.len()..count {
            self.add_server()?.power_on()?;
            // A join that finds no sshd on the founder pauses for half a minute.
            self.wait_on(
                index,
                if index == 0 {
                    "[ -e /run/sshd.pid ]"
                } else {
                    "hostname | grep ^pve-"
                },
            )?;
        }
        self.wait_until_done()
    }

    /// Waits until the servers that are on have run all their steps.
    pub(crate) fn wait_until_done(&self) -> Result<()> {
        let moosefs_switch = self
            .site
            .get("moosefs")
            .and_then(|section| section.get("enable"));
        if moosefs_switch.and_then(toml_edit::Item::as_bool) != Some(false) {
            self.wait_on_each("grep ' /mnt/mfs ' /proc/mounts || { cias status; false; }")?;
        }
        self.wait_on_each(
            "cias status --json | grep '\"state\": \"done\"' || { cias status; false; }",
        )
    }

    /// Waits until a line succeeds on each server that is on.
    pub(crate) fn wait_on_each(&self, line: &str) -> Result<()> {
        for (index, server) in self.servers.iter().enumerate() {
            if server.is_on()? {
                self.wait_on(index, line)?;
            }
        }
        Ok(())
    }

    /// Runs a line that edits the site file on all servers, and waits until their election daemons
    /// have started again. Meanwhile no Master would take their guests.
    pub(crate) fn edit_site(&self, line: &str) -> Result<()> {
        let mut daemons = Vec::new();
        for server in &self.servers {
            daemons.push(server.run(&format!("echo {ELECTOR_PID}"))?);
            server.run(line)?;
            server.sync_disks()?;
        }
        for (index, old) in daemons.iter().enumerate() {
            self.wait_on(index, &format!("[ {ELECTOR_PID} != {old} ]"))?;
        }

        let count = self.servers.len();
        match self.platform {
            Platform::Pve3 => self.wait_on_each(&format!(
                r#"[ $(grep -o '"is_guarded":true' /run/cias/guard.json | wc -l) = {count} ]"#
            )),
            // No election daemon arms a watchdog there.
            Platform::Pve9 => self.wait_until_joined(count),
        }
    }

    /// Waits until the servers that are on are a cluster of so many, in which all vote that may,
    /// and know each other's keys.
    pub(crate) fn wait_until_joined(&self, count: usize) -> Result<()> {
        self.wait_until_done()?;
        let votes = if self.has_votes() {
            let voters = count.min(MAX_VOTERS);
            format!("is the Master.*; {voters} of {voters} voter")
        } else {
            "the founder is the Master".to_owned()
        };
        self.wait_on_each(&format!("said=$(cias status); echo \"$said\"; grep -q '{votes}' <<<\"$said\" && [ $(grep -c cias-member /root/.ssh/authorized_keys2) = {count} ]"))?;
        let configured = self.shell().configured_nodes();
        let are_online = crate::node_shell::online_count_is(count);
        self.wait_on_each(&format!("{are_online} && [ {configured} = {count} ]"))?;
        // The agent restarts a pmxcfs that has crashed, which would hide that we made it crash.
        self.wait_on_each("! grep -s 'double free' /var/log/pve-standins.log")
    }

    /// A founder that has always been alone does not vote.
    pub(crate) fn has_votes(&self) -> bool {
        self.servers.len() > 1
    }

    /// Waits like [`Self::wait_until_joined`], and then until the doctor finds nothing.
    pub(crate) fn wait_until_healthy(&self, count: usize) -> Result<()> {
        self.wait_until_joined(count)?;
        let running = self
            .servers
            .iter()
            .position(|server| server.is_on().is_ok_and(|is_on| is_on));
        let running = running.context("all servers are off")?;
        self.retry(|| {
            let report = self.servers[running].run("cias doctor --patient 2>/dev/null; true")?;
            let is_healthy = !report.is_empty()
                && report.lines().all(|line| {
                    self.is_harmless_doctor_line(line) || is_limit_of_failover(line, count)
                });
            ensure!(is_healthy, "the doctor says:\n{report}");
            Ok(())
        })?;
        self.note(&format!("a sound cluster of {count}"));
        Ok(())
    }

    /// Whether the doctor of a healthy cluster may print this line.
    fn is_harmless_doctor_line(&self, line: &str) -> bool {
        // MooseFS takes up to five minutes to make the copies of a node that is gone.
        let is_copying = line.contains("too few copies: MooseFS");
        let is_set_aside =
            line.contains("cias revert") && self.count_mails(&["has set the disks of guest"]) > 0;
        let is_own_moosefs = line.starts_with("note: your own MooseFS")
            && self.lab.base.variant == ImageVariant::OwnStorage;
        let is_verdict = line.starts_with("nothing is wrong") || line.starts_with("pending: ");
        // A fault is pending during its first seconds, and after a boot.
        let has_new_fault = ["is not mounted", "does not succeed", "cannot write"]
            .iter()
            .any(|text| line.contains(text));

        (is_verdict && !has_new_fault) || is_copying || is_set_aside || is_own_moosefs
    }

    /// Waits until `attempt` succeeds. After the timeout its last error is returned.
    pub(crate) fn retry<T>(&self, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
        let found = wait::until_with_pause(WAIT_TIMEOUT, MIN_RETRY_PAUSE, || {
            // This also boots the servers that have asked for a reboot.
            for server in &self.servers {
                server.is_on()?;
            }
            Ok(attempt().ok())
        })?;
        found.map_or_else(attempt, Ok).inspect_err(|_| {
            // The cause is often on another server, and a hosted run keeps nothing but its output.
            for server in &self.servers {
                server.print_ends_of_logs();
            }
            host_report::print(&self.directory());
        })
    }

    /// Waits until a line succeeds on a server.
    pub(crate) fn wait_on(&self, index: usize, line: &str) -> Result<()> {
        self.retry(|| self.servers[index].run(line))?;
        Ok(())
    }

    pub(crate) fn boot_counts(&self) -> Vec<u32> {
        self.servers.iter().map(RackServer::boot_count).collect()
    }

    pub(crate) fn vip(&self) -> &str {
        let network = self.site.get("network");
        network
            .and_then(|network| network.get("vip")?.as_str())
            .unwrap_or(VIP)
    }

    /// The running servers that have the VIP.
    pub(crate) fn holders_of_vip(&self) -> Vec<usize> {
        let has_vip = format!("ip address | grep -F ' {}/'", self.vip());
        (0..self.servers.len())
            .filter(|index| self.servers[*index].run(&has_vip).is_ok())
            .collect()
    }

    /// Waits until exactly one running server has the VIP, and returns its index.
    pub(crate) fn wait_for_holder_of_vip(&self) -> Result<usize> {
        self.retry(|| match self.holders_of_vip()[..] {
            [index] => Ok(index),
            ref found => bail!("found the VIP on the servers {found:?}, wanted it on one"),
        })
    }

    /// Waits until a server has switched itself off.
    pub(crate) fn wait_until_off(&self, index: usize) -> Result<()> {
        self.retry(|| {
            ensure!(!self.servers[index].is_on()?, "server {index} is still on");
            Ok(())
        })
    }

    /// All mails so far.
    pub(crate) fn mail_texts(&self) -> Vec<String> {
        self.mail_sink
            .received()
            .iter()
            .map(|mail| mail.text.clone())
            .collect()
    }

    /// How many mails have each of `parts`.
    pub(crate) fn count_mails(&self, parts: &[&str]) -> usize {
        self.mail_sink
            .received()
            .iter()
            .filter(|mail| parts.iter().all(|part| mail.text.contains(part)))
            .count()
    }

    /// Waits for a mail that has each of `parts`.
    pub(crate) fn wait_for_mail(&self, parts: &[&str]) -> Result<()> {
        self.retry(|| {
            ensure!(
                self.count_mails(parts) > 0,
                "found no mail with {parts:?} in {:#?}",
                self.mail_sink.received()
            );
            Ok(())
        })
    }

    /// Runs a line as an administrator does, and prints its output and duration. The output must
    /// have each of `parts`.
    pub(crate) fn run_and_show(&self, index: usize, line: &str, parts: &[&str]) -> Result<()> {
        let begin = Instant::now();
        let output = self.servers[index].run_expecting(line, 0, parts)?;
        self.note(&format!(
            "`{line}` took {:.1} s\n    {}",
            begin.elapsed().as_secs_f32(),
            output.replace('\n', "\n    ")
        ));
        Ok(())
    }

    /// Prints how far the scenario is.
    pub(crate) fn note(&self, what: &str) {
        eprintln!(
            "lab: {}: at {} s: {what}",
            self.name,
            self.started_at.elapsed().as_secs()
        );
    }
}

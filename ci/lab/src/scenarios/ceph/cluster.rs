//! A rack with Ceph, and what its scenarios ask of it.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde_json::Value;

use crate::backends::qemu::guest::QemuGuest;
use crate::ceph::CephSite;
use crate::rack::{GuestTraces, Rack};
use crate::wait;

const WAIT_TIMEOUT: Duration = Duration::from_mins(6);

/// Each call of `ceph` takes a third of a second of processor time.
pub(super) const POLL_PAUSE: Duration = Duration::from_secs(4);

pub(super) struct CephCluster<'n> {
    pub(super) rack: Rack<'n>,
    pub(super) kind: CephSite,
    /// The directory with the site, and the disks of a new server.
    pub(super) disks: PathBuf,
    pub(super) traces: GuestTraces,
    pub(super) dead_node: Option<String>,
    /// A further server, which is not in the rack.
    pub(super) emulated: Option<QemuGuest<'n>>,
}

/// A row of `ceph osd dump`.
#[derive(Debug, Deserialize)]
pub(super) struct Osd {
    #[serde(rename = "osd")]
    pub(super) id: u32,
    uuid: String,
    state: Vec<String>,
}

impl Osd {
    pub(super) fn has_state(&self, state: &str) -> bool {
        self.state.iter().any(|word| word == state)
    }
}

impl CephCluster<'_> {
    /// The servers that are on. Also boots those that have asked for it, and keeps their traces.
    pub(super) fn running(&self) -> Result<Vec<usize>> {
        self.traces.open_current(&self.rack);
        let mut indices = Vec::new();
        for (index, server) in self.rack.servers.iter().enumerate() {
            if server.is_on()? {
                indices.push(index);
            }
        }
        Ok(indices)
    }

    /// Like [`Rack::retry`], at a slower pace. Prints each new reason to wait.
    pub(super) fn retry<T>(&self, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
        let mut last_reason = String::new();
        let found = wait::until_with_pause(WAIT_TIMEOUT, POLL_PAUSE, || {
            self.running()?;
            let reason = match attempt() {
                Ok(value) => return Ok(Some(value)),
                Err(error) => format!("{error:#}").replace('\n', " "),
            };
            if reason != last_reason {
                self.rack.note(&format!("waiting: {reason:.400}"));
                last_reason = reason;
            }
            Ok(None)
        })?;
        found.context(last_reason)
    }

    /// Waits until a line succeeds on the first server that is on.
    pub(super) fn wait_for(&self, line: &str) -> Result<String> {
        self.retry(|| self.run(line))
    }

    /// Runs a line on the first server that is on.
    pub(super) fn run(&self, line: &str) -> Result<String> {
        let index = *self.running()?.first().context("all servers are off")?;
        self.run_on(index, line)
    }

    /// If the server shuts down meanwhile, the command hangs until [`Self::running`] resumes it.
    pub(super) fn run_on(&self, index: usize, line: &str) -> Result<String> {
        let output = tempfile::NamedTempFile::new()?;
        let mut command = self.rack.servers[index]
            .spawn(line, output.reopen()?)?
            .with_context(|| format!("server {index} is off"))?;
        let status = wait::until(WAIT_TIMEOUT, || {
            self.running()?;
            Ok(command.try_wait()?)
        })?;

        let printed = std::fs::read_to_string(output.path())?;
        let has_succeeded = status.is_some_and(|status| status.success());
        ensure!(has_succeeded, "server {index}: `{line}`: {printed}");
        Ok(printed.trim().to_owned())
    }

    pub(super) fn ask_ceph(&self, command: &str) -> Result<Value> {
        let line = format!(
            "timeout 30 ceph --conf /etc/pve/ceph.conf {command} --format json 2>/dev/null"
        );
        Ok(serde_json::from_str(&self.run(&line)?)?)
    }

    pub(super) fn osds(&self) -> Result<Vec<Osd>> {
        Ok(serde_json::from_value(
            self.ask_ceph("osd dump")?["osds"].take(),
        )?)
    }

    /// An OSD that is made again may get its old id, but never its old UUID.
    pub(super) fn osd_uuids(&self) -> Result<Vec<String>> {
        let osds = self.retry(|| self.osds())?;
        Ok(osds.into_iter().map(|osd| osd.uuid).collect())
    }

    /// Ceph must have three monitors, three managers, one OSD on each server, and all its copies.
    pub(super) fn check_ceph(&self) -> Result<()> {
        self.run("grep -qx 'rbd: guests' /etc/pve/storage.cfg || { cat /run/cias/ceph-setup.json; false; }")?;
        let status = self.ask_ceph("status")?;
        let checks = status["health"]["checks"]
            .as_object()
            .context("no checks")?;
        ensure!(
            status["health"]["status"] == "HEALTH_OK",
            "Ceph reports {:?}",
            checks.keys().collect::<Vec<_>>()
        );

        let servers = self.running()?.len() + usize::from(self.emulated.is_some());
        for (map, key, wanted) in [
            ("monmap", "num_mons", 3),
            ("mgrmap", "num_standbys", 2),
            ("osdmap", "num_osds", servers),
            ("osdmap", "num_up_osds", servers),
            ("osdmap", "num_in_osds", servers),
        ] {
            let found = &status[map][key];
            ensure!(*found == wanted, "found {key} {found}, wanted {wanted}");
        }

        if self.kind.has_cephfs() {
            self.run("grep -qx 'cephfs: cephfs' /etc/pve/storage.cfg || { cat /run/cias/ceph-setup.json; false; }")?;
            let servers = &status["fsmap"];
            ensure!(
                servers["by_rank"][0]["status"] == "up:active" && servers["up:standby"] == 2,
                "found the metadata servers {servers}, wanted one active and two standing by"
            );
        }

        let groups = &status["pgmap"];
        let most = &groups["pgs_by_state"][0];
        ensure!(
            most["state_name"] == "active+clean"
                && most["count"] == groups["num_pgs"]
                && most["count"].as_u64() > Some(1),
            "not all placement groups are clean"
        );
        Ok(())
    }

    /// The verdict and the findings of a server's status page.
    pub(super) fn page_health(&self, index: usize) -> Result<Value> {
        let line = self.rack.shell().print_status_page("/status.json");
        let mut page: Value = serde_json::from_str(&self.rack.servers[index].run(&line)?)?;
        page["health"]["findings"] = page["findings"].take();
        Ok(page["health"].take())
    }

    pub(super) fn wait_until_green(&self) -> Result<()> {
        self.retry(|| {
            for index in self.running()? {
                let health = self.page_health(index)?;
                ensure!(
                    health["level"] == "ok",
                    "the page of server {index} has {health}"
                );
            }
            Ok(())
        })
    }

    pub(super) fn wait_until_healthy(&self) -> Result<()> {
        self.retry(|| self.check_ceph())?;
        self.wait_until_green()?;
        self.rack.wait_until_healthy(self.running()?.len())
    }

    /// Waits until `cias status` on the Master, which asks Ceph, prints this text.
    pub(super) fn wait_for_report(&self, text: &str) -> Result<()> {
        let line = format!("cias status | grep -F '{text}'");
        let rack = &self.rack;
        rack.note(&self.retry(|| rack.servers[rack.wait_for_holder_of_vip()?].run(&line))?);
        Ok(())
    }
}

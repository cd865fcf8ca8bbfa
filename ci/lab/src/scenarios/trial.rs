//! An ordinary user's `cias-builder try` takes one server from the ISO to a green node.

use std::fs;
use std::os::unix::fs::chown;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_builder::io::host_tools::QEMU;
use cias_platform::Platform;
use serde_json::Value;
use toml_edit::{Array, DocumentMut, value};

use crate::backends::qemu::slow_motion::{self, SlowMotion};
use crate::base::{self, ImageVariant};
use crate::context::{Lab, Scenario};
use crate::site::{self, FOUNDER_SERIAL};
use crate::{cache, wait};

pub(super) const ON_PVE3: Scenario = Scenario {
    name: "try",
    description: "an ordinary user's `cias-builder try` takes a server with named disks to a green node, although its NAS and its mail are out of reach",
    image: ImageVariant::Services,
    run: |lab| run(lab, ON_PVE3.name, name_disks),
};

pub(super) const ON_PVE9: Scenario = Scenario {
    name: "pve9-try",
    description: "Proxmox VE 9: the same with named NICs, a tagged LAN whose router must answer, and a second network",
    image: ImageVariant::Pve9,
    run: |lab| run(lab, ON_PVE9.name, name_nics),
};

/// The user and the group `nobody`.
const NOBODY: u32 = 65534;

const TRIAL_TIMEOUT: Duration = Duration::from_mins(30);

fn name_disks(site: &mut DocumentMut) -> &'static str {
    site["install"]["disk"]["model"] = value("Samsung SSD 8?0*");
    site["install"]["disk"]["wwn"] = value("0x5000c500a1b2c3d4");
    site["install"]["disk"]["max_gib"] = value(16);
    site["disks"]["match"] = value(Array::from_iter(["WDC *"]));
    "[[nas]]\nposition = \"1-1\"\n"
}

fn name_nics(site: &mut DocumentMut) -> &'static str {
    site["network"]["vlan"] = value(20);
    site["network"]["ports"]["only"] = value(Array::from_iter(["eno1"]));
    site["role"]["wait_for_lan"] = value(true);
    "[[networks]]\nname = \"second\"\nports = [\"enp65s0f1\"]\nsubnet = \"172.16.0.0/16\"\n\
     carries = [\"migration\"]\n"
}

/// The options of `try` for one server from the stand-in ISO, which needs little memory.
pub(crate) fn one_small_server(lab: &Lab) -> [&'static str; 2] {
    match lab.platform() {
        Platform::Pve3 => ["--servers=1", "--memory=1024"],
        Platform::Pve9 => ["--servers=1", "--memory=2048"],
    }
}

/// `change` edits the site, and returns further tables for it.
fn run(lab: &Lab, name: &str, change: fn(&mut DocumentMut) -> &'static str) -> Result<()> {
    let directory = lab.directory.join(name);
    cache::remove(&directory)?;
    let mut tables = "";
    let site = site::make(&lab.programs, &directory, |site| tables = change(site))?;
    let entry = format!("[[nodes.machine]]\nserial = \"{FOUNDER_SERIAL}\"\nname = \"alpha\"\n");
    fs::write(
        &site.file,
        fs::read_to_string(&site.file)? + tables + &entry,
    )?;

    // The lab's own directory may be below root's home, which no other user can enter.
    let home = tempfile::tempdir_in("/var/tmp").context("making the user's home")?;
    let iso = home.path().join("cluster.iso");
    site::remaster(&lab.programs, &lab.base, &site, &iso)?;
    fs::copy(&lab.programs.builder, home.path().join("cias-builder"))?;
    for path in [home.path(), &iso] {
        chown(path, Some(NOBODY), Some(NOBODY))?;
    }

    let result = try_as_user(lab, home.path())?;
    if result["passed"] != true {
        for file in fs::read_dir(home.path().join("report"))
            .into_iter()
            .flatten()
            .flatten()
        {
            fs::copy(file.path(), directory.join(file.file_name()))?;
        }
        let message = format!(
            "{}; see {}",
            result["error"]["message"],
            directory.display()
        );
        ensure!(result["error"]["class"] == "try-later", message);
        return Err(wait::DeadlineMissed(message).into());
    }

    ensure!(
        result["reached"] == "green" && result["master"] == "alpha",
        "the server is not the site's green Master: {result:#}"
    );
    ensure!(
        result["status"]["storage"]["size_bytes"].as_u64() > Some(16 << 30),
        "MooseFS lacks the data disk: {result:#}"
    );
    ensure!(
        result["isolation_findings"][0]["id"] == "mail@alpha",
        "the founder's mail is not listed as stuck: {result:#}"
    );
    ensure!(
        fs::read_dir(home.path())?.count() == 2,
        "the trial has left files behind"
    );
    Ok(())
}

/// Runs the trial in `home`, and returns its JSON.
fn try_as_user(lab: &Lab, home: &Path) -> Result<Value> {
    // Only the installed node has a data disk, and timeouts that need slow clocks.
    let slow_clocks = SlowMotion::for_this_host().command_prefix()?.join("' '");
    let wrapper = format!(
        "#!/bin/sh\nset -- {} \"$@\"\n\
         case $* in *-DATA*) printf $$ >node.pid && exec '{slow_clocks}' \"$@\" ;; esac\n\
         exec \"$@\"\n",
        QEMU.locate()?.display()
    );
    base::write_file(home, "qemu-system-x86_64", 0o755, wrapper)?;

    let output = Command::new("setpriv")
        .args([format!("--reuid={NOBODY}"), format!("--regid={NOBODY}")])
        .args(["--clear-groups", "--pdeathsig=TERM", "./cias-builder"])
        .args(["try", "cluster.iso", "--json", "--report=report"])
        .args(one_small_server(lab))
        .arg(format!(
            "--timeout={}s",
            wait::scaled(TRIAL_TIMEOUT).as_secs()
        ))
        .env("PATH", format!("{}:/usr/bin", home.display()))
        .env("TMPDIR", home)
        .current_dir(home)
        .stderr(Stdio::inherit())
        .output()
        .context("starting cias-builder")?;

    if let Ok(pid) = fs::read_to_string(home.join("node.pid")) {
        slow_motion::clean_up(pid.parse()?);
    }
    cache::remove(&home.join("node.pid"))?;
    cache::remove(&home.join("qemu-system-x86_64"))?;
    serde_json::from_slice(&output.stdout).context("reading the trial's result")
}

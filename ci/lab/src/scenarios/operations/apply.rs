//! One `cias-builder apply` changes the name server, the MTU and an SSH key under guests that write.
//! Meanwhile its connection is cut, and the switch at first drops jumbo frames.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_host::files;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use toml_edit::{Array, DocumentMut, value};

use super::{assert_runs_on, state_files};
use crate::rack::{GuestDisks, GuestTraces, Rack};
use crate::wait;

/// Each guest with its server.
const GUESTS: [(u32, usize); 3] = [(101, 0), (102, 1), (103, 2)];

/// MooseFS may take minutes after each reboot to make its copies.
const APPLY_TIMEOUT: Duration = Duration::from_mins(25);

const NAME_SERVER: &str = "10.0.0.53";

/// As the web interface would add it.
const ADD_OWN_BRIDGE: &str = r"printf '\nauto vmbr7\niface vmbr7 inet manual\n\tbridge-ports none\n' >>/etc/network/interfaces";

pub(super) fn run(rack: &mut Rack) -> Result<()> {
    rack.slow_ha_manager_down()?;
    for (id, index) in GUESTS {
        rack.create_guest(index, id, GuestDisks::Shared)?;
    }
    for (id, _) in GUESTS {
        rack.wait_until_guest_protected(id)?;
    }
    rack.servers[1].run(ADD_OWN_BRIDGE)?;
    set_mtus_at_boot(rack)?;
    rack.wait_until_healthy(3)?;

    let mut workstation = Workstation::new(rack)?;
    let old_key = public_key(&workstation.key)?;
    let new_key = rack.directory().join("new-key");
    let mut keygen = Command::new("ssh-keygen");
    keygen.args(["-q", "-t", "ed25519", "-N", "", "-f"]);
    ensure!(keygen.arg(&new_key).status()?.success(), "making a key");
    let only_new_key = value(Array::from_iter([public_key(&new_key)?]));

    workstation.site["network"]["dns"] = value(Array::from_iter([NAME_SERVER]));
    workstation.site["network"]["mtu"] = value(9000);
    workstation.site["site"]["ssh_keys"] = only_new_key.clone();
    check_refusals(&mut workstation)?;

    let both_keys = [old_key.clone(), public_key(&new_key)?];
    workstation.site["site"]["ssh_keys"] = value(Array::from_iter(both_keys));
    let plan = workstation.expect("--dry-run", 7, "guest 101 goes to")?;
    ensure!(plan["reboots"] == true, "found the plan {plan:#}");
    rack.wait_on_each(&format!(
        "! grep {NAME_SERVER} /etc/cias/site.toml /etc/resolv.conf"
    ))?;

    apply_through_faults(&workstation)?;
    rack.servers[1].run("ip link show vmbr7")?;
    state_files::check(rack)?;
    let repeated = workstation.expect("--yes", 0, "has the site file")?;
    ensure!(repeated["changed"] == false, "found {repeated:#}");

    workstation.key = new_key;
    workstation.site["site"]["ssh_keys"] = only_new_key;
    workstation.expect("--yes", 0, "no longer let")?;
    rack.wait_on_each(&format!("! grep -F '{old_key}' /root/.ssh/authorized_keys"))?;
    workstation.expect("--dry-run", 0, "has the site file")?;
    Ok(())
}

pub(super) fn set_mtus_at_boot(rack: &Rack) -> Result<()> {
    for server in &rack.servers {
        server.write_file("/root/set-mtus", 0o755, include_str!("set-mtus.sh"))?;
        server.run(
            "cd /etc/systemd/system && mkdir -p networking.service.d && \
             printf '[Service]\\nExecStartPost=-/root/set-mtus\\n' >networking.service.d/mtu.conf",
        )?;
    }
    Ok(())
}

fn public_key(private: &Path) -> Result<String> {
    let line = fs::read_to_string(private.with_extension("pub"))?;
    Ok(line.trim().to_owned())
}

fn check_refusals(workstation: &mut Workstation) -> Result<()> {
    workstation.expect("--yes", 5, "with which this command has logged in")?;
    // Nothing listens on this port of the node.
    workstation.expect("--yes -o Port=2", 6, "Connection refused")?;

    for (section, key, wrong, code, message) in [
        ("site", "timezone", "Berlin", 3, "site.timezone"),
        ("site", "timezone", "Europe/Atlantis", 3, "this node has no"),
        (
            "network",
            "gateway",
            "10.0.0.245",
            5,
            "no machine in the LAN answers",
        ),
    ] {
        let site = workstation.site.clone();
        workstation.site[section][key] = value(wrong);
        workstation.expect("--yes", code, message)?;
        workstation.site = site;
    }
    Ok(())
}

fn apply_through_faults(workstation: &Workstation) -> Result<()> {
    let rack = workstation.rack;
    let traces = GuestTraces::default();
    let wanted_boots: Vec<u32> = rack.boot_counts().iter().map(|it| it + 1).collect();
    let mut builder = workstation.start("--yes")?;
    let mut is_cut = false;
    let mut passes_jumbo_frames = false;

    let status = wait::until_with_pause(APPLY_TIMEOUT, Duration::from_secs(1), || {
        for server in &rack.servers {
            server.is_on()?;
        }
        traces.open_current(rack);

        if !is_cut && workstation.messages()?.contains("gets the file") {
            kill_ssh_of(&builder)?;
            is_cut = true;
        }
        if !passes_jumbo_frames && has_noticed_lost_frames(rack) {
            // Only the second node can notice it, and the third must keep its MTU.
            let found = rack.boot_counts();
            ensure!(found[0] < wanted_boots[0], "found {found:?} boots");
            rack.run_and_show(0, "cias doctor --patient; true", &["new network.mtu yet"])?;
            passes_jumbo_frames = true;
        }
        for server in rack.servers.iter().filter(|_| passes_jumbo_frames) {
            // Each boot makes a new port, and meanwhile there is none.
            let _ = rack.net.ip(&format!("link set {} mtu 9000", server.port()));
        }
        Ok(builder.try_wait()?)
    })?;
    let code = status.context("the command does not end")?.code();
    let report = workstation.check_end(code, 0, "the connection is lost")?;
    ensure!(report["changed"] == true, "found {report:#}");
    ensure!(passes_jumbo_frames, "nobody has noticed the lost frames");

    let boots = rack.boot_counts();
    ensure!(
        boots == wanted_boots,
        "found {boots:?} boots, wanted {wanted_boots:?}"
    );
    rack.wait_on_each(&format!(
        "[ \"$(grep ^nameserver /etc/resolv.conf)\" = 'nameserver {NAME_SERVER}' ] \
         && grep -x 9000 /sys/class/net/vmbr0/mtu && ping -n -c 1 -w 5 -M do -s 8972 10.254.0.1"
    ))?;
    rack.wait_until_healthy(3)?;
    for (id, index) in GUESTS {
        assert_runs_on(rack, id, index)?;
        rack.wait_for_guest_writes(index, id)?;
        let pause = traces.check_continuity(rack, id)?;
        rack.note(&format!("guest {id} has waited for at most {pause:.1?}"));
        ensure!(
            pause < wait::scaled(Duration::from_mins(1)),
            "guest {id} has not written for {pause:.0?}"
        );
    }
    Ok(())
}

fn has_noticed_lost_frames(rack: &Rack) -> bool {
    let log = rack.servers[0].path("/var/log/cias/operations.log");
    log.and_then(|file| fs::read_to_string(file).ok())
        .is_some_and(|text| text.contains("enable jumbo frames"))
}

fn kill_ssh_of(builder: &Child) -> Result<()> {
    let id = builder.id();
    let child = fs::read_to_string(format!("/proc/{id}/task/{id}/children"))?;
    Ok(kill(Pid::from_raw(child.trim().parse()?), Signal::SIGKILL)?)
}

/// The lab as the administrator's workstation, in the rack's LAN.
struct Workstation<'a, 'n> {
    rack: &'a Rack<'n>,
    site: DocumentMut,
    key: PathBuf,
}

impl<'a, 'n> Workstation<'a, 'n> {
    fn new(rack: &'a Rack<'n>) -> Result<Self> {
        Ok(Self {
            rack,
            site: rack.site.clone(),
            key: rack.authorize_site_key()?.key,
        })
    }

    fn start(&self, options: &str) -> Result<Child> {
        let directory = self.rack.directory();
        files::write(&directory.join("new.toml"), self.site.to_string(), 0o600)?;
        let identity = format!("IdentityFile={}", std::path::absolute(&self.key)?.display());
        let ssh_options = [
            identity.as_str(),
            "IdentitiesOnly=yes",
            "IdentityAgent=none",
            "BatchMode=yes",
            "StrictHostKeyChecking=accept-new",
            "UserKnownHostsFile=known_hosts",
        ];

        let [program, prefix @ ..] = self.rack.net.command_prefix();
        Ok(Command::new(program)
            .args(prefix)
            .arg(std::path::absolute(&self.rack.lab.programs.builder)?)
            .args(["apply", "new.toml", "--json"])
            .args(options.split(' '))
            .args(ssh_options.iter().flat_map(|option| ["-o", option]))
            .current_dir(&directory)
            .stdout(File::create(directory.join("apply.json"))?)
            .stderr(File::create(directory.join("apply.log"))?)
            .spawn()?)
    }

    fn messages(&self) -> Result<String> {
        Ok(fs::read_to_string(self.rack.directory().join("apply.log"))?)
    }

    /// Runs the command, which must end with `code` and print `part`. Returns its JSON.
    fn expect(&self, options: &str, code: i32, part: &str) -> Result<Value> {
        let found = self.start(options)?.wait()?.code();
        self.check_end(found, code, part)
    }

    fn check_end(&self, found: Option<i32>, code: i32, part: &str) -> Result<Value> {
        let json = fs::read_to_string(self.rack.directory().join("apply.json"))?;
        let printed = self.messages()? + &json;
        self.rack.note(&printed);
        ensure!(
            found == Some(code) && printed.contains(part),
            "`cias-builder apply`: found exit code {found:?}, wanted {code} and {part:?}"
        );
        Ok(serde_json::from_str(&json)?)
    }
}

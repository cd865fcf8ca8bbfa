//! `lab exercise` on the stand-ins. Their guests run no system, so the VMs' program runs on their
//! node, directly on their disks, which are all raw. The container writes nothing.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::rack::Rack;
use crate::wait;

const EXERCISE_TIMEOUT: Duration = Duration::from_mins(25);

const KERNEL_ROOT: &str = "/root/kernel";

/// The steps that the stand-ins cannot do.
const SKIPPED_STEPS: [&str; 6] = [
    "write and check blocks in container",
    "list volumes",
    "snapshot raw-vm",
    "snapshot qcow2-vm",
    "snapshot container",
    "check the qcow2 image",
];

pub(super) fn run(rack: &mut Rack) -> Result<()> {
    let has_standins = rack.lab.real_programs.is_none();
    let guest_program = rack
        .lab
        .base_options
        .standins
        .with_file_name("exercise-guest");
    rack.slow_ha_manager_down()?;
    for server in &rack.servers {
        server.write_file(
            "/root/repository",
            0o755,
            include_str!("update-repository.sh"),
        )?;
        server.run("/root/repository 11.0")?;
    }
    unpack_kernel(rack)?;
    if has_standins {
        install_standins(rack, &guest_program)?;
    }
    rack.wait_until_healthy(3)?;
    let exercise = ExerciseCommand::new(rack, &guest_program)?;

    rack.servers[2].run("qm create 101 --name web")?;
    let (code, refusal) = exercise.run(rack)?;
    ensure!(code == 5, "found exit code {code}, wanted 5: {refusal:#}");
    rack.servers[2].run("[ ! -e /mnt/mfs/a/cias-exercise ] && qm destroy 101")?;

    let boots: u32 = rack.boot_counts().iter().sum();
    let (code, report) = exercise.run(rack)?;
    rack.note(&report.to_string());
    ensure!(code == 0, "the exercise has ended with exit code {code}");
    if has_standins {
        let steps = report["steps"].as_array().context("finding the steps")?;
        let others = steps.iter().filter(|step| step["outcome"] != "passed");
        let skipped: Vec<&str> = others.filter_map(|step| step["name"].as_str()).collect();
        ensure!(
            skipped == SKIPPED_STEPS,
            "found the skipped steps {skipped:?}"
        );
    }

    let reboots = rack.boot_counts().iter().sum::<u32>() - boots;
    ensure!(
        reboots == 2,
        "found {reboots} reboots, wanted the update's and the reset"
    );
    rack.servers[0].assert_output("find /etc/pve/nodes /mnt/mfs/a /mnt/mfs/backup -name '*-910[123]-*' -o -name '910[123]*' -o -name cias-exercise", "")?;
    rack.wait_until_healthy(3)
}

/// A server in a container has no kernel, no `cpio`, and a `modprobe` that does nothing.
fn unpack_kernel(rack: &Rack) -> Result<()> {
    let server = &rack.servers[0];
    let directory = server.path(KERNEL_ROOT).context("the server is off")?;
    // xorriso resolves paths by itself, and so cannot write through `/proc` into a server.
    let scratch = tempfile::tempdir()?;
    let script = "osirrox -indev \"$1\" -cpx '/proxmox/packages/proxmox-kernel-*' \"$2\" -- && \
                  mkdir \"$3\" && ln -s usr/lib \"$3/lib\" && \
                  dpkg-deb --fsys-tarfile \"$2\"/*.deb | tar -C \"$3\" -x";
    let unpack = Command::new("sh")
        .args(["-c", script, "sh"])
        .args([&rack.lab.base.iso, scratch.path(), &directory])
        .output()?;
    ensure!(unpack.status.success(), "unpacking the kernel: {unpack:?}");

    let modprobe = "#!/bin/bash\n[[ $* != *--show-depends* ]] || exec -a modprobe kmod \"$@\"\n";
    server.write_file("/usr/local/bin/modprobe", 0o755, modprobe)?;
    server.write_file("/usr/local/bin/cpio", 0o755, fs::read("/usr/bin/cpio")?)
}

fn install_standins(rack: &Rack, guest_program: &Path) -> Result<()> {
    let programs = [
        ("exercise-guest", fs::read(guest_program)?),
        (
            "socat",
            include_bytes!("../../../standins/exercise/socat").into(),
        ),
        (
            "zstdcat",
            include_bytes!("../../../standins/exercise/zstdcat").into(),
        ),
    ];
    for server in &rack.servers {
        for (name, content) in &programs {
            server.write_file(&format!("/usr/local/bin/{name}"), 0o755, content)?;
        }
        server.run("ln -s /usr/bin/pve-standins /usr/local/bin/kvm")?;
    }
    rack.sync_disks()
}

/// The arguments with which the lab exercises this rack.
struct ExerciseCommand(Vec<String>);

impl ExerciseCommand {
    fn new(rack: &Rack, guest_program: &Path) -> Result<Self> {
        let key = rack.authorize_site_key()?.key;
        let slower = wait::scaled(Duration::from_secs(1)).as_secs_f64();
        let mut arguments = vec![
            std::env::current_exe()?.display().to_string(),
            "exercise".to_owned(),
            "--json".to_owned(),
            format!("--identity={}", key.display()),
            format!("--guest-program={}", guest_program.display()),
            format!("--kernel-root={KERNEL_ROOT}"),
            format!("--slower={slower}"),
        ];
        // The real `pct` starts no container without LXC.
        if rack.lab.real_programs.is_some() && rack.servers[0].run("command -v lxc-start").is_err()
        {
            arguments.push("--no-container".to_owned());
        }
        for server in &rack.servers {
            arguments.push(server.run("hostname --ip-address")?);
        }
        Ok(Self(arguments))
    }

    /// Returns the exit code and the result. Meanwhile the servers can reboot.
    fn run(&self, rack: &Rack) -> Result<(i32, Value)> {
        let result = rack.directory().join("exercise.json");
        let [program, prefix @ ..] = rack.net.command_prefix();
        let mut child = Command::new(program)
            .args(prefix)
            .args(&self.0)
            .stdout(File::create(&result)?)
            .spawn()?;

        let status = wait::until_with_pause(EXERCISE_TIMEOUT, Duration::from_millis(500), || {
            for server in &rack.servers {
                server.is_on()?;
            }
            Ok(child.try_wait()?)
        })?;
        let code = status.and_then(|status| status.code());
        let code = code.context("the exercise does not end")?;
        Ok((code, serde_json::from_slice(&fs::read(result)?)?))
    }
}

//! Time and memory of rendering and applying `router.toml`, with 495 guests on each of 1, 10 and
//! 250 addresses.

use std::fmt::Write;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use cias_gateway::numbers::Vmid;
use cias_host::files;

use crate::loops::run_program;
use crate::measure::{self, ProcessUsage};
use crate::measurement::{Goal, Measurement, Unit};
use crate::programs::ProgramsUnderTest;

const PART: &str = "gateway";

/// Goal: the memory that may be used of the gateway VM's 2 GB.
const MEMORY_GOAL: f64 = 1.5 * 1024.0 * 1024.0 * 1024.0;

/// Sets up a gateway in new namespaces, and measures the first apply and a change. `$1` is this
/// program, `$2` the node program, and `$3` the file. Daemons and written files vanish with the
/// shell.
const APPLY_SCRIPT: &str = r#"set -e
mount -t tmpfs run /run
for directory in /etc /var/lib; do
    mkdir -p /run/upper$directory /run/work$directory
    mount -t overlay bench -o lowerdir=$directory,upperdir=/run/upper$directory,workdir=/run/work$directory $directory
done
rm -rf /etc/cias-router
mkdir /etc/cias-router
touch /etc/cias-router/appliance
ip link set lo up
ip link add name lan0 type veth peer name wan0
"$1" measure -- "$2" gateway apply "$3"
"$1" measure -- "$2" gateway vm set 101 --set services.rdp.enable=true
"#;

/// A `router.toml` with all possible guests on this many WAN addresses.
fn router_toml(addresses: u8) -> Result<String> {
    let mut text = "schema = 1\nsite.domain = 'example.com'\nwan.netmask = '255.255.255.0'\n\
                    wan.gateway = '192.0.2.254'\nexternal.pve = '192.0.2.253'\n"
        .to_owned();
    for index in 0..addresses {
        writeln!(text, "external.vm.{index} = '192.0.2.{}'", index + 1)?;
    }
    for vmid in (0..u32::from(addresses) * 1000).filter_map(Vmid::new) {
        writeln!(
            text,
            "[[vm]]\nvmid = {vmid}\ndomain = 'g{vmid}.example.com'"
        )?;
    }
    Ok(text)
}

/// Measures the first apply and a change.
fn measure_apply(programs: &ProgramsUnderTest, file: &Path) -> Result<[ProcessUsage; 2]> {
    let this_program = std::env::current_exe().context("finding this program")?;
    let [this_program, node, file] =
        [&this_program, &programs.node, file].map(Path::to_string_lossy);
    let namespaces = ["--net", "--mount", "--pid", "--kill-child", "--mount-proc"];
    let stdout = run_program(
        "unshare",
        &[
            &namespaces[..],
            &["sh", "-c", APPLY_SCRIPT, "sh", &this_program, &node, &file],
        ]
        .concat(),
    )?;

    let runs: Vec<ProcessUsage> = stdout
        .lines()
        .map(serde_json::from_str)
        .collect::<Result<_, _>>()?;
    ensure!(
        runs.iter().all(|run| run.code == 0),
        "the apply failed and was rolled back"
    );
    runs.try_into()
        .ok()
        .context("reading the figures of two commands")
}

pub fn measure_gateway(programs: &ProgramsUnderTest, work: &Path) -> Result<Vec<Measurement>> {
    let file = work.join("router.toml");
    let out = work.join("rendered");
    let mut lines = Vec::new();
    for addresses in [1, 10, 250] {
        files::write(&file, router_toml(addresses)?, 0o644)?;
        let args = [
            "gateway",
            "render",
            &file.to_string_lossy(),
            "--out",
            &out.to_string_lossy(),
        ];
        let rendered = measure::measure_command(&programs.node, &args)?;

        let guests = format!("gateway, {addresses} x 495 guests");
        let time = |what: &str, run: ProcessUsage| {
            Measurement::new(
                PART,
                format!("{guests}: {what}"),
                run.seconds,
                Unit::Seconds,
            )
            .with_note(format!("CPU time {:.2} s", run.cpu))
        };
        #[allow(
            clippy::cast_precision_loss,
            reason = "bytes of memory stay far below 2^53"
        )]
        let memory = |what: &str, peak: u64| {
            Measurement::new(
                PART,
                format!("{guests}: memory of {what}"),
                peak as f64,
                Unit::Bytes,
            )
            .with_goal(Goal::Below(MEMORY_GOAL))
        };

        lines.extend([time("render", rendered), memory("render", rendered.peak)]);
        let [first, change] = match measure_apply(programs, &file) {
            Ok(runs) => runs,
            Err(error) => {
                lines.push(Measurement::missing(
                    PART,
                    format!("{guests}: apply"),
                    Unit::Seconds,
                    format!("{error:#}"),
                ));
                continue;
            }
        };

        let mut changed = time("change", change);
        if addresses <= 10 {
            // By way of the Master a change begins up to a second later, and 5 s are promised.
            changed = changed.with_goal(Goal::Below(4.0));
        }
        lines.extend([
            time("first apply", first),
            changed,
            memory("apply", first.peak.max(change.peak)),
        ]);
    }

    files::remove(&file)?;
    files::remove_dir_all(&out)?;
    Ok(lines)
}

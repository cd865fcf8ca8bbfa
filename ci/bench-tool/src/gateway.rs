//! Time and memory of rendering and applying `router.toml`, with 495 guests on each of 1, 10 and 250 addresses.

use std::fmt::Write;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use cias_gateway::numbers::Vmid;
use cias_host::files;

use crate::line::{Goal, Line, Unit};
use crate::loops::run;
use crate::measure::{self, Run};
use crate::site::Programs;

const PART: &str = "gateway";

/// What the gateway's machine may spend, of its 2 GB.
const MEMORY: f64 = 1.5 * 1024.0 * 1024.0 * 1024.0;

/// Makes an appliance of new namespaces, and measures a first version and a change. `$1` is this program, `$2`
/// the node's, and `$3` the file. The daemons end with the shell, and what was written with its mounts.
const APPLIANCE: &str = r#"set -e
mount -t tmpfs run /run
for folder in /etc /var/lib; do
    mkdir -p /run/upper$folder /run/work$folder
    mount -t overlay bench -o lowerdir=$folder,upperdir=/run/upper$folder,workdir=/run/work$folder $folder
done
rm -rf /etc/cias-router
mkdir /etc/cias-router
touch /etc/cias-router/appliance
ip link set lo up
ip link add name lan0 type veth peer name wan0
"$1" measure -- "$2" gateway apply "$3"
"$1" measure -- "$2" gateway vm set 101 --set services.rdp.enable=true
"#;

/// A file with all guests of so many indexes.
fn text(addresses: u8) -> Result<String> {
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

/// The first version, and a change.
fn applied(programs: &Programs, file: &Path) -> Result<[Run; 2]> {
    let own = std::env::current_exe().context("finding this program")?;
    let [own, node, file] = [&own, &programs.node, file].map(Path::to_string_lossy);
    let spaces = ["--net", "--mount", "--pid", "--kill-child", "--mount-proc"];
    let said = run(
        "unshare",
        &[
            &spaces[..],
            &["sh", "-c", APPLIANCE, "sh", &own, &node, &file],
        ]
        .concat(),
    )?;
    let runs: Vec<Run> = said
        .lines()
        .map(serde_json::from_str)
        .collect::<Result<_, _>>()?;
    ensure!(
        runs.iter().all(|run| run.code == 0),
        "it failed, and was taken back"
    );
    runs.try_into()
        .ok()
        .context("reading the figures of two commands")
}

/// All lines of this part.
pub fn lines(programs: &Programs, work: &Path) -> Result<Vec<Line>> {
    let file = work.join("router.toml");
    let out = work.join("rendered");
    let mut lines = Vec::new();
    for addresses in [1, 10, 250] {
        files::write(&file, text(addresses)?, 0o644)?;
        let words = [
            "gateway",
            "render",
            &file.to_string_lossy(),
            "--out",
            &out.to_string_lossy(),
        ];
        let rendered = measure::run(&programs.node, &words)?;
        let guests = format!("gateway, {addresses} x 495 guests");
        let time = |what: &str, run: Run| {
            Line::new(
                PART,
                format!("{guests}: {what}"),
                run.seconds,
                Unit::Seconds,
            )
            .note(format!("{:.2} s of a processor", run.cpu))
        };
        #[allow(
            clippy::cast_precision_loss,
            reason = "bytes of memory stay far below 2^53"
        )]
        let memory = |what: &str, peak: u64| {
            Line::new(
                PART,
                format!("{guests}: memory of {what}"),
                peak as f64,
                Unit::Bytes,
            )
            .goal(Goal::Below(MEMORY))
        };
        lines.extend([time("render", rendered), memory("render", rendered.peak)]);
        let [first, change] = match applied(programs, &file) {
            Ok(runs) => runs,
            Err(error) => {
                lines.push(Line::missing(
                    PART,
                    format!("{guests}: apply"),
                    Unit::Seconds,
                    format!("{error:#}"),
                ));
                continue;
            }
        };
        let changed = time("change", change);
        lines.extend([
            time("first apply", first),
            if addresses <= 10 {
                changed.goal(Goal::Below(4.0))
            } else {
                changed
            },
            memory("apply", first.peak.max(change.peak)),
        ]);
    }
    files::remove(&file)?;
    files::remove_dir_all(&out).map(|()| lines)
}

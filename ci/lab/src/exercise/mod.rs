//! `lab exercise`: uses a throw-away cluster over ssh, as its administrator would. It relies on
//! nothing that only the stand-ins have.

mod guest;
mod node;
mod report;
mod steps;
mod survey;
mod writer;

use std::path::PathBuf;

use anyhow::{Context, Result};
use cias_host::outcome::{ErrorClass, mark_json_printed};

use self::guest::{ALL_GUESTS, CONTAINER, RAW_VM, WORK_DIRECTORY};
use self::node::Node;
use self::report::{ExerciseReport, show_progress};
use self::steps::Exercise;
use self::writer::BlockWriter;

/// The end of `lab exercise --help`.
pub const HELP: &str = "\
THIS UPDATES, REBOOTS AND RESETS THE NODES. They must be at least three, with Proxmox VE 9 and
MooseFS, and without guests. Root must be able to log in with a key.

The exercise creates the guests 9101 to 9103, and removes them at its end. After a failure or
Ctrl-C they stay for you to look at, and the next exercise removes them.

Exit codes: 0 no step has failed, though some may be skipped; 1 a step has failed; 3 the cluster
or an address does not fit; 4 the guests' program is missing; 5 the cluster has other guests;
6 a node or a storage does not answer. After 3 to 6 nothing was changed.

Example: lab exercise --identity ~/.ssh/id_ed25519 192.168.1.11 192.168.1.12 192.168.1.13";

/// The options of `lab exercise`.
#[derive(Debug, clap::Args)]
pub struct ExerciseOptions {
    /// Where each node has its ssh server: HOST or HOST:PORT. Leave the VIP out
    #[arg(required = true, value_name = "ADDRESS")]
    addresses: Vec<String>,
    /// Root's private key [default: those that ssh finds]
    #[arg(long, short, value_name = "FILE")]
    identity: Option<PathBuf>,
    /// Run the VMs without KVM even if all nodes have it, as where it is nested too deeply
    #[arg(long)]
    emulate: bool,
    /// Create no container, for nodes that cannot run one
    #[arg(long)]
    no_container: bool,
    /// The directory on the first node whose boot and lib/modules have the VMs' kernel
    #[arg(long, value_name = "DIR", default_value = "/")]
    kernel_root: String,
    /// The static program that the guests run
    #[arg(long, value_name = "FILE", default_value = "target/bin/exercise-guest")]
    guest_program: PathBuf,
    /// How many times slower than quick servers the nodes are; deadlines grow by this factor
    #[arg(long, default_value_t = 1.0)]
    slower: f64,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// Exercises the cluster, and prints the outcome of each step.
pub fn run(options: &ExerciseOptions) -> Result<()> {
    crate::wait::scale_deadlines(options.slower);
    let guest_program = std::fs::read(&options.guest_program).map_err(|error| {
        let path = options.guest_program.display();
        ErrorClass::MissingTool.error(format!("{path}: {error}: run `ci/build`"))
    })?;

    let known_hosts = tempfile::NamedTempFile::new().context("making a file for the host keys")?;
    let to_node =
        |address: &String| Node::new(address, options.identity.as_deref(), known_hosts.path());
    let mut nodes: Vec<Node> = options.addresses.iter().map(to_node).collect();
    survey::require_throw_away_cluster(&mut nodes)?;

    let mut report = ExerciseReport::default();
    let exercise = plan(options, &nodes, &mut report)?;
    run_steps(&exercise, options, &guest_program, &mut report);

    if options.json {
        mark_json_printed();
        println!("{:#}", report.to_json());
    } else {
        print!("{}", report.to_text());
    }
    report.into_result()
}

/// Chooses the guests and their writers, and records those that are left out.
fn plan<'a>(
    options: &ExerciseOptions,
    nodes: &'a [Node],
    report: &mut ExerciseReport,
) -> Result<Exercise<'a>> {
    let mut guests = Vec::from(ALL_GUESTS);
    if options.no_container {
        guests.retain(|guest| *guest != CONTAINER);
        report.skip(
            "all steps of the container",
            "--no-container is given".to_owned(),
        );
    }

    let mut writers = Vec::new();
    for guest in &guests {
        match survey::obstacle_to_writing(nodes, *guest, &options.kernel_root)? {
            Some(reason) => {
                report.skip(&format!("write and check blocks in {}", guest.name), reason);
            }
            None => writers.push(BlockWriter::new(*guest, nodes)),
        }
    }
    Ok(Exercise {
        nodes,
        guests,
        writers,
    })
}

fn run_steps(
    exercise: &Exercise,
    options: &ExerciseOptions,
    guest_program: &[u8],
    report: &mut ExerciseReport,
) {
    let ids: Vec<u32> = exercise.guests.iter().map(|guest| guest.id).collect();
    let leftovers = format!("the guests {ids:?}, their disks and backups, and {WORK_DIRECTORY}");
    show_progress(&format!("a failure or Ctrl-C leaves {leftovers}"));

    report.run("create", || {
        exercise.clean_up()?;
        exercise.create(guest_program, &options.kernel_root, options.emulate)
    });

    report.run_unless(
        "list volumes",
        || exercise.obstacle_to_listing(),
        || exercise.list_volumes(),
    );

    // The guests begin on the first node, and are at home on the second from here on.
    let home = &exercise.nodes[1];
    report.run("migrate", || exercise.migrate_to(home));
    for &guest in &exercise.guests {
        report.run_unless(
            &format!("snapshot {}", guest.name),
            || exercise.obstacle_to_snapshot(guest),
            || exercise.snapshot(guest),
        );
    }
    for &guest in &exercise.guests {
        let name = format!("back up and restore {}", guest.name);
        report.run(&name, || exercise.back_up_and_restore(guest, false));
    }
    report.run("kill a restore", || {
        exercise.back_up_and_restore(RAW_VM, true)
    });

    let mut changes = Vec::new();
    report.run("maintenance", || exercise.maintain(home));
    report.run_unless(
        "update",
        || exercise.obstacle_to_update(),
        || {
            changes.push("the packages that `cias update` has installed".to_owned());
            exercise.update(home)
        },
    );
    report.run("reset", || {
        changes
            .push("the log entries and alerts of a reset, and perhaps another Master".to_owned());
        exercise.reset_master()
    });
    report.run_unless(
        "check the qcow2 image",
        || exercise.obstacle_to_image_check(),
        || exercise.check_image(),
    );
    report.run("clean up", || exercise.clean_up());

    if report.has_failed() {
        changes.push(format!("{leftovers}, until the next exercise"));
        changes.push("any maintenance or update that `cias status` shows".to_owned());
    }
    report.left_behind = changes;
}

//! The commands that look after a running cluster.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use cias_guests::ha::stale_locks;
use cias_health::{alerts, doctor};
use cias_host::system::Sysroot;
use cias_operations::departures::{leave, remove};
use cias_operations::maintenance::{self, site_maintenance};
use cias_operations::recovery::{rebuild, revert};
use cias_operations::settings::{chunkserver_auth, rotate};
use cias_operations::site_apply::{self, ApplyOptions};
use cias_operations::storage::repair;
use cias_operations::upgrades::upgrade::{self, UpgradeOptions};
use cias_operations::upgrades::{finish, update};
use cias_operations::watch::{self, Watcher};
use cias_operations::{
    Confirmation, LocalNode, OperationReport, run_cluster_operation, run_operation, serve_request,
};
use cias_setup::rejoin;
use cias_site::changes::ApplyReport;
use cias_site::values;
use cias_storage::moosefs::write_probe;
use clap::{Args, Subcommand, ValueEnum};

use super::OutputArgs;
use super::hook::HookCommand;
use super::print::print_coloured;
use super::recovery::{BundleArgs, RecoverArgs};

/// The exit codes that most operations share, followed by `examples`.
pub(super) fn after_help(examples: &[&str]) -> String {
    format!(
        "Exit codes: 0 done or shown; 1 failed; 3 a name or a file is wrong; 5 refused;\n\
         6 a node, the quorum or a Master is missing. After 1 or 6 the same command goes\non.\n\nExamples:\n  {}",
        examples.join("\n  ")
    )
}

#[derive(Debug, clap::Args)]
pub struct DoctorArgs {
    /// Also make the repairs that cannot lose data, announcing each
    #[arg(long, group = "action")]
    fix: bool,
    /// Wait five times as long for each answer, for busy nodes; --fix always does
    #[arg(long)]
    patient: bool,
    /// Accept the warning with this id, so that it no longer counts
    #[arg(long, value_name = "ID", group = "action")]
    acknowledge: Option<String>,
    /// Let an acknowledged warning count again
    #[arg(long, value_name = "ID", group = "action")]
    unacknowledge: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Subcommand)]
pub enum OperationCommand {
    /// Find what is wrong in the cluster, and how to repair it
    ///
    /// Examines all nodes within 5 seconds, from any node and without quorum too. Needs root.
    #[command(after_long_help = "\
Exit codes: 0 nothing is wrong; 1 there are findings; 3 /etc/cias/site.toml is
missing or wrong, or there is no such warning; 5 a failure cannot be
acknowledged; 6 this server is no node, or a rebuild is under way.

Examples:
  cias doctor
  cias doctor --fix
  cias doctor --acknowledge memory")]
    Doctor(DoctorArgs),
    /// Start or end maintenance of a node, or of the whole site
    ///
    /// The node's running guests and the Master's role move to other nodes, once the node holds no
    /// chunk's only copy. Until `off` it accepts no guests, raises no alarm and is not removed;
    /// then its guests come back. Needs root.
    #[command(after_long_help = after_help(&["cias maintenance on", "cias maintenance off", "cias maintenance on --site"]))]
    Maintenance(MaintenanceArgs),
    /// Evacuate this node, and leave the cluster for good
    ///
    /// Moves the node's guests and the Master's role, waits until its chunks are on other nodes,
    /// leaves, sends a mail and powers off. Needs root.
    ///
    /// To take out another node, use `cias remove`. To restart the guests of a failed node that
    /// will return, use `cias dead`.
    #[command(after_long_help = after_help(&["cias leave --dry-run", "cias leave --mail night-shift@example.com"]))]
    Leave {
        /// Also mail this address at the end
        #[arg(long, value_name = "ADDRESS", value_parser = |text: &str| values::mail(text).map_err(|wanted| format!("expected {wanted}")))]
        mail: Option<String>,
        /// Stay on afterwards, as a stand-alone server
        #[arg(long)]
        stay: bool,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Take a node out of the cluster for good
    ///
    /// A node that answers is asked to leave. If the node is off, its guests are first moved or
    /// restored; if it boots later, it joins again. Works on any node. Needs root.
    ///
    /// On the node itself, use `cias leave`. To restart the guests of a failed node that will
    /// return, use `cias dead`.
    #[command(after_long_help = after_help(&["cias remove pve-rack-a-1-2"]))]
    Remove {
        /// The node's name or address
        node: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Go back to the disks that a guest had before a restore
    ///
    /// A node that returns after its guest was restored elsewhere keeps the old disks under new
    /// names. This shuts the guest down, keeps its present disks in the same way, and starts it on
    /// the old ones. Deletes nothing. Works on any node. Needs root.
    ///
    /// See also `cias repair` for damaged files on the shared storage, `cias rebuild` for a broken
    /// Proxmox cluster, and `cias recover` after the loss of all system disks.
    #[command(after_long_help = after_help(&["cias revert", "cias revert 112-20260310T020001Z-pve-rack-a-1-2"]))]
    Revert {
        /// The copy, as the mail names it; without it, all copies are listed
        copy: Option<String>,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Repair damaged files on the shared storage
    ///
    /// Puts each chunk that has no valid copy together from the good blocks of its damaged copies,
    /// and keeps the originals. Names the byte ranges that are in doubt, and leaves their chunks
    /// alone unless you accept that. Guests may run. Not for Ceph. Works on any node. Needs root.
    ///
    /// See also `cias revert` to undo a guest's restore, `cias rebuild` for a broken Proxmox
    /// cluster, and `cias recover` after the loss of all system disks.
    #[command(after_long_help = "\
Exit codes: 0 done or shown; 1 failed, or damage or a difference is left;
3 a name or a path is wrong; 5 refused; 6 a node, a disk or the mount is missing.

Examples:
  cias repair --dry-run
  cias repair /mnt/mfs/a/images/101 --accept wrong-checksum
  cias repair --compare")]
    Repair(RepairArgs),
    /// Create the cluster again, if it cannot be repaired
    ///
    /// Saves each node's database, creates the cluster on this node from the freshest files, and
    /// joins the others. Running guests keep running; those whose disks are gone are restored from
    /// their newest archive. Deletes nothing. Needs root.
    ///
    /// See also `cias repair` for damaged files on the shared storage, `cias revert` to undo a
    /// guest's restore, and `cias recover` after the loss of all system disks.
    #[command(after_long_help = after_help(&["cias rebuild --dry-run", "cias rebuild --without pve-rack-a-1-2"]))]
    Rebuild {
        /// A node that is off for good, and is removed; may be repeated
        #[arg(long, value_name = "NODE")]
        without: Vec<String>,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// List this node's recovery bundles, or write one to a file
    ///
    /// A bundle has the shared storage's metadata, /etc/pve and the site file, with the secrets
    /// encrypted. Each data disk and each NAS gets one every hour. With Ceph a bundle has only the
    /// settings, and goes to the backup storage. Works on any node. Needs root.
    #[command(after_long_help = after_help(&["cias bundle", "cias bundle /root/site.bundle", "cias bundle /root/site.bundle --unpack /root/lost"]))]
    Bundle(BundleArgs),
    /// Bring the site back after all system disks were lost
    ///
    /// Install all servers from the site's media, then run this on the founder. It brings back the
    /// shared storage, the guests and the gateway from the newest recovery bundles, and reports
    /// their age. No old chunk is deleted before --accept. Not for Ceph. Needs root.
    ///
    /// See also `cias repair` for damaged files on the shared storage, `cias revert` to undo a
    /// guest's restore, and `cias rebuild` for a broken Proxmox cluster.
    #[command(after_long_help = after_help(&["cias recover --dry-run", "cias recover --from /root/site.bundle", "cias recover --accept"]))]
    Recover(RecoverArgs),
    /// Run a watcher once; the agent does so every few minutes
    ///
    /// Needs root.
    ///
    /// To watch the cluster, use `cias status --watch`.
    #[command(after_long_help = after_help(&["cias watch power --dry-run", "cias watch nodes --dry-run --later 30"]))]
    Watch {
        /// The watcher to run
        watcher: Watcher,
        /// Only say what it would do
        #[arg(long)]
        dry_run: bool,
        /// As if it were so many minutes later
        #[arg(long, value_name = "MINUTES", default_value_t = 0)]
        later: u16,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Change the site file of a running cluster
    #[command(subcommand, after_long_help = after_help(&["cias site apply site.toml"]))]
    Site(SiteCommand),
    /// List the site's own scripts, or run one again
    #[command(subcommand, after_long_help = after_help(&["cias hook list"]))]
    Hook(HookCommand),
    /// Replace the site's secrets on all nodes
    ///
    /// Afterwards old install media, their API tokens and removed nodes are refused. Passwords
    /// stay, and are listed. All nodes must answer. Needs root.
    #[command(after_long_help = after_help(&["cias rotate"]))]
    Rotate {
        /// Where to write the site file for new install media
        #[arg(long, value_name = "FILE", default_value = "/root/site-rotated.toml")]
        out: PathBuf,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Turn the authentication of chunkservers on or off
    ///
    /// New clusters require it from the start. `on` first checks that every node has the code, so
    /// all must answer. Connected chunkservers stay connected. Version 1.6.27 of the storage cannot
    /// do this. Needs root.
    #[command(after_long_help = after_help(&["cias chunkserver-auth on --dry-run", "cias chunkserver-auth on"]))]
    ChunkserverAuth {
        /// Whether it is required
        state: OnOff,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Update Proxmox VE 9 with apt, node by node
    ///
    /// Each node goes into maintenance, runs `apt-get full-upgrade`, reboots if that is needed, and
    /// gets its guests back. The next follows once the cluster is healthy. The first failure stops
    /// the update. The most outdated node goes first. This node's reboot ends the command, and the
    /// update then goes on by itself. Even a dry run fetches the package lists. Needs root.
    ///
    /// To install a new version of CIAS itself, use `cias upgrade`.
    #[command(after_long_help = after_help(&["cias update --dry-run", "cias update"]))]
    Update(UpdateArgs),
    /// Install another version of CIAS or of its storage package
    ///
    /// Goes node by node, the Master last, while guests run. A node that does not work with it gets
    /// its old version back, and the rest are left alone. With the package cias-moosefs, it restarts
    /// one storage daemon after another. Then each node whose guests can all migrate live goes into
    /// maintenance, replaces its mount, and gets them back. The other nodes keep their old mounts,
    /// which `cias doctor` reports. A repeated command does what is left. Needs root.
    ///
    /// For Proxmox's and Debian's packages, use `cias update`.
    #[command(after_long_help = after_help(&["cias upgrade cias-firstboot_0.6.0_amd64.deb", "cias upgrade cias-moosefs_4.57.5-1+cias5_amd64.deb", "cias upgrade --back"]))]
    Upgrade {
        /// The package
        #[arg(value_name = "DEB", required_unless_present_any = ["back", "finish"])]
        package: Option<PathBuf>,
        /// The last step: apply the new defaults that can cut something off, such as closed storage
        #[arg(long, conflicts_with_all = ["package", "back", "force", "stop_guests"])]
        finish: bool,
        /// Install the cias-firstboot that each node had before its last upgrade
        #[arg(long, conflicts_with = "package")]
        back: bool,
        /// Install cias-moosefs without comparing the copies of all files first
        #[arg(long, conflicts_with = "back")]
        force: bool,
        /// Shut down guests that cannot migrate live while their node replaces its mount
        #[arg(long, conflicts_with = "back")]
        stop_guests: bool,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Answer a request of another node's operation
    #[command(hide = true)]
    Obey,
    /// Answer another node's doctor
    #[command(hide = true)]
    Consult,
    /// Send the alerts of another node
    #[command(hide = true)]
    SendAlerts,
    /// Make one synced write to the shared storage; the status collector runs it
    #[command(hide = true)]
    WriteProbe {
        /// Only check that the mount answers
        #[arg(long)]
        dry_run: bool,
    },
    /// Delay the boot until it is known that this node was not removed; init runs it
    #[command(hide = true)]
    AwaitVerdict,
    /// Release the HA locks that this node held before its boot; init runs it
    #[command(hide = true)]
    ReleaseHaLocks,
}

#[derive(Debug, Subcommand)]
pub enum SiteCommand {
    /// Give all nodes this site file
    ///
    /// Shows what each node would do, then goes node by node, the Master last. A node that is
    /// off takes the file when it returns. A node's interfaces change at its next boot.
    /// `cias-builder apply` runs this from your workstation. Needs root.
    #[command(after_long_help = after_help(&["cias site apply site.toml --dry-run"]))]
    Apply(ApplyArgs),
    /// Show `cias-builder apply` that this is a node which understands it
    #[command(hide = true)]
    Hello(OutputArgs),
    /// Wait for the end of a `cias site apply` that was begun on this node
    #[command(hide = true)]
    Wait(OutputArgs),
}

#[derive(Debug, Args)]
pub struct ApplyArgs {
    /// The new file
    file: PathBuf,
    /// Then reboot the nodes whose interfaces change, one by one, with their guests moved away
    #[arg(long)]
    reboot: bool,
    /// Also remove root's last way in
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

impl SiteCommand {
    fn run(self, root: &Sysroot) -> Result<()> {
        let (output, result) = match self {
            Self::Hello(output) => (output, ApplyReport::default()),
            Self::Wait(output) => {
                run_operation(root, "cias site wait", site_apply::wait_for_end)?;
                (output, ApplyReport::default())
            }
            Self::Apply(args) => {
                let options = ApplyOptions {
                    may_reboot: args.reboot,
                    is_forced: args.force,
                };
                let confirmation = args.confirm.confirmation();
                let result =
                    run_cluster_operation(root, "cias site apply", confirmation, |node| {
                        site_apply::run(node, &args.file, options, confirmation)
                    })?;
                (args.confirm.output, result)
            }
        };
        let report = OperationReport {
            steps: result.steps.clone(),
            follow_ups: result.left.clone(),
        };
        print_report_or_json(output, &report, &result)
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum OnOff {
    /// Start it
    On,
    /// End it
    Off,
}

/// Options of the commands that show a plan first.
#[derive(Clone, Copy, Debug, Args)]
pub struct ConfirmArgs {
    /// Only print the plan
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Begin without asking
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    pub(super) output: OutputArgs,
}

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "independent options")]
pub struct MaintenanceArgs {
    /// Whether it begins or ends
    state: OnOff,
    /// Another node than this one, which may be unreachable; `on` only marks it
    node: Option<String>,
    /// The whole site, for work on a switch: no guest moves or is frozen, and the watchers
    /// pause
    #[arg(long, conflicts_with_all = ["node", "force"])]
    site: bool,
    /// Begin although this node has the only copy of a chunk, or Ceph cannot spare it
    #[arg(long)]
    force: bool,
    /// Shut the guests that cannot move down; `off` starts them again
    #[arg(long, conflicts_with_all = ["node", "site"])]
    stop_guests: bool,
    /// Only print where the guests would go
    #[arg(long, conflicts_with = "site")]
    dry_run: bool,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Args)]
pub struct RepairArgs {
    /// Only these files or directories below /mnt/mfs
    #[arg(value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Also use such data; separate several with commas
    #[arg(long, value_name = "DOUBT", value_delimiter = ',', requires = "paths")]
    accept: Vec<repair::Doubt>,
    /// Instead, look for copies that count as valid and yet differ
    #[arg(long, conflicts_with = "accept")]
    compare: bool,
    /// Where copies differ, set those of this node aside
    #[arg(
        long,
        value_name = "NODE",
        requires = "compare",
        requires = "paths",
        conflicts_with = "accept"
    )]
    distrust: Option<String>,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

#[derive(Debug, Args)]
pub struct UpdateArgs {
    /// Shut each guest that cannot move down for its node's turn, and start it again
    #[arg(long, conflicts_with_all = ["cancel", "after_reboot"])]
    stop_guests: bool,
    /// Forget an update that has stopped; packages and maintenance stay as they are
    #[arg(long, conflicts_with_all = ["dry_run", "yes"])]
    cancel: bool,
    /// Go on after this node's own reboot; the agent runs this
    #[arg(long, hide = true, conflicts_with_all = ["dry_run", "cancel"])]
    after_reboot: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

impl UpdateArgs {
    fn run(&self, root: &Sysroot) -> Result<()> {
        let report = run_operation(root, "cias update", |local_node| {
            if self.cancel {
                update::cancel(local_node)
            } else if self.after_reboot {
                update::resume_after_reboot(local_node)
            } else {
                update::run(local_node, self.stop_guests, self.confirm.confirmation())
            }
        })?;
        print_report(self.confirm.output, &report)
    }
}

impl ConfirmArgs {
    /// Runs the cluster-wide operation `name`, and prints its report.
    pub(super) fn run(
        self,
        root: &Sysroot,
        name: &str,
        operation: impl FnOnce(&LocalNode, Confirmation) -> Result<OperationReport>,
    ) -> Result<()> {
        let confirmation = self.confirmation();
        let report =
            run_cluster_operation(root, &format!("cias {name}"), confirmation, |local_node| {
                operation(local_node, confirmation)
            })?;
        print_report(self.output, &report)
    }

    pub(super) fn confirmation(self) -> Confirmation {
        match (self.dry_run, self.yes) {
            (true, _) => Confirmation::DryRun,
            (_, true) => Confirmation::AssumeYes,
            _ => Confirmation::Ask,
        }
    }
}

pub(super) fn dispatch(root: &Sysroot, operation: OperationCommand) -> Result<()> {
    let run = |name: &str,
               output: OutputArgs,
               operation: &dyn Fn(&LocalNode) -> Result<OperationReport>| {
        let report = run_operation(root, &format!("cias {name}"), operation)?;
        print_report(output, &report)
    };
    match operation {
        OperationCommand::Doctor(args) => run_doctor(root, &args),
        OperationCommand::Maintenance(args) => run_maintenance(root, &args),
        OperationCommand::Leave {
            mail,
            stay,
            confirm,
        } => confirm.run(root, "leave", |local_node, confirmation| {
            leave::run(local_node, mail.clone(), stay, confirmation, None)
        }),
        OperationCommand::Remove { node, confirm } => {
            confirm.run(root, "remove", |local_node, confirmation| {
                remove::run(local_node, &node, confirmation)
            })
        }
        OperationCommand::Revert {
            copy: None,
            confirm,
        } => run("revert", confirm.output, &revert::list),
        OperationCommand::Revert {
            copy: Some(copy),
            confirm,
        } => confirm.run(root, "revert", |local_node, confirmation| {
            revert::run(local_node, &copy, confirmation)
        }),
        OperationCommand::Rebuild { without, confirm } => {
            confirm.run(root, "rebuild", |local_node, confirmation| {
                rebuild::run(local_node, &without, confirmation)
            })
        }
        OperationCommand::Watch {
            watcher,
            dry_run,
            later,
            output,
        } => run("watch", output, &|local_node| {
            let later = Duration::from_mins(later.into());
            watch::run(local_node, watcher, later, dry_run)
        }),
        OperationCommand::Site(command) => command.run(root),
        OperationCommand::Rotate { out, confirm } => {
            confirm.run(root, "rotate", |local_node, confirmation| {
                let out = std::path::absolute(&out)?;
                rotate::run(local_node, &out, confirmation)
            })
        }
        OperationCommand::ChunkserverAuth { state, confirm } => {
            confirm.run(root, "chunkserver-auth", |local_node, confirmation| {
                chunkserver_auth::run(local_node, matches!(state, OnOff::On), confirmation)
            })
        }
        OperationCommand::Upgrade {
            finish: true,
            confirm,
            ..
        } => confirm.run(root, "upgrade --finish", finish::run),
        OperationCommand::Upgrade {
            package,
            force,
            stop_guests,
            confirm,
            ..
        } => confirm.run(root, "upgrade", |local_node, confirmation| {
            let options = UpgradeOptions {
                is_forced: force,
                stops_guests: stop_guests,
            };
            upgrade::run(local_node, package.as_deref(), options, confirmation)
        }),
        OperationCommand::Update(args) => args.run(root),
        OperationCommand::Repair(args) => run_repair(root, &args),
        OperationCommand::Hook(command) => command.run(root),
        OperationCommand::Bundle(args) => args.run(root),
        OperationCommand::Recover(args) => args.run(root),
        OperationCommand::Obey => serve_request(root),
        OperationCommand::Consult => doctor::serve_request(root),
        OperationCommand::SendAlerts => alerts::serve_request(root),
        OperationCommand::WriteProbe { dry_run } => write_probe::run(root, dry_run),
        OperationCommand::AwaitVerdict => rejoin::wait_for_membership_verdict(root),
        OperationCommand::ReleaseHaLocks => stale_locks::run(root),
    }
}

fn run_maintenance(root: &Sysroot, args: &MaintenanceArgs) -> Result<()> {
    let node = args.node.as_deref();
    let confirmation = if args.dry_run {
        Confirmation::DryRun
    } else {
        Confirmation::AssumeYes
    };
    let operation = |local_node: &LocalNode| match (args.state, args.site) {
        (OnOff::On, false) => {
            maintenance::begin(local_node, node, args.force, args.stop_guests, confirmation)
        }
        (OnOff::Off, false) => maintenance::end(local_node, node, confirmation),
        (OnOff::On, true) => site_maintenance::begin(local_node),
        (OnOff::Off, true) => site_maintenance::end(local_node),
    };

    // Work on a switch cannot wait for another operation. `on` locks by itself if it moves guests.
    let report = if matches!((args.state, args.site), (OnOff::Off, false)) {
        run_cluster_operation(root, "cias maintenance", confirmation, operation)?
    } else {
        run_operation(root, "cias maintenance", operation)?
    };
    print_report(args.output, &report)
}

fn run_doctor(root: &Sysroot, args: &DoctorArgs) -> Result<()> {
    let print_step = |step: String| print_report(args.output, &OperationReport::from_steps([step]));
    if let Some(id) = &args.acknowledge {
        return print_step(doctor::acknowledge(root, id)?);
    }
    if let Some(id) = &args.unacknowledge {
        return print_step(doctor::unacknowledge(root, id)?);
    }

    let report = doctor::run(root, args.fix, args.patient)?;
    print_diagnosis(args.output, &report)?;
    report.require_no_findings()
}

fn run_repair(root: &Sysroot, args: &RepairArgs) -> Result<()> {
    let confirmation = args.confirm.confirmation();
    // A mere comparison changes nothing, and may take hours.
    let is_read_only = args.compare && args.distrust.is_none();
    let counts_as = if is_read_only {
        Confirmation::DryRun
    } else {
        confirmation
    };
    let report = run_cluster_operation(root, "cias repair", counts_as, |local_node| {
        if args.compare {
            repair::compare_copies(
                local_node,
                &args.paths,
                args.distrust.as_deref(),
                confirmation,
            )
        } else {
            repair::run(local_node, &args.paths, &args.accept, confirmation)
        }
    })?;
    print_report(args.confirm.output, &report)?;
    anyhow::ensure!(
        args.confirm.dry_run || report.follow_ups.is_empty(),
        "not everything is repaired: the report says what is left to you"
    );
    Ok(())
}

pub(super) fn print_report(output: OutputArgs, report: &OperationReport) -> Result<()> {
    print_report_or_json(output, report, report)
}

pub(super) fn print_report_or_json(
    output: OutputArgs,
    report: &OperationReport,
    json: &impl serde::Serialize,
) -> Result<()> {
    let render = || report.lines().join("\n") + "\n";
    print_coloured(output.json, json, render, |palette, line| {
        if line.starts_with(OperationReport::FOLLOW_UP_PREFIX) {
            palette.warning(line)
        } else {
            line.to_owned()
        }
    })
}

/// Findings are red. Their remedies, which are indented, stay plain.
fn print_diagnosis(output: OutputArgs, report: &doctor::Diagnosis) -> Result<()> {
    let is_healthy = report.require_no_findings().is_ok();
    print_coloured(
        output.json,
        report,
        || report.to_text(),
        |palette, line| {
            if line.starts_with("note: ") || line.contains("pending: ") {
                palette.warning(line)
            } else if is_healthy {
                palette.ok(line)
            } else if line.starts_with(' ') {
                line.to_owned()
            } else {
                palette.error(line)
            }
        },
    )
}

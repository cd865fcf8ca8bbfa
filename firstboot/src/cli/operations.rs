//! The commands that look after a running cluster.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::{Args, Subcommand, ValueEnum};

use super::Output;
use super::commands::print;
use crate::converge::anew;
use crate::diagnostics::doctor;
use crate::host::system::Sysroot;
use crate::operations::watch::{self, Watcher};
use crate::operations::{
    Manner, Member, Outcome, apply, chunkserver_auth, leave, maintenance, order, rebuild, remove,
    revert, rotate, site_maintenance, upgrade,
};
use crate::site::values;

/// The exit codes that most of them have, and their examples.
fn help(examples: &[&str]) -> String {
    format!(
        "Exit codes: 0 done or shown; 1 failed; 3 a name or a file is wrong; 5 refused;\n\
         6 a node, the quorum or a Master is missing. After 1 or 6 the same command goes\non.\n\nExamples:\n  {}",
        examples.join("\n  ")
    )
}

/// What to do.
#[derive(Debug, Subcommand)]
pub enum Operation {
    /// Find what is wrong in the cluster, and say what mends it
    ///
    /// Examines all nodes within 5 seconds, from any node and without quorum too. Needs root.
    #[command(after_long_help = "\
Exit codes: 0 nothing is wrong; 1 there are findings; 3 /etc/cias/site.toml is
missing or wrong; 6 this server is no node, or a rebuild is under way.

Examples:
  cias doctor
  cias doctor --fix")]
    Doctor {
        /// Also do what cannot lose data, after showing it
        #[arg(long)]
        fix: bool,
        /// Wait five times as long for each answer, for busy nodes; --fix always does
        #[arg(long)]
        patient: bool,
        /// How to print.
        #[command(flatten)]
        output: Output,
    },
    /// Free a node for repairs or the site for work on a switch, or end that
    ///
    /// The node's running guests and the Master's role go to other nodes, once it has no chunk's only copy. Until `off` it takes no
    /// guests, raises no alarm and is not removed; then its guests come back. Needs root.
    #[command(after_long_help = help(&["cias maintenance on", "cias maintenance off", "cias maintenance on --site"]))]
    Maintenance {
        /// Whether it begins or ends
        state: State,
        /// Another node than this one, which may be silent; `on` only marks it
        node: Option<String>,
        /// The whole site: no guest moves or is frozen, and the watchers rest
        #[arg(long, conflicts_with_all = ["node", "force"])]
        site: bool,
        /// Begin although this node has the only copy of a chunk
        #[arg(long)]
        force: bool,
        /// How to print.
        #[command(flatten)]
        output: Output,
    },
    /// Have this node give all away and leave the cluster for good
    ///
    /// Moves its guests and the Master's role, waits until its chunks are on other nodes, leaves, mails and powers off. Needs root.
    #[command(after_long_help = help(&["cias leave --dry-run", "cias leave --mail night-shift@example.com"]))]
    Leave {
        /// Also mail this address at the end
        #[arg(long, value_name = "ADDRESS", value_parser = |text: &str| values::mail(text).map_err(|wanted| format!("wanted {wanted}")))]
        mail: Option<String>,
        /// Run on alone afterwards
        #[arg(long)]
        stay: bool,
        /// How it is called.
        #[command(flatten)]
        how: How,
    },
    /// Take a node out of the cluster for good
    ///
    /// One that answers leaves by itself. The guests of one that is off are moved or restored first; if it boots again, it joins as a
    /// new node. Works on any node. Needs root.
    #[command(after_long_help = help(&["cias remove pve-rack-a-1-2"]))]
    Remove {
        /// Its name or address
        node: String,
        /// How it is called.
        #[command(flatten)]
        how: How,
    },
    /// Go back to the disks that a guest had before a restore
    ///
    /// A node that returns after its guest was restored elsewhere keeps the old disks under new names. This shuts the guest down, keeps
    /// its present disks in the same way, and starts it on the old ones. Deletes nothing. Works on any node. Needs root.
    #[command(after_long_help = help(&["cias revert", "cias revert 112-20260310T020001Z-pve-rack-a-1-2"]))]
    Revert {
        /// The copy, as the mail names it; without it, all copies are listed
        copy: Option<String>,
        /// How it is called.
        #[command(flatten)]
        how: How,
    },
    /// Found the cluster anew, if it cannot be mended
    ///
    /// Saves each node's database, founds the cluster here with the freshest files, and joins the others. Running guests run on; those
    /// whose disks are gone come back from their newest archive. Deletes nothing. Needs root.
    #[command(after_long_help = help(&["cias rebuild --dry-run", "cias rebuild --without pve-rack-a-1-2"]))]
    Rebuild {
        /// A node that is off for good, and is removed; may be repeated
        #[arg(long, value_name = "NODE")]
        without: Vec<String>,
        /// How it is called.
        #[command(flatten)]
        how: How,
    },
    /// Have a watcher look once; the agent does that every few minutes
    ///
    /// Needs root.
    #[command(after_long_help = help(&["cias watch power --dry-run", "cias watch nodes --dry-run --later 30"]))]
    Watch {
        /// Which one
        watcher: Watcher,
        /// Only say what it would do
        #[arg(long)]
        dry_run: bool,
        /// As if it were so many minutes later
        #[arg(long, value_name = "MINUTES", default_value_t = 0)]
        later: u16,
        /// How to print.
        #[command(flatten)]
        output: Output,
    },
    /// Change the site file of a running cluster
    #[command(subcommand, after_long_help = help(&["cias site apply site.toml"]))]
    Site(SiteFile),
    /// Replace the site's secrets on all nodes
    ///
    /// Afterwards old media and removed nodes are refused. All nodes must answer. Needs root.
    #[command(after_long_help = help(&["cias rotate"]))]
    Rotate {
        /// Where the site file for new media goes
        #[arg(long, value_name = "FILE", default_value = "/root/site-rotated.toml")]
        out: PathBuf,
        /// How it is called.
        #[command(flatten)]
        how: How,
    },
    /// Require chunkservers to authenticate, or stop that
    ///
    /// New clusters require it from the start. `on` first checks that every node has the code, so all must answer. Connected
    /// chunkservers stay connected. Version 1.6.27 of the storage cannot do this. Needs root.
    #[command(after_long_help = help(&["cias chunkserver-auth on --dry-run", "cias chunkserver-auth on"]))]
    ChunkserverAuth {
        /// Whether it is required
        state: State,
        /// How it is called.
        #[command(flatten)]
        how: How,
    },
    /// Install another version of this program on all nodes
    ///
    /// Goes node by node, the Master last, while guests run. A node that does not work with it gets its old version back, and the rest
    /// are left alone. Needs root.
    #[command(after_long_help = help(&["cias upgrade cias-firstboot_0.2.0_amd64.deb", "cias upgrade --back"]))]
    Upgrade {
        /// The package
        #[arg(value_name = "DEB", required_unless_present = "back")]
        package: Option<PathBuf>,
        /// Install what each node had before its last upgrade
        #[arg(long, conflicts_with = "package")]
        back: bool,
        /// How it is called.
        #[command(flatten)]
        how: How,
    },
    /// Do a part of another node's operation
    #[command(hide = true)]
    Obey,
    /// Answer another node's doctor
    #[command(hide = true)]
    Consult,
    /// Hold the boot back until it is known that this node was not removed; init runs it
    #[command(hide = true)]
    AwaitVerdict,
}

/// What `site` does.
#[derive(Debug, Subcommand)]
pub enum SiteFile {
    /// Give all nodes this site file
    ///
    /// Shows what each node would do, then goes node by node, the Master last. All nodes must answer. Needs root.
    #[command(after_long_help = help(&["cias site apply site.toml --dry-run"]))]
    Apply {
        /// The new file
        file: PathBuf,
        /// How it is called.
        #[command(flatten)]
        how: How,
    },
}

/// Whether something, such as maintenance, begins or ends.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum State {
    /// It begins
    On,
    /// It ends
    Off,
}

/// Options of the commands that show a plan first.
#[derive(Clone, Copy, Debug, Args)]
pub struct How {
    /// Only print the plan
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Begin without asking
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    output: Output,
}

impl How {
    fn manner(self) -> Manner {
        match (self.dry_run, self.yes) {
            (true, _) => Manner::DryRun,
            (_, true) => Manner::Unasked,
            _ => Manner::Asking,
        }
    }
}

pub(super) fn dispatch(root: &Sysroot, operation: Operation) -> Result<()> {
    let run = |name: &str, output: Output, work: &dyn Fn(&Member) -> Result<Outcome>| {
        let outcome = Member::run(root, &format!("cias {name}"), work)?;
        print(output.json, &outcome, || outcome.lines().join("\n") + "\n")
    };
    match operation {
        Operation::Doctor {
            fix,
            patient,
            output,
        } => {
            let report = doctor::run(root, fix, patient)?;
            print(output.json, &report, || report.show()).and_then(|()| report.judge())
        }
        Operation::Maintenance {
            state,
            node,
            site,
            force,
            output,
        } => run("maintenance", output, &|member| match (state, site) {
            (State::On, false) => maintenance::on(member, node.as_deref(), force),
            (State::Off, false) => maintenance::off(member, node.as_deref()),
            (State::On, true) => site_maintenance::on(member),
            (State::Off, true) => site_maintenance::off(member),
        }),
        Operation::Leave { mail, stay, how } => run("leave", how.output, &|member| {
            leave::run(member, mail.clone(), stay, how.manner())
        }),
        Operation::Remove { node, how } => run("remove", how.output, &|member| {
            remove::run(member, &node, how.manner())
        }),
        Operation::Revert { copy: None, how } => run("revert", how.output, &revert::list),
        Operation::Revert {
            copy: Some(copy),
            how,
        } => run("revert", how.output, &|member| {
            revert::run(member, &copy, how.manner())
        }),
        Operation::Rebuild { without, how } => run("rebuild", how.output, &|member| {
            rebuild::run(member, &without, how.manner())
        }),
        Operation::Watch {
            watcher,
            dry_run,
            later,
            output,
        } => run("watch", output, &|member| {
            watch::run(member, watcher, Duration::from_mins(later.into()), dry_run)
        }),
        Operation::Site(SiteFile::Apply { file, how }) => {
            run("site apply", how.output, &|member| {
                apply::run(member, &file, how.manner())
            })
        }
        Operation::Rotate { out, how } => run("rotate", how.output, &|member| {
            rotate::run(member, &std::path::absolute(&out)?, how.manner())
        }),
        Operation::ChunkserverAuth { state, how } => {
            run("chunkserver-auth", how.output, &|member| {
                chunkserver_auth::run(member, matches!(state, State::On), how.manner())
            })
        }
        Operation::Upgrade { package, how, .. } => run("upgrade", how.output, &|member| {
            upgrade::run(member, package.as_deref(), how.manner())
        }),
        Operation::Obey => order::obey(root),
        Operation::Consult => doctor::consult(root),
        Operation::AwaitVerdict => anew::await_verdict(root),
    }
}

//! The command line. `cias-firstboot` and its link `cias` are one program.

pub mod commands;
mod disk;
mod enrol;
mod gateway;
mod help;
mod hook;
mod operations;
mod print;
mod recovery;
mod rival_chunks;
mod simulate;
mod status_watch;

use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::{Path, PathBuf};

use cias_election::master::wire::WITNESS_PORT;
use cias_host::logging::Verbosity;
use cias_host::outcome::EXIT_CODES_HELP;
use cias_host::system::Sysroot;
use cias_master::management_files::aliases;
use cias_setup::node::BootStage;
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};

pub use enrol::EnrolCommand;
pub use simulate::{SimulateArgs, SimulateCommand, SimulateElectorArgs};

/// Sets up and operates a node of a Proxmox VE cluster
///
/// A node sets itself up at every boot, so most days you need only `status` and `doctor`.
/// `cias-firstboot` is the same program. Results go to standard output and errors to standard
/// error, one line each. The logs are in /var/log/cias.
#[derive(Debug, Parser)]
#[command(name = "cias", version, max_term_width = 80, after_help = EXIT_CODES_HELP)]
#[command(help_template = help::template(&[]))]
pub struct Cli {
    /// Directory that stands for / (for tests; commands still run on this machine)
    #[arg(
        long,
        global = true,
        hide = true,
        default_value = "/",
        value_name = "DIR"
    )]
    pub root: PathBuf,
    #[command(flatten)]
    pub verbosity: Verbosity,
    #[command(subcommand)]
    pub command: Command,
}

// A new command that people type also needs a place in `help::GROUPS`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Set up this node's identity and services; runs at every boot
    ///
    /// Continues where it was interrupted, and leaves alone what is done already. Needs root.
    #[command(after_long_help = "\
Exit codes: 0 done; 1 a step failed; 3 /etc/cias/site.toml is missing or wrong;
4 a program is missing; 5 the node's name or address would change; 6 it waits,
or another `cias run` is at work.

Examples:
  cias run
  cias run --stage provision")]
    Run {
        /// Run one stage only
        #[arg(long, value_enum)]
        stage: Option<BootStage>,
        /// Write the host name and network files again
        ///
        /// Without this option they are written only once, so that manual changes survive. The new
        /// files take effect at the next reboot.
        #[arg(long)]
        again: bool,
    },
    /// Show what `run` would do, and change nothing
    ///
    /// Prints every step with what it would do, or `nothing to do`. Needs root, because the site
    /// file holds secrets.
    #[command(after_long_help = "\
Exit codes: 0 shown; 1 not root; 3 /etc/cias/site.toml is missing or wrong;
6 another `cias` is at work on the disks.

Examples:
  cias plan")]
    Plan(OutputArgs),
    /// Show the state of this node and the cluster
    ///
    /// Begins with a verdict (OK, BUSY, WARNING, ERROR or UNKNOWN) and a table of the nodes. Then
    /// come this node's state, its problems, and the addresses of the web interfaces. `--verbose`
    /// adds step counts, frame counters, machine ids, and the arguments of a command that is slow
    /// or has failed. `--watch` shows the whole cluster as the status page does, until Ctrl-C. Any
    /// user may run it, but only root sees the table.
    #[command(after_long_help = "\
Exit codes: 0 shown, whatever the state is; 1 the journal is not readable;
3 another version wrote it; 6 with --watch, the status page does not answer.

Examples:
  cias status
  cias status --verbose
  cias status --json")]
    Status(StatusArgs),
    /// Serve the status page and the metrics on port 8007
    ///
    /// The page is read-only. Only the nodes and `status_page.admin_networks` in site.toml may
    /// connect. Outside `admin_networks`, the details need the link that `cias status` prints.
    /// init keeps this server running. It starts as root, opens its log,
    /// /var/log/cias/status-page.log, and continues as the user `nobody`.
    #[command(after_long_help = "\
Exit codes: 0 its program was replaced; 1 not root; 6 it runs already.

Examples:
  cias status-page --verbose")]
    StatusPage(PageAddressArgs),
    /// Read what the status page shows; init keeps it running
    #[command(hide = true)]
    StatusCollector,
    /// Find the other servers, and create or join the cluster
    ///
    /// Sends raw Ethernet frames on bond0, or on vmbr0 once that exists, until the site's servers
    /// have elected a founder or a Master has given this server its name and address. Then it runs
    /// `cias run`. init keeps the agent running. `cias status` shows its state, and its log is
    /// /var/log/cias/agent.log. Needs root.
    #[command(after_long_help = "\
Exit codes: 0 told to stop; 1 it cannot go on; 3 /etc/cias/site.toml is missing
or wrong; 6 the agent runs already.

Examples:
  cias agent --help")]
    Agent {
        /// Divide all waits by N (for tests, with --root)
        #[arg(long, hide = true, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100))]
        hurry: u32,
    },
    /// Control which servers may join the cluster
    ///
    /// `enrol.mode` in site.toml says who may join: open (all servers of the site), window (those
    /// that ask while the window is open), list (those with an entry in [[nodes.machine]]) or
    /// approve (those that an administrator has approved). Works on any node of a cluster with
    /// quorum, and takes effect at once. Needs root.
    #[command(after_long_help = "\
Exit codes: 0 done or shown; 1 it cannot be saved; 3 no such server, or the mode
does not ask for it; 6 no cluster, or no quorum.

Examples:
  cias enrol list
  cias enrol open --minutes 30
  cias enrol approve pve-rack-a-1-1")]
    #[command(subcommand)]
    Enrol(EnrolCommand),
    /// List, add and remove this node's data disks
    #[command(subcommand, after_long_help = operations::after_help(&["cias disk list", "cias disk add /dev/sdc"]))]
    Disk(disk::DiskCommand),
    /// Give guests public names and ports at the gateway VM
    ///
    /// One file, router.toml, says what the gateway VM forwards, proxies, names and leases. The
    /// Master keeps the file, every node has a copy in /etc/cias-router, and a change takes effect
    /// within seconds.
    #[command(subcommand, after_long_help = gateway::change_help(&["cias gateway vm add 101 --domain www.example.com", "cias gateway table"]))]
    Gateway(gateway::GatewayCommand),
    /// Run the election daemon, which votes for the Master
    ///
    /// A node is the Master while a majority has voted for it within the last 3 seconds; otherwise
    /// its kernel closes the ports of the metadata server. The nodes begin to vote once there are
    /// two and each runs this daemon. init keeps it running. `cias status` shows the votes, and the
    /// log is /var/log/cias/master.log. Needs root.
    #[command(after_long_help = "\
Exit codes: 0 the site file was replaced; 1 not root; 6 the daemon runs already.

Examples:
  cias guard --help")]
    Guard {
        /// The previous program has started this one in its own process
        #[arg(long, hide = true)]
        in_place: bool,
    },
    /// Run the failover manager, which acts on the election's result; init keeps it running
    #[command(hide = true)]
    Steward,
    /// Be the third voter of a site with two nodes
    ///
    /// Runs on any Linux outside the cluster, as any user, at the address that `network.witness`
    /// names. The witness only votes, and knows no secret of the site but its own key. Its last
    /// vote is stored next to the key, on a disk that must survive a restart.
    #[command(after_long_help = "\
Exit codes: 0 the key is printed; 1 it cannot listen or write; 3 the key is
missing or wrong; 5 its file of votes is damaged; 6 it runs already.

Examples:
  cias witness --print-key
  cias witness --key witness.key")]
    Witness {
        /// The file with the witness's key
        #[arg(long, value_name = "FILE", required_unless_present = "print_key")]
        key: Option<PathBuf>,
        /// On a node, as root: print that key
        #[arg(long, conflicts_with = "key")]
        print_key: bool,
        /// Where to listen; the nodes send to the default UDP port
        #[arg(long, value_name = "ADDRESS:PORT", default_value_t = (Ipv4Addr::UNSPECIFIED, WITNESS_PORT).into())]
        listen: SocketAddr,
    },
    /// Become the Master without a majority, with --alone
    ///
    /// keepalived runs this without --alone when the VIP arrives, to take the Master's routes.
    /// If the VIP is still here after half a second,
    /// traffic from the site's WAN address leaves by the upstream router from then on. The metadata
    /// server follows once this node has the votes. Needs root.
    ///
    /// To move the role in a working cluster, use `cias switch`.
    #[command(after_long_help = "\
Exit codes: 0 done, or the address is not here; 1 a command failed;
3 /etc/cias/site.toml is missing or wrong; 4 a program is missing; with --alone:
5 refused, and nothing was changed; 6 the election daemon does not answer.

Examples:
  cias promote")]
    Promote {
        /// Become the Master without a majority
        ///
        /// For the last node of a cluster whose other nodes are off for good. Says what it will do, and
        /// asks you to type the cluster's name.
        #[arg(long)]
        alone: bool,
    },
    /// Give up the Master's routes, after the VIP has left
    ///
    /// keepalived runs this. It removes what `cias promote` added and, in a cluster that does not
    /// vote yet, stops the metadata server. Refuses while this node holds the VIP. Needs root.
    #[command(after_long_help = "\
Exit codes: 0 done, or nothing was there; 1 a command failed;
3 /etc/cias/site.toml is missing or wrong; 4 a program is missing; 5 the VIP is
still here.

Examples:
  cias demote")]
    Demote,
    /// Copy the gateway VM's newest archive to the local disk
    ///
    /// Copies the newest complete archive of guest 100 from /mnt/mfs/backup/dump to
    /// /var/lib/vz/dump/zentyal.tar.vma, from which the gateway VM is restored if its node dies.
    /// Waits for a running backup to end. The old copy stays until the new one is complete, and an
    /// archive that is there already is not copied again. Cron runs this on every node. Needs root.
    #[command(after_long_help = "\
Exit codes: 0 taken, there already, or no archive is there yet; 1 it cannot be
copied, or is no archive; 4 a program is missing; 6 MooseFS is not mounted, or a
backup or another copy runs for longer than --wait says.

Examples:
  cias backup-gateway
  cias backup-gateway --wait 0")]
    BackupGateway {
        /// How many minutes to wait for a backup, and as long for another copy, up to a day
        #[arg(long, value_name = "N", default_value_t = 720, value_parser = clap::value_parser!(u64).range(..=1440))]
        wait: u64,
    },
    /// On the Master, update the lists of addresses and guests
    ///
    /// Writes the cluster's addresses (cias-network.conf) and its guests with their nodes
    /// (`pve_master_vmid.conf`) to /data/cias and /mnt/mfs/cias, and copies them to /data/cias on
    /// every node that is online. Lines that you add to cias-network.conf in the Master's
    /// /data/cias are kept. Does nothing on other nodes. Cron runs this on every node, every five
    /// minutes. Needs root.
    #[command(after_long_help = "\
Exit codes: 0 up to date, or this node is not the Master; 1 a node did not get
it; 3 /etc/cias/site.toml is missing or wrong; 4 a program is missing; 6 MooseFS
is not mounted, or another `cias export-vms` is at work.

Examples:
  cias export-vms")]
    ExportVms,
    /// Make a node the Master by hand
    ///
    /// The Master closes its ports and stops its metadata server cleanly, and the other node
    /// continues without losing a change. Writers wait for some seconds. The new Master has
    /// priority 254 until `cias release`. The gateway VM is the only guest that moves. Works on any
    /// node; `dlll_cias-switch_to_master.sh` is the same. Needs root.
    ///
    /// If most nodes are lost for good, so that no Master can be elected, see `cias promote
    /// --alone`.
    #[command(after_long_help = "\
Exit codes: 0 the node is the Master; 1 it did not take over; 3 no such node, or
/etc/cias/site.toml is missing or wrong; 5 refused, and nothing was changed;
6 the election daemon does not answer.

Examples:
  cias switch")]
    Switch {
        /// Name or address of the new Master; by default this node
        node: Option<String>,
        /// Switch even if the node has priority 0 or is in maintenance, or a chunkserver is offline
        #[arg(long)]
        force: bool,
    },
    /// Drop the raised priority that `cias switch` gave
    ///
    /// The Master stays the Master, unless its own priority is 0, but no longer takes the role back
    /// after a failure. Works on any node. Needs root.
    #[command(after_long_help = "\
Exit codes: 0 done, or nothing was to do; 1 a node did not answer;
3 /etc/cias/site.toml is missing or wrong; 6 the election daemon does not
answer.

Examples:
  cias release")]
    Release,
    /// Declare a node dead, so that its guests start elsewhere
    ///
    /// For guests that do not fail over by themselves, or not yet. On Proxmox VE 9, those are the
    /// guests that are not HA resources. A guest with a local disk is restored from a backup. Says
    /// what will happen, and asks you to type the node's name. Needs root.
    ///
    /// To take a node out of the cluster for good, use `cias remove`, or `cias leave` on the node
    /// itself.
    #[command(after_long_help = "\
Exit codes: 0 the Master has taken it; 3 no such node; 5 the node is heard,
or another name was typed; 6 there is no Master.

Examples:
  cias dead pve-rack-a-1-2")]
    Dead {
        /// Name of the node that is off
        node: String,
        /// Only print the plan
        #[arg(long)]
        dry_run: bool,
    },
    /// Resume this node's frozen VMs without a Master's grant
    ///
    /// A last resort for when the other nodes are off or unreachable. If another node has started
    /// one of these VMs, or does so later, the VM runs twice and destroys its disks. Says why they
    /// are frozen, and asks you to type this node's name. Lasts until a Master is heard again.
    /// Needs root.
    #[command(after_long_help = "\
Exit codes: 0 they run, or none was frozen; 5 one of them runs on another node,
or another name was typed; 6 this node's election daemon does not answer.

Examples:
  cias thaw")]
    Thaw,
    /// Decide about chunks that were written in a split brain
    ///
    /// A node that kept running while another one ran `cias promote --alone` keeps its chunkserver
    /// out when it returns. Without a decision, this shows how many chunks are affected. Needs
    /// root.
    #[command(after_long_help = rival_chunks::AFTER_HELP)]
    RivalChunks(rival_chunks::RivalChunksArgs),
    #[command(flatten)]
    Operation(operations::OperationCommand),
    /// Test whether messages reach the administrator
    ///
    /// A node reports the creation of the cluster, each join and refusal, and its own failures: by
    /// mail to `notify.mail` (else `site.mail`), and by a POST to `notify.webhook` if the site file
    /// has one. A message that is not accepted is queued in /var/lib/cias/notify, and the agent
    /// retries it for three days. Needs root.
    #[command(after_long_help = "\
Exit codes: 0 all channels accepted it; 1 not root, or a channel failed for
good; 3 /etc/cias/site.toml is missing or wrong; 6 a channel did not accept it
now.

Examples:
  cias notify test")]
    #[command(subcommand)]
    Notify(NotifyCommand),
    /// Unmount /mnt/mfs and stop the daemons that serve it
    ///
    /// A Master that runs no VM hands its role over first. The node gives up its vote, and the
    /// daemons stay stopped until the next `cias run` or boot. Guests lose their disks below
    /// /mnt/mfs, so move or stop them first. init runs this at shutdown. Needs root.
    #[command(after_long_help = "\
Exit codes: 0 stopped, or nothing was running; any other means that a step has
failed, and the remaining steps were still tried.

Examples:
  cias end-services")]
    EndServices,
    /// Show this node's state above the login prompt; init runs this after the last boot script
    #[command(hide = true)]
    WriteIssue,
    /// Say whether this node may hold the VIP, or why not
    #[command(hide = true)]
    CheckMaster {
        /// Check in this process, however long it takes
        #[arg(long, hide = true)]
        look: bool,
        /// Save the result for keepalived's health script
        #[arg(long, hide = true, requires = "look")]
        keep: bool,
    },
    /// Show this server's hardware
    ///
    /// Prints hardware, NICs and disks, and what the server lacks to be a Master. Sizes are in MiB
    /// and GiB, and in JSON in bytes. From the JSON, `cias-builder match` predicts what an
    /// installation would do here; for that, any Linux will do. Needs root to see everything.
    #[command(after_long_help = "\
Exit codes: 0 shown; 1 the disks cannot be listed.

Examples:
  cias facts
  cias facts --json")]
    Facts(OutputArgs),
    /// Turn a hand-installed Proxmox VE server into a node
    ///
    /// Does what the unattended installation would have done: checks whether the server may become
    /// a node, asks for what the site file lacks, shows the plan with every disk that would be
    /// formatted, and waits for Enter. Then the server gets its name, address, bond and data disks;
    /// its old database is kept next to the new one. After a power cut or a lost connection, the
    /// next boot or call continues. Once the node has joined, the join key is removed from it and
    /// from the site file. `dlll_cias-setup.sh [SITE]` is the same. Needs root.
    #[command(after_long_help = "\
Exit codes: 0 done; 1 it failed, or another key than Enter; 3 the site file is
missing or wrong; 5 refused: the reasons are listed; 6 it waits for a Master,
and the agent goes on; 130 Ctrl-C.

Examples:
  cias setup --site site.toml
  cias setup --yes")]
    Setup {
        /// The site file; by default /etc/cias/site.toml, or site.toml in this directory
        #[arg(long, value_name = "FILE")]
        site: Option<PathBuf>,
        /// Begin without waiting for Enter
        #[arg(long)]
        yes: bool,
        /// Leave the join key in the site file
        ///
        /// Without this option the key is removed from the site file, and from a separate file of
        /// secrets, once this node has joined. A file on another file system, such as a USB drive, is
        /// never changed.
        #[arg(long)]
        keep_file: bool,
        /// This server's priority to become Master, from 0 (never) to 100
        ///
        /// It overrides role.priority of the site file, and is kept in /etc/cias/priority.
        #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u8).range(..=100))]
        priority: Option<u8>,
    },
    /// Make a server that has never joined a new one again
    ///
    /// A server that got a name from a Master keeps all others from creating a cluster, and one
    /// that has heard a cluster may not create one itself. If that cluster is gone for good, this
    /// command has the server forget it, and reboots at once. The data disks are not touched, and
    /// the old database is kept in /var/lib/cias/saved. Needs root.
    #[command(after_long_help = "\
Exit codes: 0 it reboots; 3 /etc/cias/site.toml is missing or wrong; 5 refused:
the server is or was in a cluster, or has guests; any other means that it could
not tell, or could not reboot.

Examples:
  cias start-over")]
    StartOver,
    /// Bundle logs and facts for a support request
    ///
    /// Collects the output of `status`, `facts` and `plan`, the journal, the logs of CIAS and the
    /// end of the system's, the configuration of network, disks and cluster, and the versions of
    /// packages. Keys, passwords, hashes and the path of the webhook are redacted; names, addresses
    /// and public keys stay. manifest.json lists what is missing. Prints the bundle's path. Needs
    /// root.
    #[command(after_long_help = "\
Exit codes: 0 written; 1 not root, or it cannot be written; 5 a file of that
name is there.

Examples:
  cias support
  cias support --out for-help.tar.gz --json")]
    Support {
        /// Where to write the bundle; by default /root/cias-support-HOST-TIME.tar.gz
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
        /// Print path, size and manifest as JSON
        #[arg(long)]
        json: bool,
    },
    /// Simulate discovery and elections on a faulty network
    ///
    /// Runs the real code that elects the founder and assigns addresses, while frames are lost,
    /// delayed, duplicated or replayed by an attacker, nodes fail and the network is cut. Each run
    /// follows from its seed. Stops at the first run in which two nodes create a cluster at once,
    /// a brief cut splits the site, an address is given twice or a node never settles, and prints that run's events. Changes
    /// nothing on this machine.
    #[command(after_long_help = "\
Exit codes: 0 all runs held; 1 one did not: its seed and its events are shown.

Examples:
  cias simulate --runs 50 --small
  cias simulate --runs 1 --seed 4711 --nodes 9 --events")]
    Simulate(SimulateArgs),
    /// Crash this process, to show what a crash leaves behind
    #[command(hide = true)]
    TestCrash {
        /// Open the log of `cias run` first
        #[arg(long)]
        logged: bool,
    },
    /// Install this server unattended; the installer's X starter runs it
    #[command(hide = true)]
    Install,
    /// Choose the system disk, or refuse; clear it and write the answers
    #[command(hide = true)]
    Preinstall {
        /// The site's region
        #[arg(long, value_name = "FILE", default_value = cias_site::region::REGION_PATH)]
        region: PathBuf,
        /// Where the answers go
        #[arg(long, value_name = "FILE", default_value = "/tmp/cias/answers.json")]
        answers: PathBuf,
        /// Print the decision and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Finish the installed system: password, site, log and marker
    #[command(hide = true)]
    Postinstall {
        /// Where the installed system is mounted
        #[arg(long, value_name = "DIR", default_value = "/target")]
        target: PathBuf,
        /// The site's region
        #[arg(long, value_name = "FILE", default_value = cias_site::region::REGION_PATH)]
        region: PathBuf,
    },
}

#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Show the whole cluster, and update it every two seconds
    #[arg(long)]
    pub watch: bool,
    /// Print JSON; with --watch, one line like /status.json for each update
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub page: PageAddressArgs,
}

#[derive(Clone, Copy, Debug, Args)]
pub struct PageAddressArgs {
    /// The status page's address, instead of port 8007 of this machine (for tests)
    #[arg(long, hide = true, value_name = "ADDRESS:PORT")]
    pub address: Option<SocketAddrV4>,
}

#[derive(Clone, Copy, Debug, Args)]
pub struct OutputArgs {
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Subcommand)]
pub enum NotifyCommand {
    /// Send a test message now, on every channel that the site file names
    ///
    /// Prints for each channel where the message went, and whether it was accepted or why not. Of a
    /// webhook only the host is shown. For a mail, it waits up to 75 s for the answer of the relay,
    /// and prints it. postfix keeps retrying a mail that was not accepted for now. Needs root.
    #[command(after_long_help = "\
Exit codes: 0 all channels accepted it; 1 not root, or a channel failed for good
(a relay that answers 553, a webhook that answers 404); 3 /etc/cias/site.toml is
missing or wrong; 6 a channel did not accept it now, or did not answer.

Examples:
  cias notify test
  cias notify test --json")]
    Test(OutputArgs),
}

/// Parses the arguments. Where they ask for help, it lists only the commands for this node.
pub fn parse(arguments: &[OsString]) -> Result<Cli, clap::Error> {
    // The site file is read only in the second attempt, because some commands must not wait for a disk.
    Cli::try_parse_from(arguments).or_else(|_| {
        let template = help::template(&help::needless_commands(&Sysroot::new("/")));
        let program = Cli::command().help_template(template);
        Cli::from_arg_matches(&program.try_get_matches_from(arguments)?)
    })
}

/// Returns the arguments to parse. If the program was called through a link that has the name of
/// one of the original design's scripts, that name is replaced by the equivalent subcommand.
pub fn expand_script_name(argv: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut rest = argv.into_iter().peekable();
    let program = rest.next().unwrap_or_default();
    let subcommand = Path::new(&program).file_name().and_then(|name| {
        aliases::alias_arguments(name, rest.peek()).or_else(|| gateway::script_arguments(name))
    });

    let mut expanded = subcommand.unwrap_or_else(|| vec![program]);
    expanded.extend(rest);
    expanded
}

#[cfg(test)]
mod messages_tests;

#[cfg(test)]
mod tests;

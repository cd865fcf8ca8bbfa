//! `cias gateway`: the commands around `router.toml`.

mod certificates;
mod editing;
mod list;
mod status;

use std::ffi::{OsStr, OsString};
use std::fmt::Display;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::Result;
use cias_gateway::forwards::ForwardTable;
use cias_gateway::load::{LoadedRouter, RouterConfig};
use cias_gateway::render::RenderedFiles;
use cias_gateway::size::CompressedSize;
use cias_gateway::{ROUTER_TOML_PATH, appliance, change, load, names, script, store, working_copy};
use cias_host::runner::HostRunner;
use cias_host::system::{Sysroot, System};
use cias_site::{InterfaceAddress, values};
use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::json;

use self::certificates::CertificateCommand;
use self::editing::EditCommand;
use self::status::StatusReport;
use super::OutputArgs;
use super::print::{print, print_coloured};

/// The end of the help of a command that only reads.
fn read_only_help(examples: &[&str]) -> String {
    let examples = examples.join("\n  ");
    format!(
        "Exit codes: 0 done; 1 failed; 3 the file is missing or has findings.\n\nExamples:\n  {examples}"
    )
}

/// The end of the help of a command that makes a version.
pub(crate) fn change_help(examples: &[&str]) -> String {
    format!(
        "Exit codes: 0 in force; 1 it failed in the gateway, and was taken back; 3 a\n\
         value is wrong; 5 it would undo a newer change; 6 the Master, the quorum or the\n\
         gateway is missing.\n\nExamples:\n  {}",
        examples.join("\n  ")
    )
}

#[derive(Debug, Subcommand)]
pub enum GatewayCommand {
    /// Report everything that is wrong in a router.toml
    ///
    /// Each finding has its line and column. Warnings, such as an expiry date that has passed, go
    /// to standard error.
    #[command(after_long_help = read_only_help(&["cias gateway check", "cias gateway check router.toml --json"]))]
    Check(ReadArgs),
    /// Generate the files for firewall, proxy and DNS, without applying them
    #[command(after_long_help = read_only_help(&["cias gateway render router.toml --out rendered"]))]
    Render {
        /// The directory for the files
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
        #[command(flatten)]
        reading: ReadArgs,
    },
    /// List the entries with their notes
    ///
    /// Shows each node, NAS, guest, redirect and DNS record with its public names, and whether it is
    /// disabled or has expired. Its notes, the keys of `meta`, follow on lines of their own.
    #[command(after_long_help = read_only_help(&["cias gateway list", "cias gateway list router.toml --json"]))]
    List(ReadArgs),
    /// Show where each WAN port is forwarded to
    #[command(after_long_help = read_only_help(&["cias gateway table"]))]
    Table(ReadArgs),
    /// Show the names as lines of /etc/hosts
    ///
    /// Clients can use these lines until the domain is delegated to the gateway.
    #[command(after_long_help = read_only_help(&["cias gateway hosts", "cias gateway hosts --inside"]))]
    Hosts {
        /// Show the LAN names instead of the public ones
        #[arg(long)]
        inside: bool,
        #[command(flatten)]
        reading: ReadArgs,
    },
    /// Apply an edited router.toml
    ///
    /// The Master stores the file as a new version. The gateway VM checks it, switches over, tests
    /// itself, and rolls back on failure. Open connections survive. Works on any node and in the
    /// gateway VM. Needs root.
    #[command(after_long_help = change_help(&["cias gateway apply", "cias gateway apply router.toml"]))]
    Apply(ReadArgs),
    #[command(flatten)]
    Edit(EditCommand),
    /// Add, list, remove or renew the certificates for HTTPS
    ///
    /// The cluster keeps the certificates, so they survive a failover and a new image of the gateway
    /// VM. Works on any node and in the gateway VM. Needs root.
    #[command(subcommand, after_long_help = certificates::help(&["cias gateway cert list"]))]
    Cert(CertificateCommand),
    /// List the versions that are kept
    #[command(after_long_help = read_only_help(&["cias gateway versions"]))]
    Versions(OutputArgs),
    /// Print a version of router.toml
    #[command(after_long_help = read_only_help(&["cias gateway show", "cias gateway show 1"]))]
    Show {
        /// The version's number; by default the newest
        version: Option<u64>,
    },
    /// Go back to an earlier version
    ///
    /// That version's text becomes a new version, so that this can be undone, too. Needs root.
    #[command(after_long_help = change_help(&["cias gateway rollback", "cias gateway rollback 7"]))]
    Rollback {
        /// The version's number; by default one step back, and a further one each time
        version: Option<u64>,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Show which version is in force
    #[command(after_long_help = read_only_help(&["cias gateway status"]))]
    Status(OutputArgs),
    /// Keep the gateway running, and follow the Master; its init runs this
    #[command(hide = true)]
    Run {
        /// The address of lan0, until there is a router.toml
        #[arg(long, value_parser = |text: &str| values::interface(text).map_err(|wanted| format!("expected {wanted}")))]
        lan: Option<InterfaceAddress>,
        /// Who may reach port 22 until then
        #[arg(long, default_value_t = load::DEFAULT_MASTER_VIP)]
        master: Ipv4Addr,
    },
    /// Serve the admin page behind the proxy; the gateway's service runs this
    #[command(hide = true)]
    AdminPage(cias_admin_page::AdminPageOptions),
    /// Take the key and a version from standard input; the Master runs this in the gateway
    #[command(hide = true)]
    Adopt,
    /// What the links in /opt/cias stand for
    #[command(hide = true)]
    Script {
        /// The link's name
        name: String,
        /// The script's arguments
        #[arg(last = true)]
        args: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub struct ReadArgs {
    /// The file; by default /etc/cias-router/router.toml
    file: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

impl ReadArgs {
    fn path(&self, root: &Sysroot) -> PathBuf {
        self.file
            .clone()
            .unwrap_or_else(|| root.path(ROUTER_TOML_PATH))
    }

    fn load(&self, root: &Sysroot) -> Result<LoadedRouter> {
        let path = self.path(root);
        load::load(&path.display().to_string(), &load::read_text(&path)?)
    }
}

/// The arguments that the name of one of the gateway's scripts stands for.
pub(crate) fn script_arguments(name: &OsStr) -> Option<Vec<OsString>> {
    let name = script::SCRIPT_NAMES.iter().find(|known| name == **known)?;
    Some(
        ["cias", "gateway", "script", name, "--"]
            .map(OsString::from)
            .into(),
    )
}

pub(crate) fn dispatch(root: &Sysroot, command: GatewayCommand) -> Result<()> {
    // Only the gateway VM runs programs for these commands, and the list of allowed programs is a
    // node's.
    let runner = HostRunner::unrestricted();
    let system = &System::new(root.clone(), &runner);

    if let GatewayCommand::Apply(_)
    | GatewayCommand::Cert(_)
    | GatewayCommand::Versions(_)
    | GatewayCommand::Show { .. }
    | GatewayCommand::Rollback { .. }
    | GatewayCommand::Status(_)
    | GatewayCommand::Run { .. }
    | GatewayCommand::Adopt = command
    {
        root.require_root("cias gateway")?;
    }

    match command {
        GatewayCommand::Check(reading) => check(system, &reading),
        GatewayCommand::Render { out, reading } => render(root, &reading, &out),
        GatewayCommand::List(reading) => list::print_entries(root, &reading),
        GatewayCommand::Table(reading) => {
            let router = reading.load(root)?.router;
            print_display(reading.output.json, &ForwardTable::of(&router))
        }
        GatewayCommand::Hosts { inside, reading } => print_hosts(root, &reading, inside),
        GatewayCommand::Apply(reading) => print_display(
            reading.output.json,
            &change::apply(system, &reading.path(root))?,
        ),
        GatewayCommand::Edit(command) => editing::dispatch(system, command),
        GatewayCommand::Cert(command) => certificates::dispatch(system, command),
        GatewayCommand::Versions(output) => print_versions(root, output),
        // Printed unfiltered, because it must stay the exact file.
        GatewayCommand::Show { version } => Ok(std::io::Write::write_all(
            &mut std::io::stdout(),
            working_copy::text_for_editing(root, version)?.as_bytes(),
        )?),
        GatewayCommand::Rollback { version, output } => {
            print_display(output.json, &change::rollback(system, version)?)
        }
        GatewayCommand::Status(output) => print_display(output.json, &StatusReport::read(root)?),
        GatewayCommand::Run { lan, master } => {
            appliance::service::run(system, lan.unwrap_or(load::DEFAULT_LAN_ADDRESS), master)
        }
        GatewayCommand::AdminPage(options) => {
            cias_admin_page::serve(root, &options, cias_cluster::address_conflict::find_holders)
        }
        GatewayCommand::Adopt => {
            let version = appliance::adopt(system, std::io::stdin().lock())?;
            let done = change::ChangeOutcome {
                version: Some(version),
                changed: true,
            };
            print_display(false, &done)
        }
        GatewayCommand::Script { name, args } => {
            let (code, line) = script::run(system, &name, &args, std::io::stdin().lock());
            print(false, &(), || format!("{line}\n"))?;
            // The scripts have exit codes of their own.
            std::process::exit(code.into())
        }
    }
}

fn print_display(json: bool, result: &(impl Serialize + Display)) -> Result<()> {
    print(json, result, || result.to_string())
}

fn render(root: &Sysroot, reading: &ReadArgs, directory: &Path) -> Result<()> {
    let rendered = RenderedFiles::of(&reading.load(root)?.router)?;
    rendered.write(directory)?;

    let files: Vec<String> = rendered
        .0
        .keys()
        .map(|name| directory.join(name).display().to_string())
        .collect();
    print(reading.output.json, &json!({"files": files}), || {
        files.join("\n") + "\n"
    })
}

fn print_hosts(root: &Sysroot, reading: &ReadArgs, lan_names: bool) -> Result<()> {
    let router = reading.load(root)?.router;
    let hosts = if lan_names {
        names::lan_records(&router)
    } else {
        names::public_records(&router)
    };
    print(reading.output.json, &json!({"hosts": hosts}), || {
        names::hosts_file(&hosts)
    })
}

fn print_versions(root: &Sysroot, output: OutputArgs) -> Result<()> {
    let mut entries = Vec::new();
    let mut lines = Vec::new();
    for store::ConfigVersion {
        number, time, note, ..
    } in store::versions(root)?
    {
        entries.push(json!({"version": number, "time": time, "note": note}));
        lines.push(format!("{number:>4}  {time}  {note}\n"));
    }
    print(output.json, &json!({"versions": entries}), || {
        lines.concat()
    })
}

/// The newest version on this machine. `check` also runs where there is none, and without root.
fn stored_router(root: &Sysroot) -> Option<RouterConfig> {
    let newest = store::newest(root).ok()??;
    Some(load::validate_text("", &newest.text).ok()?.router)
}

fn check(system: &System, reading: &ReadArgs) -> Result<()> {
    let path = reading.path(&system.root);
    let json = reading.output.json;
    let file = path.display().to_string();
    let text = load::read_text(&path)?;
    let loaded = match load::validate_text(&file, &text) {
        Ok(loaded) => loaded,
        Err(findings) => {
            let result = json!({"ok": false, "findings": findings});
            print(json, &result, String::new)?;
            return Err(load::findings_error(&file, &findings));
        }
    };

    let router = loaded.router;
    let mut warnings: Vec<String> = loaded.warnings.iter().map(ToString::to_string).collect();
    let machines = router.machines.len();
    let size = CompressedSize::of(&text)?;
    warnings.extend(size.warning(&file, machines));
    if let Some(stored) = stored_router(&system.root) {
        warnings.extend(load::change_warnings(&stored, &router));
        warnings.extend(status::certificate_warnings(&system.root, &router));
    }
    for warning in &warnings {
        log::warn!("{warning}");
    }

    let ports = ForwardTable::of(&router).forwards.len();
    let names = names::public_records(&router).len();
    let result = json!({"ok": true, "findings": [], "warnings": warnings, "machines": machines, "ports": ports, "names": names, "compressed": size});
    let summary =
        || format!("{file} is fine: {machines} machine(s), {ports} port(s), {names} name(s)\n");
    print_coloured(json, &result, summary, |palette, line| palette.ok(line))
}

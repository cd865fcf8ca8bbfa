//! `cias gateway`: the commands around `router.toml`.

use std::ffi::{OsStr, OsString};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::Result;
use cias_gateway::edit::{RowAction, RowSelector, Setting};
use cias_gateway::forwards::ForwardTable;
use cias_gateway::load::LoadedRouter;
use cias_gateway::render::RenderedFiles;
use cias_gateway::{
    ROUTER_TOML_PATH, appliance, change, edit, load, names, script, store, working_copy,
};
use cias_host::outcome::ErrorClass;
use cias_host::runner::HostRunner;
use cias_host::system::{Sysroot, System};
use cias_site::{InterfaceAddress, values};
use clap::{Args, Subcommand};
use serde_json::json;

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
    /// Add, change or remove a guest
    ///
    /// The guest's address and ports follow from its ID: 101 has 10.0.1.1 and the ports 101xx.
    /// Needs root.
    #[command(after_long_help = change_help(&[
        "cias gateway vm add 101 --domain www.example.com",
        "cias gateway vm set 101 --set services.rdp.enable=true",
        "cias gateway vm remove 101",
    ]))]
    Vm {
        #[command(flatten)]
        editing: EditArgs,
        /// The guest's ID, or its address
        vmid: String,
        /// The public DNS name
        #[arg(long, value_name = "NAME")]
        domain: Option<String>,
        /// The guest's MAC address, if it is to get its IP address by DHCP
        #[arg(long)]
        mac: Option<String>,
        /// A WAN address of its own, with all ports
        #[arg(long, value_name = "IP")]
        direct: Option<String>,
    },
    /// Add, change or remove a NAS
    ///
    /// Each NAS in site.toml is there automatically. Needs root.
    #[command(after_long_help = change_help(&["cias gateway nas add store --ip 10.253.1.1 --domain nas.example.com"]))]
    Nas {
        #[command(flatten)]
        editing: EditArgs,
        /// The host name of the NAS
        name: String,
        /// The IP address in the LAN
        #[arg(long)]
        ip: Option<String>,
        /// The public DNS name
        #[arg(long, value_name = "NAME")]
        domain: Option<String>,
    },
    /// Add, change or remove a redirect from a name to a URL
    #[command(after_long_help = change_help(&["cias gateway redirect add old.example.com --url https://www.example.org"]))]
    Redirect {
        #[command(flatten)]
        editing: EditArgs,
        /// The name
        domain: String,
        /// The target; if it has no path, the request's path is appended
        #[arg(long)]
        url: Option<String>,
    },
    /// Add, change or remove a DNS name for any address
    #[command(after_long_help = change_help(&["cias gateway dns add mail.example.com --ip 192.168.56.250"]))]
    Dns {
        #[command(flatten)]
        editing: EditArgs,
        /// The name
        domain: String,
        /// The IP address
        #[arg(long)]
        ip: Option<String>,
    },
    /// List the ten versions that are kept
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
        #[arg(long, value_parser = |text: &str| values::interface(text).map_err(|wanted| format!("wanted {wanted}")))]
        lan: Option<InterfaceAddress>,
        /// Who may reach port 22 until then
        #[arg(long, default_value_t = load::DEFAULT_MASTER_VIP)]
        master: Ipv4Addr,
    },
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

/// The options of all commands that change an entry.
#[derive(Debug, Args)]
pub struct EditArgs {
    /// What to do
    action: RowAction,
    /// Give any key of the row a value, as meta.contact=Anna or port=8080
    #[arg(long, value_name = "KEY=VALUE", value_parser = edit::parse_setting)]
    set: Vec<Setting>,
    /// Delete a key, so that its default applies
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
    /// Only edit this file, and apply nothing
    #[arg(long)]
    file: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

impl EditArgs {
    /// Changes `row`; `named` are the keys that have options of their own.
    fn run(
        self,
        system: &System,
        row: &RowSelector,
        named: &[(&str, Option<String>)],
    ) -> Result<()> {
        let named = named
            .iter()
            .filter_map(|(key, text)| Some(((*key).to_owned(), Some(text.as_ref()?.into()))));
        let settings: Vec<Setting> = named
            .chain(self.set)
            .chain(self.unset.into_iter().map(|key| (key, None)))
            .collect();

        let verb = match (self.action, settings.is_empty()) {
            (RowAction::Set, true) => {
                return Err(ErrorClass::Usage
                    .error("found nothing to set, wanted an option such as --set KEY=VALUE"));
            }
            (RowAction::Remove, false) => {
                return Err(ErrorClass::Usage.error(
                    "found keys beside remove, wanted none: set with --unset deletes a key",
                ));
            }
            (RowAction::Add, _) => "add",
            (RowAction::Set, _) => "set",
            (RowAction::Remove, _) => "remove",
        };

        let edit = |text: &str| edit::edit_row(text, self.action, row, &settings);
        let done = if let Some(file) = &self.file {
            change::edit_plain_file(file, edit)?
        } else {
            system.root.require_root("cias gateway")?;
            change::edit(system, &format!("{verb} {row}"), edit)?
        };
        print(self.output.json, &done, || done.to_string())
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
        GatewayCommand::Table(reading) => {
            let router = reading.load(root)?.router;
            let table = ForwardTable::of(&router);
            print(reading.output.json, &table, || table.to_string())
        }
        GatewayCommand::Hosts { inside, reading } => print_hosts(root, &reading, inside),
        GatewayCommand::Apply(reading) => print_change(
            reading.output.json,
            &change::apply(system, &reading.path(root))?,
        ),
        GatewayCommand::Vm {
            editing,
            vmid,
            domain,
            mac,
            direct,
        } => editing.run(
            system,
            &RowSelector::guest(&vmid)?,
            &[("domain", domain), ("mac", mac), ("direct", direct)],
        ),
        GatewayCommand::Nas {
            editing,
            name,
            ip,
            domain,
        } => editing.run(
            system,
            &RowSelector::nas(&name)?,
            &[("ip", ip), ("domain", domain)],
        ),
        GatewayCommand::Redirect {
            editing,
            domain,
            url,
        } => editing.run(system, &RowSelector::redirect(&domain)?, &[("url", url)]),
        GatewayCommand::Dns {
            editing,
            domain,
            ip,
        } => editing.run(system, &RowSelector::record(&domain)?, &[("ip", ip)]),
        GatewayCommand::Versions(output) => print_versions(root, output),
        // Printed unfiltered, because it must stay the exact file.
        GatewayCommand::Show { version } => Ok(std::io::Write::write_all(
            &mut std::io::stdout(),
            working_copy::text_for_editing(root, version)?.as_bytes(),
        )?),
        GatewayCommand::Rollback { version, output } => {
            print_change(output.json, &change::rollback(system, version)?)
        }
        GatewayCommand::Status(output) => {
            let status = change::GatewayStatus::read(root)?;
            print(output.json, &status, || status.to_string())
        }
        GatewayCommand::Run { lan, master } => {
            appliance::service::run(system, lan.unwrap_or(load::DEFAULT_LAN_ADDRESS), master)
        }
        GatewayCommand::Adopt => {
            let version = appliance::adopt(system, std::io::stdin().lock())?;
            let done = change::ChangeOutcome {
                version: Some(version),
                changed: true,
            };
            print_change(false, &done)
        }
        GatewayCommand::Script { name, args } => {
            let (code, line) = script::run(system, &name, &args, std::io::stdin().lock());
            print(false, &(), || format!("{line}\n"))?;
            // The scripts have exit codes of their own.
            std::process::exit(code.into())
        }
    }
}

fn print_change(json: bool, done: &change::ChangeOutcome) -> Result<()> {
    print(json, done, || done.to_string())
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

fn check(system: &System, reading: &ReadArgs) -> Result<()> {
    let path = reading.path(&system.root);
    let json = reading.output.json;
    let file = path.display().to_string();
    let LoadedRouter { router, warnings } =
        match load::validate_text(&file, &load::read_text(&path)?) {
            Ok(loaded) => loaded,
            Err(findings) => {
                print(
                    json,
                    &json!({"ok": false, "findings": findings}),
                    String::new,
                )?;
                return Err(load::findings_error(&file, &findings));
            }
        };

    for warning in &warnings {
        log::warn!("{warning}");
    }

    let machines = router.machines.len();
    let ports = ForwardTable::of(&router).forwards.len();
    let names = names::public_records(&router).len();
    let result = json!({"ok": true, "findings": [], "warnings": warnings, "machines": machines, "ports": ports, "names": names});
    let summary =
        || format!("{file} is fine: {machines} machine(s), {ports} port(s), {names} name(s)\n");
    print_coloured(json, &result, summary, |palette, line| palette.ok(line))
}

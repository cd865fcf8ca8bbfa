//! `cias gateway vm|nas|redirect|dns`: the commands that change one entry.

use std::path::PathBuf;

use anyhow::Result;
use cias_gateway::edit::{RowAction, RowSelector, Setting};
use cias_gateway::{change, edit, guest_nic};
use cias_host::outcome::ErrorClass;
use cias_host::system::System;
use clap::{Args, Subcommand};
use toml_edit::Value;

use super::{change_help, print_display};
use crate::cli::OutputArgs;

#[derive(Debug, Subcommand)]
pub enum EditCommand {
    /// Add, change or remove a guest
    ///
    /// The guest's address and ports follow from its ID: 101 has 10.0.1.1 and the ports 101xx.
    /// `add` takes the MAC address from the guest's configuration in Proxmox VE, unless you give
    /// --mac, --unset mac or --file. Needs root.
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
        /// The guest's MAC address, if it is to get its IP address by DHCP; `auto` looks it up in
        /// Proxmox VE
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
    /// Add, change or remove the DNS records of a name
    #[command(after_long_help = change_help(&[
        "cias gateway dns add mail.example.com --ip 192.168.56.250",
        "cias gateway dns add example.com --mx mail.example.com --txt 'v=spf1 mx -all'",
        "cias gateway dns add blog.example.com --cname www.example.com",
    ]))]
    Dns {
        #[command(flatten)]
        editing: EditArgs,
        /// The name
        domain: String,
        /// The IP address
        #[arg(long)]
        ip: Option<String>,
        /// The name that this one is an alias of
        #[arg(long, value_name = "NAME")]
        cname: Option<String>,
        /// The mail server, as NAME or "PRIORITY NAME"; may be repeated
        #[arg(long, value_name = "SERVER")]
        mx: Vec<String>,
        /// The text of a TXT record; may be repeated
        #[arg(long, value_name = "TEXT")]
        txt: Vec<String>,
    },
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
    /// Whether `--set` or `--unset` names `key`.
    fn mentions(&self, key: &str) -> bool {
        self.set.iter().any(|(set, _)| set == key) || self.unset.iter().any(|unset| unset == key)
    }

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
                    .error("there is nothing to set: add an option such as --set KEY=VALUE"));
            }
            (RowAction::Remove, false) => {
                return Err(ErrorClass::Usage
                    .error("remove takes no keys: to delete a single key, use set with --unset"));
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
        print_display(self.output.json, &done)
    }
}

pub(super) fn dispatch(system: &System, command: EditCommand) -> Result<()> {
    match command {
        EditCommand::Vm {
            editing,
            vmid,
            domain,
            mac,
            direct,
        } => {
            let row = RowSelector::guest(&vmid)?;
            let mac = choose_mac(system, &editing, &vmid, mac)?;
            let named = [("domain", domain), ("mac", mac), ("direct", direct)];
            editing.run(system, &row, &named)
        }
        EditCommand::Nas {
            editing,
            name,
            ip,
            domain,
        } => editing.run(
            system,
            &RowSelector::nas(&name)?,
            &[("ip", ip), ("domain", domain)],
        ),
        EditCommand::Redirect {
            editing,
            domain,
            url,
        } => editing.run(system, &RowSelector::redirect(&domain)?, &[("url", url)]),
        EditCommand::Dns {
            mut editing,
            domain,
            ip,
            cname,
            mx,
            txt,
        } => {
            editing.set.extend(string_or_list("mx", &mx));
            editing.set.extend(string_or_list("txt", &txt));
            let row = RowSelector::record(&domain)?;
            editing.run(system, &row, &[("ip", ip), ("cname", cname)])
        }
    }
}

/// The setting for an option that may be repeated, if it was given.
fn string_or_list(key: &str, texts: &[String]) -> Option<Setting> {
    let value: Value = match texts {
        [] => return None,
        [only] => only.into(),
        several => several.iter().collect(),
    };
    Some((key.to_owned(), Some(value)))
}

/// The MAC address for a guest's entry: the `given` one, or the one in Proxmox VE.
fn choose_mac(
    system: &System,
    editing: &EditArgs,
    guest: &str,
    given: Option<String>,
) -> Result<Option<String>> {
    let is_requested = given.as_deref() == Some("auto");
    // A plain file may be for another site.
    let is_implied = given.is_none()
        && editing.action == RowAction::Add
        && editing.file.is_none()
        && !editing.mentions("mac");
    if !is_requested && !is_implied {
        return Ok(given);
    }

    system.root.require_root("cias gateway")?;
    let vmid = edit::parse_guest(guest)?.number();
    match guest_nic::lan_mac(&system.root, vmid) {
        Ok(mac) => {
            log::info!("guest {vmid} has the MAC address {mac}");
            Ok(Some(mac.to_string()))
        }
        Err(error) if is_requested => Err(ErrorClass::BadInput.error(format!(
            "--mac auto: {error:#}: give the MAC address itself"
        ))),
        Err(error) => {
            log::info!(
                "{error:#}, so the entry has no MAC address. For DHCP, run `cias gateway vm set {vmid} \
                 --mac auto` on a node later"
            );
            Ok(None)
        }
    }
}

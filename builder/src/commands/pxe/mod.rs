//! `cias-builder pxe`: servers install over the network.

mod args;
mod boot_check;
mod create;
mod dhcp_monitor;
mod dhcp_request;
mod directory;
mod dnsmasq;
mod dnsmasq_log;
mod events;
mod handler;
mod interface;
mod layout;
mod memory;
mod menu;
mod neighbours;
mod older_directory;
mod ownership;
mod pxelinux;
mod serve;
mod server_list;
mod tftp_root;
mod unattended_boot;

use std::path::Path;

use anyhow::Result;
use cias_host::interrupt::Interrupt;
use cias_host::mac::Mac;

pub use self::args::PxeArgs;
use self::args::{AllowArgs, PxeCommand};
use self::directory::NetbootDir;
use crate::io::{output, quote};

pub(crate) fn run(args: &PxeArgs) -> Result<()> {
    match (&args.command, &args.iso, &args.out) {
        (Some(PxeCommand::Serve(serve_args)), ..) => {
            serve::serve(serve_args, &Interrupt::install()?)
        }
        (Some(PxeCommand::Allow(allow_args)), ..) => {
            output::print_text(&allow_servers(allow_args)?)
        }
        (None, Some(iso), Some(out)) => create_directory(args, iso, out),
        // clap requires both.
        (None, ..) => anyhow::bail!("neither an ISO nor --out was given"),
    }
}

fn create_directory(args: &PxeArgs, iso: &Path, out: &Path) -> Result<()> {
    let directory = create::create(args, iso, out)?;

    if directory.firmwares.has_uefi() {
        output::note("turn Secure Boot off for a network boot: the firmware would refuse iPXE");
    }
    if args.json {
        return output::print_json(&directory);
    }
    output::print_text(&format!(
        "{}: build {}, each server needs {} MiB of memory and loads {} MiB\nnext: {} pxe serve {} --interface IF --allow MAC\n",
        out.display(),
        directory.build_id,
        directory.memory_mib,
        directory.loaded_bytes >> 20,
        quote::own_command(),
        quote::path(out)
    ))
}

/// `pxe allow`: lets servers install, even those that have before. Returns the user's message.
fn allow_servers(args: &AllowArgs) -> Result<String> {
    let directory = NetbootDir::open(&args.directory)?;
    let macs: Vec<String> = args.macs.iter().map(Mac::to_string).collect();

    record_allowed(&directory, &macs, args)
        .map_err(|error| ownership::explain_permission_error(&args.directory, error))?;

    let warning = if args.reinstall {
        "; ALL DATA ON THEIR SYSTEM DISKS IS LOST"
    } else {
        ""
    };
    Ok(format!(
        "{} may install at the next boot from the network{warning}\n",
        macs.join(", ")
    ))
}

fn record_allowed(directory: &NetbootDir, macs: &[String], args: &AllowArgs) -> Result<()> {
    tftp_root::create(directory)?;
    directory.server_list().update(|servers| {
        for mac in macs {
            let server = servers.entry(mac.clone()).or_default();
            server.allow(args.reinstall, args.times);
        }
    })?;
    tftp_root::write_installed_signal(directory)
}

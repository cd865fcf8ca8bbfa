//! `cias-builder pxe`: servers install over the network.

mod boot_check;
pub mod directory;
mod dnsmasq;
mod events;
mod handler;
mod http;
mod memory;
mod menu;
mod neighbours;
mod serve;
pub(crate) mod server_list;

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use cias_host::interrupt::Interrupt;
use cias_host::mac::Mac;
use clap::{Args, Subcommand};

use crate::io::progress::Progress;
use crate::io::{output, quote};

/// Arguments of `pxe`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct PxeArgs {
    /// What to do with a directory that was made
    #[command(subcommand)]
    pub command: Option<PxeCommand>,
    /// An ISO that `build` made
    #[arg(value_name = "ISO", required = true)]
    pub iso: Option<PathBuf>,
    /// The directory to make
    #[arg(long, value_name = "DIR", required = true)]
    pub out: Option<PathBuf>,
    /// Replace DIR if `pxe` made it, with its list of servers
    #[arg(long)]
    pub force: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
    /// The static cias-firstboot, at most 8 MiB [default: the one that this program holds]
    #[arg(long, value_name = "PATH")]
    pub firstboot: Option<PathBuf>,
}

/// The commands for a directory.
#[derive(Debug, Subcommand)]
pub enum PxeCommand {
    /// Answer servers that boot from the network, until Ctrl-C
    ///
    /// Works alongside the network's own DHCP server. A server on the list installs itself once.
    /// After that it boots its own system, even if the network stays first in its boot order.
    /// Prints a line for each event. Needs root, dnsmasq-base, ipxe, pxelinux, syslinux-common,
    /// grub-common and grub-pc-bin.
    #[command(after_long_help = "\
Exit codes: 0 ended by Ctrl-C; 1 not root, or a port is taken; 3 no such directory
or interface; 4 a program is missing; 6 the directory is served already.

Examples:
  cias-builder pxe serve netboot --interface eth0 --allow 52:54:00:12:34:56
  cias-builder pxe serve netboot --interface eth0 --open 30m")]
    Serve(ServeArgs),
    /// Let servers install, even those that have before; works while `serve` runs
    ///
    /// Without --reinstall, a server whose disk has the installed system boots that.
    #[command(after_long_help = "\
Exit codes: 0 they may; 3 no such directory, or its list is damaged.

Examples:
  cias-builder pxe allow netboot 52:54:00:12:34:56
  cias-builder pxe allow netboot --reinstall 52:54:00:12:34:56")]
    Allow(AllowArgs),
}

/// Arguments of `pxe serve`.
#[derive(Debug, Args)]
pub struct ServeArgs {
    /// The directory that `pxe` made
    #[arg(value_name = "DIR")]
    pub(crate) folder: PathBuf,
    /// The network interface to the servers; nothing is answered on others
    #[arg(long, value_name = "IF")]
    pub(crate) interface: String,
    /// Let the server with this MAC address install, or `site` for all that the site file lists;
    /// may be given several times
    #[arg(long, value_name = "MAC", value_parser = parse_allowed)]
    pub allow: Vec<AllowedServers>,
    /// Let every server install that boots within this time, such as 30m
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub open: Option<Duration>,
    /// Port of the web server; GRUB's own network boot finds only 80
    #[arg(long, value_name = "N", default_value_t = 80, value_parser = clap::value_parser!(u16).range(1..))]
    pub port: u16,
    /// Lease these addresses, on a network without a DHCP server
    #[arg(long, value_name = "FIRST-LAST", value_parser = parse_dhcp_range)]
    pub dhcp: Option<(Ipv4Addr, Ipv4Addr)>,
    /// Don't use the iPXE in the firmware of the server with this MAC address; may be given several
    /// times
    ///
    /// Use this if that iPXE hangs or lacks HTTP. The server then gets another iPXE.
    #[arg(long, value_name = "MAC", value_parser = server_list::parse_mac)]
    pub(crate) without_ipxe: Vec<Mac>,
    /// Load the image with pxelinux on the server with this MAC address; may be given several times
    ///
    /// Use this for a NIC that iPXE has no driver for. pxelinux uses the firmware's driver, which
    /// can be slow.
    #[arg(long, value_name = "MAC", value_parser = server_list::parse_mac)]
    pub(crate) pxelinux: Vec<Mac>,
    /// Print events as lines of JSON
    #[arg(long)]
    pub json: bool,
}

/// Arguments of `pxe allow`.
#[derive(Debug, Args)]
pub struct AllowArgs {
    /// The directory that `pxe` made
    #[arg(value_name = "DIR")]
    pub(crate) folder: PathBuf,
    /// The servers' MAC addresses
    #[arg(value_name = "MAC", required = true, value_parser = server_list::parse_mac)]
    pub macs: Vec<Mac>,
    /// Install even over a finished installation: ALL DATA ON THE SYSTEM DISK IS LOST
    #[arg(long)]
    pub reinstall: bool,
    /// Give them the site's data up to N times, so that they start over by themselves after a power
    /// cut
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    pub times: u8,
}

/// A value of `--allow`.
#[derive(Clone, Copy, Debug)]
pub enum AllowedServers {
    /// All servers that the site file lists.
    OfSite,
    One(Mac),
}

fn parse_allowed(text: &str) -> Result<AllowedServers, String> {
    if text == "site" {
        Ok(AllowedServers::OfSite)
    } else {
        server_list::parse_mac(text).map(AllowedServers::One)
    }
}

fn parse_dhcp_range(text: &str) -> Result<(Ipv4Addr, Ipv4Addr), String> {
    let parsed = text
        .split_once('-')
        .and_then(|(first, last)| Some((first.parse().ok()?, last.parse().ok()?)));
    parsed
        .filter(|(first, last)| first <= last)
        .ok_or_else(|| format!("found {text:?}, wanted two addresses such as 10.0.0.10-10.0.0.50"))
}

pub(crate) fn run(args: &PxeArgs) -> Result<()> {
    match (&args.command, &args.iso, &args.out) {
        (Some(PxeCommand::Serve(serve_args)), ..) => {
            serve::serve(serve_args, &Interrupt::install()?)
        }
        (Some(PxeCommand::Allow(allow_args)), ..) => {
            output::print_text(&serve::allow_servers(allow_args)?)
        }
        (None, Some(iso), Some(out)) => {
            let firstboot = args.firstboot.as_deref();
            let request = directory::NetbootRequest {
                iso,
                out,
                force: args.force,
                firstboot,
            };
            let folder = directory::create(&request, Progress::new(), &Interrupt::install()?)?;
            if args.json {
                return output::print_json(&folder);
            }
            output::print_text(&format!(
                "{}: build {}, each server needs {} MiB of memory and loads {} MiB\nnext: {} pxe serve {} --interface IF --allow MAC\n",
                out.display(),
                folder.build_id,
                folder.memory_mib,
                folder.loaded_bytes >> 20,
                quote::own_command(),
                quote::path(out)
            ))
        }
        // clap requires both.
        (None, ..) => anyhow::bail!("found neither an ISO nor --out"),
    }
}

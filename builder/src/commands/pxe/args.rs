//! The command line of `cias-builder pxe`.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use cias_host::mac::Mac;
use clap::{Args, Subcommand};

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
    /// Replace DIR if `pxe` made it; its list of servers is kept
    #[arg(long)]
    pub force: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
    /// The static cias-firstboot, at most 64 MiB [default: the one that came with this program]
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
    /// Prints a line for each DHCP, TFTP and HTTP request, with the reason if it is not answered.
    /// Needs root, dnsmasq, iPXE and GRUB for BIOS. Proxmox VE 9 also boots under UEFI, without
    /// Secure Boot, and needs GRUB for UEFI too.
    #[command(after_long_help = "\
Exit codes: 0 ended by Ctrl-C; 1 not root, or a port is taken; 3 the directory is
missing or incomplete, or the interface, its address or the range cannot be used;
4 a program is missing; 6 the directory is served already.

Examples:
  cias-builder pxe serve netboot --interface eth0 --allow 52:54:00:12:34:56
  cias-builder pxe serve netboot --interface eth0 --open 30m
  cias-builder pxe serve netboot --interface eth0 --allow site --dhcp 10.0.0.10-10.0.0.99")]
    Serve(ServeArgs),
    /// Let servers install, even those that have before; works while `serve` runs
    ///
    /// Without --reinstall, a server whose disk has the installed system boots that.
    #[command(after_long_help = "\
Exit codes: 0 they may; 1 the directory is another user's; 3 no such directory,
or its list is damaged.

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
    pub(crate) directory: PathBuf,
    /// The network interface to the servers; nothing is answered on others
    #[arg(long, value_name = "IF")]
    pub(crate) interface: String,
    /// Serve at this one of the interface's IPv4 addresses [default: the one in the network of
    /// --dhcp, or else the first outside 169.254.0.0/16]
    #[arg(long, value_name = "IP")]
    pub(crate) address: Option<Ipv4Addr>,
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
    /// Lease these addresses, on a network without a DHCP server; they must be in the interface's
    /// network
    #[arg(long, value_name = "FIRST-LAST", value_parser = parse_dhcp_range)]
    pub dhcp: Option<(Ipv4Addr, Ipv4Addr)>,
    /// Don't use the iPXE in the firmware of the server with this MAC address; may be given several
    /// times
    ///
    /// Use this if that iPXE hangs or lacks HTTP. The server then gets another iPXE. Only for a BIOS.
    #[arg(long, value_name = "MAC", value_parser = parse_mac)]
    pub(crate) without_ipxe: Vec<Mac>,
    /// Load the image with pxelinux on the server with this MAC address; may be given several times
    ///
    /// Use this for a NIC that iPXE has no driver for. pxelinux uses the firmware's driver, which
    /// can be slow. Only for a BIOS.
    #[arg(long, value_name = "MAC", value_parser = parse_mac)]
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
    pub(crate) directory: PathBuf,
    /// The servers' MAC addresses
    #[arg(value_name = "MAC", required = true, value_parser = parse_mac)]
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

fn parse_mac(text: &str) -> Result<Mac, String> {
    text.trim()
        .parse()
        .map_err(|error| format!("{text:?}: {error}"))
}

fn parse_allowed(text: &str) -> Result<AllowedServers, String> {
    if text == "site" {
        Ok(AllowedServers::OfSite)
    } else {
        parse_mac(text).map(AllowedServers::One)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mac_addresses_are_accepted() {
        for spelling in ["52-54-00-AB-cd-01", "525400ABCD01", "5254.00ab.cd01"] {
            assert_eq!(
                parse_mac(spelling).unwrap().to_string(),
                "52:54:00:ab:cd:01"
            );
        }
        for wrong in [
            "",
            "52:54:00:ab:cd",
            "52:54:00:ab:cd:0g",
            "52:54:00:ab:cd:01:02",
        ] {
            assert!(parse_mac(wrong).is_err(), "{wrong}");
        }
    }
}

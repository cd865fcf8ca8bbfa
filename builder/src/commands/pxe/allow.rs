//! `cias-builder pxe allow`: lets servers install, even those that have before.

use anyhow::Result;
use cias_host::mac::Mac;

use super::args::AllowArgs;
use super::directory::NetbootDir;
use super::{ownership, tftp_root};

/// Changes the list of servers, and returns the message for the user.
pub(crate) fn allow_servers(args: &AllowArgs) -> Result<String> {
    let directory = NetbootDir::open(&args.directory)?;
    let macs: Vec<String> = args.macs.iter().map(Mac::to_string).collect();

    update_directory(&directory, &macs, args)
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

fn update_directory(directory: &NetbootDir, macs: &[String], args: &AllowArgs) -> Result<()> {
    tftp_root::create(directory)?;
    directory.server_list().update(|servers| {
        for mac in macs {
            let server = servers.entry(mac.clone()).or_default();
            server.allow(args.reinstall, args.times);
        }
    })?;
    tftp_root::write_installed_signal(directory)
}

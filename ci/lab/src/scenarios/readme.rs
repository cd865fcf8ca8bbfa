//! The README's steps from the builder to a cluster that outlives its Master. Here the servers are
//! containers, so the ISO's packages are installed without its installer.

use std::path::Path;

use anyhow::{Context, Result};
use cias_platform::Platform;
use toml_edit::{DocumentMut, value};

use crate::context::Lab;
use crate::net::LabNetwork;
use crate::rack::{self, Rack};
use crate::shell_blocks;
use crate::site::{self, LabSite, ROOT_PASSWORD};

/// The ISO that the README's commands make.
pub(crate) const ISO_NAME: &str = "cluster.iso";

/// The quickstart's router, which the lab stands in for.
const ROUTER: &str = "192.168.1.1";

/// Writes a file on the shared storage, and fails unless its chunk has two copies.
const WRITE_FILE: &str = "rm -f /mnt/mfs/a/kept; seq 99999 | dd of=/mnt/mfs/a/kept conv=fsync && mfsfileinfo /mnt/mfs/a/kept | grep 'copy 2'";

/// Reads that file back, and writes another one.
pub(super) const READ_AND_WRITE: &str =
    "seq 99999 | cmp - /mnt/mfs/a/kept && echo later | dd of=/mnt/mfs/a/$(hostname) conv=fsync";

const IS_GREEN: &str = "status=$(cias status); echo \"$status\"; [[ $status = OK* ]]";

/// The block of the README that makes an ISO.
pub(crate) fn quick_start_commands() -> Result<String> {
    let block = shell_blocks::read_document("README.md")?
        .into_iter()
        .find(|block| block.text.contains("cias-builder init"))
        .context("no block of README.md runs `cias-builder init`")?;
    Ok(block.text)
}

/// The user gives the quickstart's answers, and takes every other default.
pub(crate) fn answer_prompt(screen: &str) -> Option<String> {
    if screen.contains("The servers' gateway") && screen.ends_with(": ") {
        return Some(format!("{ROUTER}/24"));
    }
    if screen.contains("The servers' addresses") && screen.ends_with(": ") {
        return Some("192.168.1.11..192.168.1.19".to_owned());
    }
    let answers = [
        ("password for all nodes: ", ROOT_PASSWORD),
        ("Once more: ", ROOT_PASSWORD),
        ("mail address: ", "admin@example.com"),
        ("change later [example.com]: ", "home.arpa"),
        ("change later [cluster]: ", "home"),
        ("(yes/no) ", "yes"),
        ("]: ", ""),
    ];
    answers
        .iter()
        .find(|(question, _)| screen.ends_with(question))
        .map(|(_, typed)| (*typed).to_owned())
}

/// Forms the quickstart's cluster of three from the ISO and the site file in `directory`.
pub(crate) fn form_cluster<'n>(
    lab: &'n Lab,
    net: &'n LabNetwork,
    name: &'n str,
    directory: &Path,
) -> Result<Rack<'n>> {
    rack::image::install(lab, &directory.join(ISO_NAME), directory)?;
    let files = LabSite::in_directory(directory);
    let mut site: DocumentMut = std::fs::read_to_string(&files.file)?.parse()?;
    site::open_to_lab(&mut site, &files.key)?;
    // The lab has no DNS that could name a mail server.
    site["notify"]["relay"] = value(rack::MAIL_RELAY);

    let mut rack = Rack::with_site(lab, net, name, directory.to_owned(), site)?;
    rack.change_lab_address("add", ROUTER)?;
    for _ in 0..3 {
        rack.add_server()?.power_on()?;
    }
    rack.wait_until_joined(3)?;
    rack.wait_on_each(match lab.platform() {
        Platform::Pve3 => "dpkg-query --show cias-moosefs cias-keepalived",
        Platform::Pve9 => "dpkg-query --show cias-moosefs keepalived",
    })?;
    rack.wait_for_mail(&["was created"])?;
    Ok(rack)
}

/// Waits until the status of each node is the quickstart's.
pub(crate) fn wait_until_green(rack: &Rack) -> Result<()> {
    rack.wait_on_each(IS_GREEN)?;
    let rows = [
        "pve1  192.168.1.11",
        "pve2  192.168.1.12",
        "pve3  192.168.1.13",
    ];
    rack.servers[0].run_expecting("cias status", 0, &rows)?;
    rack.note("a green cluster of 3");
    Ok(())
}

/// Writes a file on the shared storage, and waits until any node could take over. Returns the
/// Master's index.
pub(crate) fn prepare_failover(rack: &Rack) -> Result<usize> {
    let master = rack.wait_for_holder_of_vip()?;
    rack.wait_on(master, WRITE_FILE)?;
    rack.wait_on_each("cias check-master")?;
    Ok(master)
}

/// Cuts the Master's power, and waits until the others have that file again. Returns the new
/// Master's index.
pub(crate) fn kill_master(rack: &Rack, master: usize) -> Result<usize> {
    rack.servers[master].power_off()?;

    let successor = rack.wait_for_holder_of_vip()?;
    rack.wait_on_each(READ_AND_WRITE)?;
    rack.note(&format!(
        "server {successor} has taken over from server {master}, and the file is whole"
    ));
    Ok(successor)
}

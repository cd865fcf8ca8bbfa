//! `ci/demo cluster`: three nodes in containers, which stay up until Ctrl-C.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_host::interrupt::Interrupt;
use cias_status_page::token::PageToken;
use toml_edit::{DocumentMut, value};

use super::control::{ControlSocket, DemoReply, DemoRequest};
use super::relay;
use crate::context::Lab;
use crate::harness::cluster::NODE_ADDRESSES;
use crate::net::LabNetwork;
use crate::rack::{self, NODE_NAMES, Rack, STATUS_PAGE_PORT};
use crate::{cache, ceph, site};

const NAME: &str = "demo-cluster";

/// How often requests and Ctrl-C are looked for.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const INSTRUCTIONS: &str = "\
As root in another terminal, in this directory:
  ci/demo shell 2        opens a shell on the second server; try `cias status` and `cias doctor`
  ci/demo kill-master    cuts the Master's power
  ci/demo power-on       powers it on again
  ci/demo add            plugs in a fourth server
Ctrl-C stops the cluster, and removes its disks.";

/// Builds an ISO, starts three nodes from it, and serves requests until Ctrl-C. `work` is the
/// directory of the control socket.
pub fn run_cluster(lab: &Lab, work: &Path, uses_ceph: bool) -> Result<()> {
    let control = ControlSocket::bind(work)?;
    let directory = lab.directory.join("demo-cluster-iso");
    let (site, nodes) = if uses_ceph {
        (
            ceph::build_disks(lab, &directory, ceph::CephSite::Plain, "none")?,
            ceph::NODE_ADDRESSES.as_slice(),
        )
    } else {
        (build_disks(lab, &directory)?, NODE_ADDRESSES.as_slice())
    };

    let interrupt = Interrupt::install()?;
    let net = LabNetwork::new()?;
    let mut rack = Rack::with_site(lab, &net, NAME, directory.clone(), site)?;
    if uses_ceph {
        rack.change_lab_address("add", ceph::ROUTER)?;
    }
    for _ in NODE_ADDRESSES {
        rack.add_server()?.power_on()?;
    }

    let page = relay::start(&net, status_page_addresses(rack.vip(), nodes)?)?;
    let site_key = rack.site["site"]["secrets"]["key"].as_str();
    let token = PageToken::of_site(site_key.context("finding the site key")?)?;
    let link = token.link(&format!("http://{page}/"));
    println!(
        "\nThree servers are forming a cluster, which takes a few minutes. Watch them at\n\n  \
         {link}\n\n{INSTRUCTIONS}"
    );

    while interrupt.check().is_ok() {
        // This also boots the servers that have asked for a reboot.
        for server in &rack.servers {
            server.is_on()?;
        }
        control.answer(|request| handle(&mut rack, &request))?;
        std::thread::sleep(POLL_INTERVAL);
    }

    println!("\nStopping the servers.");
    drop(rack);
    cache::remove(&directory)
}

/// Builds an ISO, and installs its packages on the disks that each server gets a copy of. Returns
/// the site file.
fn build_disks(lab: &Lab, directory: &Path) -> Result<DocumentMut> {
    cache::remove(directory)?;
    let site = site::make(&lab.programs, directory, |site| {
        site["role"]["founder"]["serial"] = value("LAB-0");
        site["notify"]["relay"] = value(rack::MAIL_RELAY);
        rack::admit_lab_to_status_page(site);
    })?;

    eprintln!("lab: building the ISO");
    let iso = directory.join("cluster.iso");
    site::remaster(&lab.programs, &lab.base, &site, &iso)?;

    eprintln!("lab: installing its packages");
    rack::image::install(lab, &iso, directory)?;
    Ok(std::fs::read_to_string(&site.file)?.parse()?)
}

/// The VIP, and then the nodes, which answer while there is no Master.
fn status_page_addresses(vip: &str, nodes: &[&str]) -> Result<Vec<SocketAddr>> {
    let mut addresses = Vec::new();
    for address in [vip].iter().chain(nodes) {
        addresses.push(SocketAddr::new(address.parse()?, STATUS_PAGE_PORT));
    }
    Ok(addresses)
}

fn handle(rack: &mut Rack, request: &DemoRequest) -> Result<DemoReply> {
    let count = rack.servers.len();
    let done = match *request {
        DemoRequest::Shell { server } => {
            ensure!(
                (1..=count).contains(&server),
                "the servers are 1 to {count}"
            );
            let server = &rack.servers[server - 1];
            ensure!(
                server.is_on()?,
                "that server is off: run `ci/demo power-on`"
            );

            let shell = server.shell_command("cd && TERM=xterm exec bash --login")?;
            return Ok(DemoReply::Execute(
                shell.program().to_owned(),
                shell.arguments().to_vec(),
            ));
        }
        DemoRequest::KillMaster => {
            let holders = rack.holders_of_vip();
            let master = *holders
                .first()
                .context("there is no Master at the moment")?;
            rack.servers[master].power_off()?;
            format!("server {} has lost its power", master + 1)
        }
        DemoRequest::PowerOn => {
            for server in &rack.servers {
                if !server.is_on()? {
                    server.power_on()?;
                }
            }
            format!("all {count} servers are on")
        }
        DemoRequest::Add => {
            ensure!(
                count < NODE_NAMES.len(),
                "the demo has room for only {count} servers"
            );
            rack.add_server()?.power_on()?;
            format!("server {} is booting, and will join by itself", count + 1)
        }
    };
    Ok(DemoReply::Done(done))
}

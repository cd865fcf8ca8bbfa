//! Three nodes of an earlier release get today's package one by one, while they write and run a guest.

use anyhow::{Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::fleet::Fleet;
use super::services_snapshots::{self, Environment};
use super::snapshots::{self, NODES};
use super::{Lab, failover, manual};
use crate::phases::Phases;
use crate::site::{self, Programs};
use crate::soak::guests::creation;

/// Where `ci/upgrade` puts the earlier programs.
const EARLIER: &str = "target/lab/earlier";

/// The founder stays the Master with the same metadata server, and hands over once all nodes vote.
pub fn upgrade(lab: &Lab) -> Result<()> {
    let earlier = std::path::absolute(EARLIER)?;
    let programs =
        Programs { builder: earlier.join("cias-builder"), firstboot: earlier.join("cias-firstboot") };
    ensure!(programs.builder.exists(), "found no programs in {EARLIER}: run `ci/upgrade COMMIT`");
    let old = Lab {
        folder: lab.folder.join("earlier"),
        base: lab.base.clone(),
        programs,
        processor: lab.processor,
    };
    let iso = old.folder.join("new.iso");
    site::remaster(&lab.programs, &lab.base, &site::make(&lab.programs, &old.folder, |_| ())?, &iso)?;
    let package = STANDARD.encode(manual::package(&iso)?);

    let fleet = Fleet::saved(
        &old,
        &services_snapshots::template(&old)?,
        "upgrade",
        ("saved", 3),
        |fleet, guests| {
            let _environment = Environment::start(fleet)?;
            services_snapshots::up(fleet, guests, &NODES, &mut Phases::begin())
        },
    )?;
    let _environment = Environment::start(&fleet)?;
    let mut guests = fleet.start(0..3)?;
    failover::start_writers(&fleet)?;
    let (founder, server) = (fleet.node(NODES[0]), "mfsmaster test 2>&1");
    let before = founder.ask(server)?;
    fleet.node(NODES[2]).ask(&creation(101, "a_mfs", "/root"))?;
    for address in [NODES[1], NODES[0], NODES[2]] {
        founder.ask("[ ! -e /var/lib/cias/votes ]")?;
        fleet.node(address).told("base64 -d >/root/cias.deb && dpkg -i /root/cias.deb", &package)?;
        snapshots::holds(
            &fleet,
            &mut guests,
            address,
            "[ -e /run/cias/guard.json ] && cias run",
            "upgraded node",
        )?;
        failover::writers_go_on(&fleet, &mut guests)?;
    }
    for address in NODES {
        let votes = "cias status | grep 'pve-rack-a-0-1 is the Master in reign 1; 3 of 3 voters are heard; watchdog armed'";
        snapshots::holds(&fleet, &mut guests, address, votes, "vote of all nodes")?;
    }
    founder.equals(server, &before)?;
    founder.ask("cias switch pve-rack-a-1-1")?;
    failover::writers_go_on(&fleet, &mut guests)?;
    fleet
        .node(NODES[2])
        .ask("qm status 101 | grep running && ! grep 'frozen were {1' /var/log/cias/master.log")?;
    NODES[1..].iter().try_for_each(|address| {
        founder.told("md5sum -c", &fleet.node(address).ask("cat /root/written")?).map(drop)
    })
}

//! Forecasts for people: several lines for one server, or a line for each of several.

use cias_host::text;

use super::machine::{MasterForecast, NicForecast, ServerForecast};
use crate::commands::check::describe_node;

pub(crate) fn format_forecasts(machines: &[ServerForecast]) -> String {
    let lines = match machines {
        [machine] => full_report(machine),
        machines => machines.iter().flat_map(summary).collect(),
    };
    lines.iter().map(|line| text::line(line) + "\n").collect()
}

/// One line for a server, and its warnings.
fn summary(machine: &ServerForecast) -> Vec<String> {
    let what = match (&machine.refusal, &machine.system) {
        (None, Some(system)) => {
            let data = machine.data.iter().filter(|disk| disk.is_used()).count();
            let names: Vec<&str> = machine
                .nics
                .iter()
                .filter(|port| port.unused.is_none())
                .map(|port| port.name.as_str())
                .collect();
            let disks = if data == 1 { "disk" } else { "disks" };
            let mirror = machine
                .second_system
                .as_ref()
                .map_or_default(|second| format!(", mirrored on {}", second.name));
            format!(
                "{}{mirror}, with {}; {data} data {disks}; bond0 of {}; {}",
                system.name,
                machine.filesystem,
                names.join(", "),
                describe_identity(machine)
            )
        }
        (refusal, _) => format!("REFUSED: {}", refusal.as_deref().unwrap_or_default()),
    };
    let mut lines = vec![format!("{}: {what}", machine.facts)];
    for sentence in warnings(machine) {
        lines.push(format!("  warning: {sentence}"));
    }
    lines
}

/// Everything that is known about a server, each line with a label.
fn full_report(machine: &ServerForecast) -> Vec<String> {
    let firmware = &machine.machine;
    let names = [&firmware.vendor, &firmware.product]
        .into_iter()
        .flatten()
        .cloned();
    let serial = firmware
        .serial
        .iter()
        .map(|serial| format!("serial {serial:?}"));
    let identity: Vec<String> = names.chain(serial).collect();
    let identity = if identity.is_empty() {
        "without a name or serial number".into()
    } else {
        identity.join(" ")
    };
    let mut lines = vec![format!("machine   {identity}")];
    for line in &machine.disks {
        lines.push(format!("disk      {line}"));
    }

    if let Some(refusal) = &machine.refusal {
        lines.push(format!("REFUSED   {refusal}"));
    }
    for system in machine.system.iter().chain(&machine.second_system) {
        let name = &system.name;
        let holds = system
            .holds
            .as_ref()
            .map_or_default(|what| format!(", which holds {what}"));
        lines.push(format!("system    ALL DATA ON {name}{holds} WOULD BE LOST"));
    }
    if machine.system.is_some() {
        lines.push(format!("system    it would get {}", machine.filesystem));
    }
    for group in machine.system.iter().flat_map(|system| &system.groups) {
        lines.push(format!(
            "system    its volume group {group} would be stopped"
        ));
    }

    for disk in &machine.data {
        let fate = match (&disk.mount_point, &disk.reason) {
            _ if disk.osd && disk.formatted => "erased, and given to Ceph as an OSD".to_owned(),
            _ if disk.osd => "an OSD, kept as it is, and used only by its own Ceph".to_owned(),
            (Some(point), _) if disk.formatted => format!("formatted, and mounted at {point}"),
            (Some(point), _) => format!("this site's own, mounted at {point} as it is"),
            (None, _) if disk.formatted => "erased, and put into the ZFS pool".to_owned(),
            (None, reason) => format!("left alone, {}", reason.as_deref().unwrap_or_default()),
        };
        lines.push(format!("data      {}: {fate}", disk.name));
    }

    for port in &machine.nics {
        let NicForecast { name, mac, .. } = port;
        let driver = port
            .driver
            .as_ref()
            .map_or_default(|driver| format!(", {driver}"));
        let fate = match &port.unused {
            Some(why) => format!("not used, {why}"),
            None if port.probed => "in bond0 if it reaches the LAN".to_owned(),
            None => "in bond0".to_owned(),
        };
        lines.push(format!("port      {name}, {mac}{driver}: {fate}"));
    }
    for sentence in warnings(machine) {
        lines.push(format!("warning   {sentence}"));
    }

    lines.push(format!("node      {}", describe_identity(machine)));
    if let Some(master) = &machine.master {
        lines.push(format!("Master    {}", describe_master_chances(master)));
    }

    for sentence in &machine.unknown {
        lines.push(format!("unknown   {sentence}"));
    }
    lines
}

fn warnings(machine: &ServerForecast) -> impl Iterator<Item = &String> {
    let about_ceph = machine.ceph.iter().flat_map(|ceph| &ceph.warnings);
    let unmatched = machine
        .unmatched_ports
        .iter()
        .chain(&machine.unmatched_disks);
    unmatched.chain(about_ceph)
}

fn describe_identity(machine: &ServerForecast) -> String {
    match (&machine.node, &machine.name) {
        (Some(identity), _) => describe_node(identity, &machine.other_addresses),
        (None, Some(name)) => format!("{name} at the next free address, which the Master gives"),
        (None, None) => "the next free address and name, which the Master gives".to_owned(),
    }
}

fn describe_master_chances(master: &MasterForecast) -> String {
    if master.pinned {
        "yes, role.founder names it".to_owned()
    } else if master.possible {
        format!(
            "if the servers elect it, with priority {}; then it is {} at {}",
            master.priority, master.identity.fqdn, master.identity.address
        )
    } else {
        format!("no: {}", master.obstacles.join("; "))
    }
}

//! Forecasts for people: several lines for one server, or a line for each of several.

use cias_host::text::write_line;

use super::machine::{Forecast, Master, Port};

pub fn show(machines: &[Forecast]) -> String {
    match machines {
        [machine] => whole(machine),
        machines => machines.iter().map(brief).collect(),
    }
}

/// One line for a server.
fn brief(machine: &Forecast) -> String {
    let mut text = String::new();
    let what = match (&machine.refusal, &machine.system) {
        (None, Some(system)) => {
            let data = machine
                .data
                .iter()
                .filter(|disk| disk.point.is_some())
                .count();
            let names: Vec<&str> = bonded(machine).map(|port| port.name.as_str()).collect();
            let disks = if data == 1 { "disk" } else { "disks" };
            format!(
                "{}; {data} data {disks}; bond0 of {}; {}",
                system.name,
                names.join(", "),
                node(machine)
            )
        }
        (refusal, _) => format!("REFUSED: {}", refusal.as_deref().unwrap_or_default()),
    };
    add(&mut text, format_args!("{}: {what}", machine.facts));
    text
}

/// Everything that is known about a server, each line with a label.
fn whole(machine: &Forecast) -> String {
    let mut text = String::new();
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
    add(&mut text, format_args!("machine   {identity}"));
    for line in &machine.disks {
        add(&mut text, format_args!("disk      {line}"));
    }

    if let Some(refusal) = &machine.refusal {
        add(&mut text, format_args!("REFUSED   {refusal}"));
    }
    if let Some(system) = &machine.system {
        let holds = system
            .holds
            .as_ref()
            .map_or(String::new(), |what| format!(", which holds {what}"));
        add(
            &mut text,
            format_args!("system    ALL DATA ON {}{holds} WOULD BE LOST", system.name),
        );
        for group in &system.groups {
            add(
                &mut text,
                format_args!("system    its volume group {group} would be stopped"),
            );
        }
    }

    for disk in &machine.data {
        let fate = match (&disk.point, &disk.reason) {
            (Some(point), _) if disk.formatted => format!("formatted, and mounted at {point}"),
            (Some(point), _) => format!("this site's own, mounted at {point} as it is"),
            (None, reason) => format!("left alone, {}", reason.as_deref().unwrap_or_default()),
        };
        add(&mut text, format_args!("data      {}: {fate}", disk.name));
    }

    for port in &machine.ports {
        let Port {
            name,
            mac,
            driver,
            unused,
        } = port;
        let driver = driver
            .as_ref()
            .map_or(String::new(), |driver| format!(", {driver}"));
        let fate = unused
            .as_ref()
            .map_or("in bond0".to_owned(), |why| format!("not used, {why}"));
        add(
            &mut text,
            format_args!("port      {name}, {mac}{driver}: {fate}"),
        );
    }

    add(&mut text, format_args!("node      {}", node(machine)));
    if let Some(master) = &machine.master {
        add(&mut text, format_args!("Master    {}", chances(master)));
    }

    for sentence in &machine.unknown {
        add(&mut text, format_args!("unknown   {sentence}"));
    }
    text
}

fn bonded(machine: &Forecast) -> impl Iterator<Item = &Port> {
    machine.ports.iter().filter(|port| port.unused.is_none())
}

fn node(machine: &Forecast) -> String {
    machine.node.as_ref().map_or_else(
        || "the next free address and name, which the Master gives".to_owned(),
        |identity| format!("{} at {}", identity.fqdn, identity.address),
    )
}

fn chances(master: &Master) -> String {
    let identity = || format!("{} at {}", master.place.fqdn, master.place.address);
    match master {
        Master { pinned: true, .. } => "yes, role.founder names it".to_owned(),
        Master {
            possible: true,
            priority,
            ..
        } => {
            format!(
                "if the servers elect it, with priority {priority}; then it is {}",
                identity()
            )
        }
        Master { obstacles, .. } => format!("no: {}", obstacles.join("; ")),
    }
}

fn add(text: &mut String, line: std::fmt::Arguments) {
    // Writing to a string cannot fail.
    let _ = write_line(text, line);
}

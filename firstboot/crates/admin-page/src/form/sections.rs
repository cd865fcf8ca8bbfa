//! The fields of each table's form. Their keys are those of docs/gateway/reference.md.

use cias_gateway::load::{
    self, ACCESS_LEVELS, AccessLevel, PROTOCOLS, REDIRECT_CODES, SCHEMES, ServiceDefaults,
};
use serde::Serialize;

use super::field::Control::{Lines, Number, Paragraph, Text, Words, YesOrNo};
use super::field::{Field, PORTS_KEY};
use crate::tables::{EntryTable, NODES, REDIRECTS, VMS};

/// A card of the form.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Section {
    /// Selects the card's layout.
    id: &'static str,
    title: &'static str,
    hint: &'static str,
    /// Each line is a service or a port. Other sections have only one.
    pub(super) lines: Vec<FieldLine>,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct FieldLine {
    name: String,
    pub(super) fields: Vec<Field>,
}

impl Section {
    pub(super) fn new(
        id: &'static str,
        title: &'static str,
        hint: &'static str,
        fields: Vec<Field>,
    ) -> Self {
        let name = String::new();
        Self {
            id,
            title,
            hint,
            lines: vec![FieldLine { name, fields }],
        }
    }
}

/// The empty form of `table`, with room for `port_count` additional ports.
pub(super) fn sections(table: &EntryTable, port_count: usize) -> Vec<Section> {
    if table.has_ports {
        vec![
            identity(table),
            public_names(table),
            services(table),
            additional_ports(port_count),
            notes(table),
        ]
    } else if *table == REDIRECTS {
        vec![redirect(), notes(table)]
    } else {
        vec![dns_record(), notes(table)]
    }
}

fn enable() -> Field {
    Field::checkbox("enable", "Enabled", true)
        .with_hint("A disabled entry is kept, but has no effect.")
}

fn identity(table: &EntryTable) -> Section {
    let mac =
        Field::new("mac", "MAC address", Text).with_hint("This NIC gets the LAN address by DHCP.");

    let mut fields = if *table == VMS {
        vec![
            Field::new("vmid", "VMID", Number)
                .required()
                .with_hint("Such as 101 or 10501."),
            mac,
            Field::new("direct", "Dedicated WAN address", Text).with_hint(
                "Opens all ports, to everybody whom the access level of the names admits.",
            ),
        ]
    } else {
        vec![
            Field::new("node", "Host name", Text).required(),
            Field::new("ip", "LAN address", Text).required(),
            mac,
            Field::new("legacy", "Second LAN name", Text).with_hint("It may contain dots."),
        ]
    };
    fields.push(enable());
    fields.push(
        Field::checkbox("publish", "Published", true)
            .with_hint("Has forwarded ports and public names."),
    );
    Section::new("identity", "General", "", fields)
}

fn public_names(table: &EntryTable) -> Section {
    let default_level = if *table == VMS { "public" } else { "admin" };
    let default_port = if *table == NODES { "8006" } else { "80 or 443" };

    let fields = vec![
        Field::new("domain", "Name", Text)
            .with_domain_names()
            .with_hint("Such as www.example.com or *.example.com."),
        Field::new("aliases", "Other names", Words)
            .with_domain_names()
            .with_hint("Separated by commas."),
        Field::choice("level", "Access level", ACCESS_LEVELS).with_default(default_level),
        Field::choice("scheme", "Scheme in the LAN", SCHEMES)
            .with_default(if *table == NODES { "https" } else { "http" })
            .with_hint("With none, the name is only in DNS."),
        Field::new("port", "Port in the LAN", Number).with_default(default_port),
        Field::new("redirect_to_https", "Redirect to HTTPS", YesOrNo),
    ];
    let hint = "The proxy passes requests for these names on.";
    Section::new("names", "Public names", hint, fields)
}

fn services(table: &EntryTable) -> Section {
    Section {
        id: "services",
        title: "Services",
        hint: "A WAN port is the last two digits within the block of ports, or a free port from 1024 to 10099.",
        lines: load::service_defaults(table.name)
            .iter()
            .map(service)
            .collect(),
    }
}

fn service(defaults: &ServiceDefaults) -> FieldLine {
    let key = |key: &str| format!("services.{}.{key}", defaults.name);
    // A web port is at least as strict as the entry's names.
    let default_level = match defaults.level {
        AccessLevel::Public => "as names",
        level => level.name(),
    };

    let fields = vec![
        Field::checkbox(key("enable"), defaults.name, defaults.is_enabled),
        Field::new(key("ext"), "WAN port", Number).with_default(&defaults.wan_digits.to_string()),
        Field::new(key("int"), "LAN port", Number).with_default(&defaults.lan_port.to_string()),
        Field::choice(key("proto"), "Protocol", PROTOCOLS).with_default("tcp"),
        Field::choice(key("secure"), "Access level", ACCESS_LEVELS).with_default(default_level),
        Field::checkbox(key("log"), "Log", false),
    ];
    FieldLine {
        name: format!("Service {}", defaults.name),
        fields,
    }
}

fn additional_ports(count: usize) -> Section {
    Section {
        id: "ports",
        title: "Additional ports",
        hint: "A count above 1 forwards a range. Clear a line to remove its port.",
        lines: (0..count).map(additional_port).collect(),
    }
}

fn additional_port(index: usize) -> FieldLine {
    let key = |key: &str| format!("{PORTS_KEY}.{index}.{key}");
    let fields = vec![
        Field::new(key("name"), "Name", Text),
        Field::new(key("ext"), "WAN port", Number),
        Field::new(key("int"), "LAN port", Number),
        Field::new(key("count"), "Count", Number).with_default("1"),
        Field::choice(key("proto"), "Protocol", PROTOCOLS).with_default("tcp"),
        Field::choice(key("secure"), "Access level", ACCESS_LEVELS).with_default("admin"),
        Field::checkbox(key("log"), "Log", false),
    ];
    FieldLine {
        name: format!("Additional port {}", index + 1),
        fields,
    }
}

fn redirect() -> Section {
    let fields = vec![
        Field::new("domain", "Name", Text)
            .with_domain_names()
            .required()
            .with_hint("Such as old.example.com or *.example.com."),
        Field::new("url", "Target URL", Text)
            .with_domain_names()
            .required(),
        Field::choice("code", "HTTP status", REDIRECT_CODES).with_default("302"),
        Field::new("append_path", "Append the request's path", YesOrNo)
            .with_hint("By default only if the URL has no path."),
        enable(),
    ];
    Section::new("redirect", "General", "", fields)
}

fn dns_record() -> Section {
    let fields = vec![
        Field::new("domain", "Name", Text)
            .with_domain_names()
            .required()
            .with_hint("Such as mail.example.com or *.example.com."),
        Field::new("ip", "Address (A)", Text),
        Field::new("cname", "Alias of (CNAME)", Text)
            .with_domain_names()
            .with_hint("Excludes the other types."),
        Field::new("mx", "Mail servers (MX)", Lines)
            .with_domain_names()
            .with_hint("One on each line, such as 10 mail.example.com."),
        Field::new("txt", "Texts (TXT)", Lines).with_hint("One on each line, without quotes."),
        enable(),
    ];
    Section::new("record", "General", "", fields)
}

fn notes(table: &EntryTable) -> Section {
    let mut fields = vec![
        Field::new("meta.contact", "Contact", Text),
        Field::new("meta.email", "Mail address", Text),
        Field::new("meta.expiry", "Expiry", Text)
            .with_default("NEVER")
            .with_hint("A day such as 2027-03-01. An expired entry stays active."),
        Field::new("meta.description", "Description", Paragraph),
        Field::new("meta.files", "Links and files", Lines).with_hint("One on each line."),
    ];
    if table.has_ports {
        fields.extend([
            Field::new("meta.location", "Location", Text),
            Field::new("meta.os", "Operating system", Text),
            Field::new("meta.cpu", "CPU", Text),
            Field::new("meta.ram", "Memory", Text),
            Field::new("meta.disk", "Disk", Text),
        ]);
    }
    Section::new("notes", "Notes", "", fields)
}

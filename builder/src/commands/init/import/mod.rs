//! `init --from`: turns Proxmox's answer file, which describes one server, into options of `init`
//! and keys of a site. An option that the user gave wins over the file.

mod answer_file;
mod disk;

use std::path::Path;

use answer_file::{AnswerFile, ImportNote};
use anyhow::Result;
use cias_site::tables::KnownNames;
use cias_site::{keys, ports, values};
use toml_edit::Value;

use super::args::InitArgs;
use super::names::NodeNames;
use super::network::SiteAddresses;
use super::questions::hash_password;
use crate::source::site_fit::SiteTarget;

/// The shortest password that both Proxmox's installer and `init` accept.
const MIN_PASSWORD_BYTES: usize = 8;

const OTHER_FILESYSTEM: &str = "the site's file system has no such setting";

/// What to do about a key that a site lacks, by the start of the key.
const ADVICE: [(&str, &str); 9] = [
    ("global.fqdn.", "the names come from --names"),
    (
        "global.subscription-key",
        "give each node its own key in a [[site.secrets.subscription]]",
    ),
    (
        "network.filter.",
        "each server finds the NICs that reach the LAN; network.ports can choose others",
    ),
    (
        "disk-setup.filter.",
        "[install.disk] has no such filter, so ANOTHER DISK may be erased: check with `match`",
    ),
    ("disk-setup.lvm.", OTHER_FILESYSTEM),
    ("disk-setup.zfs.", OTHER_FILESYSTEM),
    ("disk-setup.btrfs.", OTHER_FILESYSTEM),
    (
        "first-boot.",
        "save the script beside the site file, and name it in a [[hook]]",
    ),
    (
        "post-installation-webhook.",
        "call the URL from a [[hook]], or wait with `watch --until-nodes`",
    ),
];

/// A key of the site for which `init` has no option.
pub(crate) struct ImportedKey {
    pub(crate) section: &'static str,
    pub(crate) key: &'static str,
    pub(crate) value: Value,
}

struct Importer<'a> {
    file: AnswerFile,
    args: &'a mut InitArgs,
    keys: Vec<ImportedKey>,
}

/// Fills the open options of `args` from the file at `path`. Returns the site's further keys, and
/// what was not taken over.
pub(super) fn import(
    path: &Path,
    args: &mut InitArgs,
    target: &SiteTarget,
) -> Result<(Vec<ImportedKey>, Vec<ImportNote>)> {
    let mut importer = Importer {
        file: AnswerFile::read(path)?,
        args,
        keys: Vec::new(),
    };
    importer.import_host_name();
    importer.import_settings(&target.names);
    importer.import_login()?;
    importer.import_network();
    let filesystem = importer.import_filesystem(target.family.platform().site_version());
    importer.import_system_disk(filesystem);
    importer.import_layout(filesystem);
    Ok((importer.keys, importer.file.into_notes(advice_for)))
}

fn advice_for(key: &str) -> &'static str {
    let found = ADVICE.iter().find(|(start, _)| key.starts_with(start));
    found.map_or("a site has no such setting", |(_, advice)| advice)
}

fn fill_option(option: &mut Option<String>, value: Option<String>) {
    *option = option.take().or(value);
}

impl Importer<'_> {
    fn set(&mut self, section: &'static str, key: &'static str, value: impl Into<Value>) {
        self.keys.push(ImportedKey {
            section,
            key,
            value: value.into(),
        });
    }

    fn import_host_name(&mut self) {
        const KEY: &str = "global.fqdn";

        let domain = self
            .file
            .take_text("global.fqdn.domain", values::node_domain);
        fill_option(&mut self.args.domain, domain);
        let parts = self.file.take_text(KEY, |text| {
            let (host, domain) = text.split_once('.').ok_or("a name with its domain")?;
            Ok((host.to_ascii_lowercase(), values::node_domain(domain)?))
        });
        let Some((host, domain)) = parts else {
            return;
        };

        self.args.domain.get_or_insert(domain);
        if self.args.names.names.is_some() {
            return;
        }
        let Some(_) = self.file.accept(KEY, NodeNames::parse(&host)) else {
            return;
        };
        if !host.ends_with(|c: char| c.is_ascii_digit()) {
            self.file.note(KEY, format!("the servers are called {host}1, {host}2 and so on; [[nodes.machine]] can name each"));
        }
        self.args.names.names = Some(host);
    }

    fn import_settings(&mut self, known: &KnownNames) {
        let file = &mut self.file;
        let mail = file.take_text("global.mailto", values::mail_or_local);
        let timezone = file.take_text("global.timezone", |text| known.timezone(text));
        let keyboard = file.take_text("global.keyboard", |text| known.keyboard(text));
        let country = file.take_text("global.country", |text| {
            let wanted = format!("a country that {} knows", known.source);
            values::accept_if(known.countries.contains(text), text, &wanted)
        });
        let reboot_mode = file.take_text(
            "global.reboot-mode",
            values::one_of(&["reboot", "power-off"]),
        );

        fill_option(&mut self.args.mail, mail);
        fill_option(&mut self.args.timezone, timezone);
        fill_option(&mut self.args.keyboard, keyboard);
        if let Some(country) = country {
            self.set("site", "country", country);
        }
        if let Some(mode) = reboot_mode {
            self.set("install", "power_off", mode == "power-off");
        }
    }

    fn import_login(&mut self) -> Result<()> {
        const SSH_KEYS: &str = "global.root-ssh-keys";

        let hash = self
            .file
            .take_text("global.root-password-hashed", values::root_password_hash);
        let password = self.file.take_text("global.root-password", |text| {
            values::accept_if(
                text.len() >= MIN_PASSWORD_BYTES,
                text,
                "at least eight characters",
            )
        });
        if self.args.password_hash_file.is_none() {
            let own_hash = password.as_deref().map(hash_password).transpose()?;
            fill_option(&mut self.args.password_hash, hash.or(own_hash));
        }

        let mut accepted = Vec::new();
        for (index, key) in self.file.take_list(SSH_KEYS).iter().enumerate() {
            let place = format!("{SSH_KEYS}[{index}]");
            accepted.extend(self.file.accept(&place, keys::login_key(key.trim())));
        }
        if !accepted.is_empty() {
            self.set("site", "ssh_keys", Value::from_iter(accepted));
        }
        Ok(())
    }

    fn import_network(&mut self) {
        let file = &mut self.file;
        file.take_text(
            "network.source",
            values::one_of(&["from-answer", "from-dhcp"]),
        );
        let own = file.take_text("network.cidr", values::interface);
        let router = file.take_text("network.gateway", values::address);
        let dns = file.take_text("network.dns", values::address);
        let nic = file.take_text("network.filter.ID_NET_NAME", ports::nic_selector);

        if let Some((own, router)) = own.zip(router) {
            let gateway = format!("{router}/{}", own.network.prefix);
            let usable = if own.network.has_host_address(router) {
                SiteAddresses::for_gateway(&gateway).map(|_| gateway)
            } else {
                Err("a gateway inside the servers' network".to_owned())
            };
            fill_option(
                &mut self.args.gateway,
                file.accept("network.gateway", usable),
            );
            file.note(
                "network.cidr",
                "the server's own address is left out: all get theirs from --addresses, by default the highest of the gateway's /24",
            );
        }
        if self.args.gateway.is_none() {
            file.note("network", "nodes need fixed addresses in one subnet, and the file has none for them: give --gateway and --addresses, unless the default 10.0.0.0/8 is yours");
        }

        let dns = dns.filter(|dns| Some(*dns) != router);
        fill_option(&mut self.args.lan.dns, dns.map(|dns| dns.to_string()));
        if let Some(nic) = nic {
            self.set("network", "ports.only", Value::from_iter([nic.to_string()]));
        }
    }
}

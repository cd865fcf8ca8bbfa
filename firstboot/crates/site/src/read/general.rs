//! Reads `[site]` and the secrets, which may be in a file of their own.

use crate::reader::TableReader;
use crate::schema::Declaration;
use crate::schema::Effect::{AtInstallation, AtJoin, AtOnce, ByRotation, Never};
use crate::schema::declare;
use crate::shown::Disclosure;
use crate::{GeneralConfig, SiteSecrets, api_user, keys, proxmox, storage, values};

const WANTED_ROOT_HASH: &str = "the hash of root's password, as `openssl passwd -6` makes it";

const WANTED_SECRET: &str = "a secret as `cias-builder init` makes it";

const WANTED_PUBLIC_KEY: &str = "the public half of the key above it";

/// The contents of `site.secrets_file`.
#[derive(Clone, Default)]
pub(crate) struct SecretsFile {
    /// `site.root_password_hash`
    pub(crate) root_password_hash: Option<String>,
    /// `[site.secrets]`
    pub(crate) secrets: SiteSecrets,
    /// `notify.webhook`
    pub(crate) webhook: Option<String>,
    /// Where the secrets came from, if not from `site.secrets_file`.
    pub(crate) given_as: Option<String>,
}

impl SecretsFile {
    /// Stands in for a file that was not read, so that none of its keys is reported as missing.
    pub(crate) fn unreadable() -> Self {
        let relay_password = Some(String::new());
        let gateway_password_hash = Some(String::new());
        let secrets = SiteSecrets {
            relay_password,
            gateway_password_hash,
            is_placeholder: true,
            ..SiteSecrets::default()
        };
        Self {
            root_password_hash: Some(String::new()),
            secrets,
            ..Self::default()
        }
    }
}

/// Reads the secrets file, which must hold nothing else.
pub(crate) fn secrets_file(root: &TableReader) -> SecretsFile {
    let section = root.section("site");
    let root_password_hash = declare_root_password_hash(&section)
        .optional_secret(WANTED_ROOT_HASH, values::root_password_hash);
    let secrets = secrets(&section.section("secrets"));
    section.finish();

    let webhook = root.read_section("notify", super::notify::webhook);
    root.finish();
    SecretsFile {
        root_password_hash,
        secrets,
        webhook,
        given_as: None,
    }
}

pub(crate) fn declare_secrets_file<'a>(section: &'a TableReader) -> Declaration<'a> {
    declare(section, "secrets_file", AtOnce)
        .means("a second file in the same directory, which holds the secrets")
        .with_example("secrets.toml")
}

fn declare_root_password_hash<'a>(section: &'a TableReader) -> Declaration<'a> {
    declare(section, "root_password_hash", AtOnce).means("root's password on all nodes")
}

pub(super) fn general(
    section: &TableReader,
    secrets_file: Option<&SecretsFile>,
) -> (GeneralConfig, SiteSecrets) {
    let external_hash =
        secrets_file.and_then(|secrets_file| secrets_file.root_password_hash.clone());
    check_not_in_both_files(
        section,
        "root_password_hash",
        secrets_file.filter(|_| external_hash.is_some()),
    );
    check_not_in_both_files(section, "secrets", secrets_file);
    // `load` has already read the secrets file. A site that comes from plain text cannot have one.
    if declare_secrets_file(section).is_set() && secrets_file.is_none() {
        section.report_problem(
            "secrets_file",
            "a second file cannot be read here",
            "use a site file with the secrets merged into it, as `build` writes it",
        );
    }

    let general = GeneralConfig {
        root_password_hash: external_hash.unwrap_or_else(|| {
            declare_root_password_hash(section).secret(WANTED_ROOT_HASH, values::root_password_hash)
        }),
        cluster_name: declare(section, "cluster_name", Never)
            .means("name of the cluster")
            .text_or("DLLL-CIAS", values::cluster_name),
        domain: declare(section, "domain", Never)
            .means("DNS domain of the nodes; on Proxmox VE 9 it may be one label")
            .required("the DNS domain of the nodes", values::node_domain)
            .unwrap_or_default(),
        rack: declare(section, "rack", AtJoin)
            .means("the servers' rack, which becomes part of their names")
            .text_or("rack-a", values::dns_label),
        mail: declare(section, "mail", AtOnce)
            .means("the administrator's address, which receives root's mail")
            .required("the administrator's mail address", values::mail_or_local)
            .unwrap_or_default(),
        timezone: declare(section, "timezone", AtOnce)
            .means("time zone of the nodes")
            .text_or("Europe/Berlin", values::timezone),
        country: declare(section, "country", AtInstallation)
            .means(
                "country for the installer, which before Proxmox VE 9.1 chose the Debian mirror by \
                 it",
            )
            .text_or("de", values::country),
        keyboard: declare(section, "keyboard", AtInstallation)
            .means("keyboard layout of the console")
            .text_or("en-us", values::keyboard),
        ssh_keys: declare(section, "ssh_keys", AtOnce)
            .means("public keys that may log in as root")
            .showing(Disclosure::KeyType)
            .list(keys::login_key),
    };

    let secrets = match secrets_file {
        Some(secrets_file) => secrets_file.secrets.clone(),
        None => secrets(&section.section("secrets")),
    };
    (general, secrets)
}

/// Reports a secret that is set in both files.
pub(super) fn check_not_in_both_files(
    section: &TableReader,
    key: &'static str,
    other: Option<&SecretsFile>,
) {
    if let Some(other) = other
        && section.has(key)
    {
        let name = other.given_as.as_deref().unwrap_or("site.secrets_file");
        section.report_problem(
            key,
            format!("it is set both here and in {name}"),
            "remove it from one of the two files",
        );
    }
}

fn secrets(section: &TableReader) -> SiteSecrets {
    let secrets = SiteSecrets {
        key: declare(section, "key", ByRotation)
            .means("the site key, which signs messages between nodes and the site on the ISO")
            .secret(WANTED_SECRET, values::site_key),
        join_key: declare(section, "join_key", ByRotation)
            .means("the SSH key with which a server asks to be enrolled")
            .secret(WANTED_SECRET, keys::private_or_removed_key),
        join_key_public: declare(section, "join_key_public", ByRotation)
            .means("public half of `join_key`")
            .showing(Disclosure::KeyType)
            .required(WANTED_PUBLIC_KEY, keys::public_key)
            .unwrap_or_default(),
        enrol_host_key: declare(section, "enrol_host_key", ByRotation)
            .means("the SSH host key by which servers recognise the enrolment service")
            .secret(WANTED_SECRET, keys::private_key),
        enrol_host_key_public: declare(section, "enrol_host_key_public", ByRotation)
            .means("public half of `enrol_host_key`")
            .showing(Disclosure::KeyType)
            .required(WANTED_PUBLIC_KEY, keys::public_key)
            .unwrap_or_default(),
        vrrp_password: declare(section, "vrrp_password", ByRotation)
            .means("password in keepalived's messages")
            .secret(WANTED_SECRET, values::vrrp_password),
        relay_password: declare(section, "relay_password", AtOnce)
            .means("password of `notify.relay_user`; set both or neither")
            .reported_as("site.secrets.relay_password")
            .optional_secret(WANTED_SECRET, values::relay_password),
        gateway_password_hash: declare(section, "gateway_password_hash", AtOnce)
            .means("password of `gateway.admin`; without it the appliance has no such account")
            .reported_as("site.secrets.gateway_password_hash")
            .optional_secret(
                "a hash as `openssl passwd -6` makes it",
                values::password_hash,
            ),
        disk_key: declare(section, "disk_key", ByRotation)
            .means("identifies the site's data disks in place of `key`; `cias rotate` writes it")
            .reported_as("site.secrets.disk_key")
            .optional_secret(WANTED_SECRET, values::site_key),
        storage: storage::read_secrets(section),
        api_user: api_user::read_secrets(section),
        http_proxy: proxmox::read_http_proxy(section),
        subscription: proxmox::read_subscriptions(section),
        is_placeholder: false,
    };

    section.finish();
    keys::check_key_pairs(&secrets, section.findings());
    secrets
}

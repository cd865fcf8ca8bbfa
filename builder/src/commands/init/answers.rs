//! The values that only the user knows: from the options, or from questions at a terminal.

use std::fs::File;
use std::io::{IsTerminal, Read};
use std::path::Path;

use anyhow::Result;
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;
use cias_platform::installer;
use cias_site::ceph::CephRelease;
use cias_site::tables::KnownNames;
use cias_site::{Network, ProxmoxConfig, ProxmoxVersion, SystemFilesystem, values};
use toml_edit::Value;

use super::admin_networks;
use super::args::InitArgs;
use super::automatic::AutomaticAnswers;
use super::dialogue::Dialogue;
use super::disk::{self, SystemDiskRule};
use super::domain;
use super::gateway::GatewayAnswers;
use super::import::ImportedKey;
use super::login_keys;
use super::names::NameAnswers;
use super::network::{self, SiteAddresses};
use super::questions::{InitQuestion, Prompter, ask, parse_option, parse_yes_no};
use super::storage::{self, NfsExport, SharedStorage};
use super::terminal::TerminalSession;
use super::workstation;
use crate::io::quote;
use crate::payload::ceph::IsoVersions;
use crate::source::site_fit::SiteTarget;

const MAX_HASH_FILE_BYTES: u64 = 4096;

const MAIL_QUESTION: InitQuestion = InitQuestion {
    option: "--mail",
    prompt: "The administrator's mail address",
    default: None,
};
const GATEWAY_QUESTION: InitQuestion = InitQuestion {
    option: "--gateway",
    prompt: "The servers' gateway with the prefix of its network, such as 192.168.1.1/24",
    default: Some(network::DEFAULT_GATEWAY),
};
const TIMEZONE_QUESTION: InitQuestion = InitQuestion {
    option: "--timezone",
    prompt: "The time zone of the nodes, such as America/New_York or UTC",
    default: Some("Europe/Berlin"),
};
const KEYBOARD_QUESTION: InitQuestion = InitQuestion {
    option: "--keyboard",
    prompt: "The keyboard layout at the servers, such as de, fr or en-gb",
    default: Some("en-us"),
};
const REPOSITORY_QUESTION: InitQuestion = InitQuestion {
    option: "--repository",
    prompt: "Proxmox's package repository: no-subscription, or enterprise if you have a subscription",
    default: Some("no-subscription"),
};
const LICENCE_PROMPT: &str = "Have you read and do you accept the licence of Proxmox VE? (yes/no) ";

/// The values that only the user knows. One that is not given is empty, and becomes a finding.
pub(crate) struct SiteAnswers {
    pub(crate) domain: String,
    pub(crate) mail: String,
    pub(crate) root_hash: String,
    /// `None` leaves the keys to the answer file.
    pub(crate) ssh_keys: Option<Vec<String>>,
    pub(crate) version: Option<ProxmoxVersion>,
    pub(crate) addresses: SiteAddresses,
    /// Further keys of `[network]`.
    pub(crate) lan: Vec<(&'static str, Value)>,
    pub(crate) names: NameAnswers,
    pub(crate) filesystem: SystemFilesystem,
    pub(crate) system_disk: SystemDiskRule,
    pub(crate) erases_data: bool,
    pub(crate) storage: SharedStorage,
    pub(crate) ceph: Option<CephChoice>,
    pub(crate) backup_storage: Option<NfsExport>,
    pub(crate) repository: Option<String>,
    pub(crate) timezone: String,
    pub(crate) keyboard: String,
    /// The line of the site file that names the founder.
    pub(crate) founder: Option<String>,
    pub(crate) accepts_eula: bool,
    pub(crate) gateway: Option<GatewayAnswers>,
    pub(crate) admin_networks: Vec<Network>,
    pub(crate) automatic: AutomaticAnswers,
    pub(crate) imported: Vec<ImportedKey>,
    /// Whether the file leaves out defaults and examples.
    pub(crate) is_short: bool,
}

/// The password hashes that the options give.
pub(crate) struct PasswordHashes {
    root: Option<String>,
    gateway_admin: Option<String>,
}

/// Takes the values from the options, and asks for the others if there is a terminal.
pub(crate) fn collect_answers(
    args: &InitArgs,
    hashes: &PasswordHashes,
    imported: Vec<ImportedKey>,
    target: &SiteTarget,
    version: Option<ProxmoxVersion>,
    interrupt: &Interrupt,
) -> Result<SiteAnswers> {
    validate_options(args, target)?;
    let questions = choose_prompter(args, hashes, interrupt)?;
    let mut answers = resolve_all(&questions, args, hashes, imported, target, version)?;

    if let Prompter::Interactive(dialogue) = &questions {
        if dialogue.offer_details()? {
            answers = resolve_all(&questions, args, hashes, answers.imported, target, version)?;
        }
        if !answers.accepts_eula {
            answers.accepts_eula = ask(LICENCE_PROMPT, "", parse_yes_no)?;
        }
    }
    Ok(answers)
}

/// One round through all questions but that for the licence.
fn resolve_all(
    questions: &Prompter,
    args: &InitArgs,
    hashes: &PasswordHashes,
    imported: Vec<ImportedKey>,
    target: &SiteTarget,
    version: Option<ProxmoxVersion>,
) -> Result<SiteAnswers> {
    let founder = match &args.founder {
        Some(text) => Some(parse_option("--founder", text, parse_founder)?),
        None => None,
    };

    let root_hash = questions
        .password_hash("Root's password for all nodes: ", hashes.root.clone())?
        .unwrap_or_default();
    let ssh_keys = resolve_ssh_keys(questions, args, &imported, target)?;
    let mail = if args.mail.is_some() || questions.is_interactive() {
        questions.answer(&MAIL_QUESTION, args.mail.as_deref(), mail_parser(target))?
    } else {
        String::new()
    };
    domain::resolve(questions, args, &mail, args.gateway_vm.is_wanted(), target)?;
    let mut addresses = resolve_network(questions, args)?;
    let lan = args.lan.resolve(questions, addresses.router())?;
    let cluster_names = args.names.resolve(questions, &mut addresses)?;
    let (filesystem, system_disk) = resolve_system_disk(questions, args, target)?;
    let erases_data = system_disk.resolve_consent(questions, args.erase_data.as_deref())?;
    let (storage, backup_storage) = resolve_storages(questions, args, filesystem, target)?;
    let repository = resolve_repository(questions, args, &storage, target)?;
    let (timezone, keyboard) = resolve_locale(questions, args, &target.names)?;
    let gateway = if storage.is_ceph() {
        None
    } else {
        args.gateway_vm
            .resolve(questions, addresses.lan(), hashes.gateway_admin.clone())?
    };
    // A person who has chosen a gateway VM in the meantime is asked for the domain again.
    let domain = domain::resolve(questions, args, &mail, gateway.is_some(), target)?;
    let admin_networks = admin_networks::resolve(
        questions,
        args.admin_networks.as_deref(),
        &addresses,
        storage.uses_moosefs(),
    )?;
    let automatic = args.automatic.resolve(questions, target.family, version)?;
    // Scripts edit the comments of the full file.
    let is_for_a_person = questions.is_interactive() || args.from.is_some();

    Ok(SiteAnswers {
        domain,
        mail,
        root_hash,
        ssh_keys,
        version,
        addresses,
        lan,
        names: cluster_names,
        filesystem,
        system_disk,
        erases_data,
        ceph: choose_ceph(args, &storage)?,
        storage,
        backup_storage,
        repository,
        timezone,
        keyboard,
        founder,
        accepts_eula: args.accept_eula,
        gateway,
        admin_networks,
        automatic,
        imported,
        is_short: args.short || (is_for_a_person && !args.full),
    })
}

/// If all values without a default are given, nothing is asked: a script may run in a terminal, too.
fn choose_prompter(
    args: &InitArgs,
    hashes: &PasswordHashes,
    interrupt: &Interrupt,
) -> Result<Prompter> {
    let is_complete = hashes.root.is_some() && args.mail.is_some() && args.accept_eula;
    if !is_complete && std::io::stdin().is_terminal() && std::io::stderr().is_terminal() {
        let terminal = TerminalSession::begin(interrupt)?;
        Ok(Prompter::Interactive(Dialogue::new(terminal)))
    } else {
        Ok(Prompter::Unattended)
    }
}

/// No key is offered if the answer file has some.
fn resolve_ssh_keys(
    questions: &Prompter,
    args: &InitArgs,
    imported: &[ImportedKey],
    target: &SiteTarget,
) -> Result<Option<Vec<String>>> {
    if args.ssh_key.is_none() && imported.iter().any(|it| it.key == "ssh_keys") {
        return Ok(None);
    }
    login_keys::resolve(questions, args.ssh_key.as_deref(), target)
}

fn resolve_network(questions: &Prompter, args: &InitArgs) -> Result<SiteAddresses> {
    // A gateway VM serves only the default network.
    let proposal = if args.gateway_vm.is_wanted() {
        Some(network::DEFAULT_GATEWAY.to_owned())
    } else {
        workstation::gateway()
    };
    questions.answer(
        &questions.proposing(GATEWAY_QUESTION, proposal.as_deref()),
        args.gateway.as_deref(),
        SiteAddresses::for_gateway,
    )
}

/// The time zone and the keyboard.
fn resolve_locale(
    questions: &Prompter,
    args: &InitArgs,
    names: &KnownNames,
) -> Result<(String, String)> {
    let own = workstation::timezone(names);
    let question = questions.proposing(TIMEZONE_QUESTION, Some(&own));
    let timezone =
        questions.answer(&question, args.timezone.as_deref(), |it| names.timezone(it))?;

    let own = workstation::keyboard(names);
    let question = questions.proposing(KEYBOARD_QUESTION, Some(&own));
    let keyboard =
        questions.answer(&question, args.keyboard.as_deref(), |it| names.keyboard(it))?;
    Ok((timezone, keyboard))
}

/// Only the installer that takes an answer file accepts an address such as `root@pve`.
fn mail_parser(target: &SiteTarget) -> TextParser {
    if installer::of(target.family.platform()).takes_answer_file {
        values::mail_or_local
    } else {
        values::mail
    }
}

/// Parses the value of `--founder` into its line of the site file. The error says what is wanted.
fn parse_founder(text: &str) -> Result<String, String> {
    let (key, value) = match text.split_once('=') {
        Some(("mac", address)) => ("mac", values::mac(address)?),
        Some(("serial", number)) => ("serial", values::serial(number)?),
        _ => return Err("mac=ADDRESS or serial=NUMBER".to_owned()),
    };
    Ok(format!("founder.{key} = {}", Value::from(value)))
}

/// Only Proxmox VE 9 has a choice of file systems.
fn resolve_system_disk(
    questions: &Prompter,
    args: &InitArgs,
    target: &SiteTarget,
) -> Result<(SystemFilesystem, SystemDiskRule)> {
    let version = target.family.platform().site_version();
    let filesystem = if version == ProxmoxVersion::Pve9 {
        questions.answer(
            &disk::FILESYSTEM_QUESTION,
            args.filesystem.as_deref(),
            |text| disk::parse_filesystem(text, version),
        )?
    } else {
        SystemFilesystem::Ext4
    };

    let rule = SystemDiskRule::resolve(questions, args.system_disk.as_deref(), filesystem)?;
    Ok((filesystem, rule))
}

/// The shared storage, and the one for backups.
fn resolve_storages(
    questions: &Prompter,
    args: &InitArgs,
    filesystem: SystemFilesystem,
    target: &SiteTarget,
) -> Result<(SharedStorage, Option<NfsExport>)> {
    let parse = |text: &str| {
        let storage = SharedStorage::parse(text, target.family.platform().site_version())?;
        if storage.is_ceph() && args.gateway_vm.is_wanted() {
            return Err("another kind, because the gateway VM is backed up to MooseFS".to_owned());
        }
        if filesystem.is_zfs() && matches!(storage, SharedStorage::SystemVolume { .. }) {
            return Err("another kind, because system-disk needs --filesystem ext4".to_owned());
        }
        Ok(storage)
    };
    let shared = storage::resolve(questions, args.shared_storage.as_deref(), parse)?;
    let backups = shared.resolve_backups(questions, args.backup_storage.as_deref())?;
    Ok((shared, backups))
}

/// What the ISO allows of Ceph.
#[derive(Clone, Copy)]
pub(crate) struct CephChoice {
    pub(crate) release: CephRelease,
    pub(crate) has_cephfs: bool,
}

/// Without an ISO, the newest is assumed.
fn choose_ceph(args: &InitArgs, storage: &SharedStorage) -> Result<Option<CephChoice>> {
    if !storage.is_ceph() {
        return Ok(None);
    }
    let [.., release] = CephRelease::ALL;
    let mut choice = CephChoice {
        release,
        has_cephfs: true,
    };
    if let Some(iso) = &args.iso {
        let versions = IsoVersions::read(iso, &[])?;
        choice.release = versions.best_release().unwrap_or(release);
        choice.has_cephfs = versions.kernel_knows_keys();
    }
    Ok(Some(choice))
}

fn resolve_repository(
    questions: &Prompter,
    args: &InitArgs,
    storage: &SharedStorage,
    target: &SiteTarget,
) -> Result<Option<String>> {
    let given = args.repository.as_deref();
    let has_repositories = target.family.has_repositories();
    let is_asked = has_repositories && questions.is_interactive();
    if given.is_none() && !is_asked && !storage.is_ceph() {
        return Ok(None);
    }
    if !has_repositories {
        return Err(ErrorClass::BadInput
            .error("--repository is only for Proxmox VE 9: give its ISO with --iso"));
    }

    let parse = values::one_of(ProxmoxConfig::REPOSITORIES);
    questions
        .answer(&REPOSITORY_QUESTION, given, parse)
        .map(Some)
}

/// Refuses a wrong option before the person has answered any question.
fn validate_options(args: &InitArgs, target: &SiteTarget) -> Result<()> {
    let names = &target.names;
    MAIL_QUESTION.validate(args.mail.as_deref(), mail_parser(target))?;
    login_keys::resolve(&Prompter::Unattended, args.ssh_key.as_deref(), target)?;
    domain::resolve(&Prompter::Unattended, args, "", false, target)?;
    GATEWAY_QUESTION.validate(args.gateway.as_deref(), SiteAddresses::for_gateway)?;
    let filesystem = Prompter::Unattended.answer(
        &disk::FILESYSTEM_QUESTION,
        args.filesystem.as_deref(),
        |text| disk::parse_filesystem(text, target.family.platform().site_version()),
    )?;
    disk::DISK_QUESTION.validate(args.system_disk.as_deref(), |text| {
        if filesystem.is_mirror() {
            SystemDiskRule::parse_for_mirror(text)
        } else {
            // A person may still choose a mirror.
            SystemDiskRule::parse_for_mirror(text).or_else(|_| SystemDiskRule::parse(text))
        }
    })?;
    disk::ERASE_DATA_QUESTION.validate(args.erase_data.as_deref(), parse_yes_no)?;
    let (storage, _) = resolve_storages(&Prompter::Unattended, args, filesystem, target)?;
    resolve_repository(&Prompter::Unattended, args, &storage, target)?;
    // Only the default of --dns depends on the router.
    args.lan
        .resolve(&Prompter::Unattended, [192, 0, 2, 1].into())?;
    args.names.validate()?;
    TIMEZONE_QUESTION.validate(args.timezone.as_deref(), |text| names.timezone(text))?;
    KEYBOARD_QUESTION.validate(args.keyboard.as_deref(), |text| names.keyboard(text))?;
    args.automatic
        .resolve(&Prompter::Unattended, target.family, None)?;
    admin_networks::validate(args.admin_networks.as_deref())?;
    args.gateway_vm.validate()
}

/// The password hashes from the options, or from the files that the options name.
pub(crate) fn password_hashes(args: &InitArgs) -> Result<PasswordHashes> {
    let root = match (&args.password_hash, &args.password_hash_file) {
        (Some(hash), _) => Some(validate_hash(
            "--password-hash",
            hash,
            values::root_password_hash,
        )?),
        (None, Some(path)) => Some(read_hash(
            "--password-hash-file",
            path,
            values::root_password_hash,
        )?),
        (None, None) => None,
    };
    let gateway_admin = match &args.gateway_vm.admin_hash_file {
        Some(path) => Some(read_hash(
            "--gateway-vm-password-hash-file",
            path,
            values::password_hash,
        )?),
        None => None,
    };
    Ok(PasswordHashes {
        root,
        gateway_admin,
    })
}

type TextParser = fn(&str) -> Result<String, String>;

fn validate_hash(option: &str, text: &str, parse: TextParser) -> Result<String> {
    parse(text.trim()).map_err(|wanted| {
        // The text may be the password itself, so it must not be shown.
        ErrorClass::BadInput.error(format!(
            "{option}: the value (not shown) is invalid: give {wanted}"
        ))
    })
}

/// The hash in a file, a pipe, or standard input for `-`.
fn read_hash(option: &str, path: &Path, parse: TextParser) -> Result<String> {
    let mut text = String::new();
    let read = if path == Path::new("-") {
        std::io::stdin()
            .take(MAX_HASH_FILE_BYTES)
            .read_to_string(&mut text)
    } else {
        File::open(path).and_then(|file| file.take(MAX_HASH_FILE_BYTES).read_to_string(&mut text))
    };
    read.map_err(|error| {
        let shown = quote::shown(path);
        ErrorClass::BadInput.error(format!(
            "{option}: cannot read {shown} ({error}): name a file with the hash, or - for \
             standard input"
        ))
    })?;
    validate_hash(option, &text, parse)
}

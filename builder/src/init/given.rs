//! The values that only the user knows: from the options, or from questions at a terminal.

use std::fs::File;
use std::io::{IsTerminal, Read};
use std::path::Path;

use anyhow::Result;
use cias_host::interrupt::Interrupt;
use cias_host::outcome::Class;
use cias_site::{known_keyboard, known_timezone, values};

use super::InitArgs;
use super::disk::{self, SystemDisk};
use super::gateway::Gateway;
use super::network::{self, Addresses};
use super::questions::{Question, Questions, ask};
use super::terminal::Asking;

const LONGEST: u64 = 4096;

const MAIL: Question = Question {
    option: "--mail",
    prompt: "The administrator's mail address",
    default: None,
};
/// The default is reserved for examples (RFC 2606).
const DOMAIN: Question = Question {
    option: "--domain",
    prompt: "The DNS domain of the nodes",
    default: Some("example.com"),
};
const GATEWAY: Question = Question {
    option: "--gateway",
    prompt: "The servers' gateway with the prefix of its network, such as 192.168.1.1/24",
    default: Some(network::GATEWAY),
};
const SYSTEM_DISK: Question = Question {
    option: "--system-disk",
    prompt: disk::QUESTION,
    default: Some(disk::DEFAULT),
};
const TIMEZONE: Question = Question {
    option: "--timezone",
    prompt: "The time zone of the nodes, such as America/New_York or UTC",
    default: Some("Europe/Berlin"),
};
const KEYBOARD: Question = Question {
    option: "--keyboard",
    prompt: "The keyboard layout at the servers, such as de, fr or en-gb",
    default: Some("en-us"),
};
const LICENCE: &str = "Have you read and do you accept the licence of Proxmox VE? (yes/no) ";

/// The values that only the user knows. One that is not given is empty, and `check` reports it.
pub struct Given {
    pub domain: String,
    pub mail: String,
    pub hash: String,
    pub addresses: Addresses,
    pub system_disk: SystemDisk,
    pub timezone: String,
    pub keyboard: String,
    pub eula: bool,
    pub gateway: Option<Gateway>,
}

/// The password hashes that the options give.
pub struct Hashes {
    root: Option<String>,
    gateway_admin: Option<String>,
}

/// Takes the values from the options, and asks for the others if there is a terminal.
pub fn given(args: &InitArgs, hashes: Hashes, interrupt: &Interrupt) -> Result<Given> {
    validate_options(args)?;

    // If all values without a default are given, nothing is asked: a script may run in a terminal,
    // too.
    let is_complete = hashes.root.is_some() && args.mail.is_some() && args.accept_eula;
    let questions =
        if !is_complete && std::io::stdin().is_terminal() && std::io::stderr().is_terminal() {
            Questions::Interactive(Asking::begin(interrupt)?)
        } else {
            Questions::Unattended
        };

    let hash = questions
        .password_hash("Root's password for all nodes: ", hashes.root)?
        .unwrap_or_default();
    let mail = if args.mail.is_some() || questions.is_interactive() {
        questions.answer(&MAIL, args.mail.as_deref(), values::mail)?
    } else {
        String::new()
    };
    let domain = questions.answer(&DOMAIN, args.domain.as_deref(), values::domain)?;
    let addresses = questions.answer(&GATEWAY, args.gateway.as_deref(), Addresses::behind)?;
    let system_disk =
        questions.answer(&SYSTEM_DISK, args.system_disk.as_deref(), SystemDisk::parse)?;
    let timezone = questions.answer(&TIMEZONE, args.timezone.as_deref(), known_timezone)?;
    let keyboard = questions.answer(&KEYBOARD, args.keyboard.as_deref(), known_keyboard)?;
    let eula = if args.accept_eula || !questions.is_interactive() {
        args.accept_eula
    } else {
        ask(LICENCE, "", yes_or_no)?
    };
    let gateway = args
        .gateway_vm
        .resolve(&questions, addresses.lan(), hashes.gateway_admin)?;

    Ok(Given {
        domain,
        mail,
        hash,
        addresses,
        system_disk,
        timezone,
        keyboard,
        eula,
        gateway,
    })
}

/// Refuses a wrong option before the person has answered any question.
fn validate_options(args: &InitArgs) -> Result<()> {
    MAIL.validate(args.mail.as_deref(), values::mail)?;
    DOMAIN.validate(args.domain.as_deref(), values::domain)?;
    GATEWAY.validate(args.gateway.as_deref(), Addresses::behind)?;
    SYSTEM_DISK.validate(args.system_disk.as_deref(), SystemDisk::parse)?;
    TIMEZONE.validate(args.timezone.as_deref(), known_timezone)?;
    KEYBOARD.validate(args.keyboard.as_deref(), known_keyboard)?;
    args.gateway_vm.validate()
}

/// The password hashes from the options, or from the files that the options name.
pub fn password_hashes(args: &InitArgs) -> Result<Hashes> {
    let root = match (&args.password_hash, &args.password_hash_file) {
        (Some(hash), _) => Some(valid_hash("--password-hash", hash)?),
        (None, Some(path)) => Some(read_hash("--password-hash-file", path)?),
        (None, None) => None,
    };
    let gateway_admin = match &args.gateway_vm.admin_hash_file {
        Some(path) => Some(read_hash("--gateway-vm-password-hash-file", path)?),
        None => None,
    };
    Ok(Hashes {
        root,
        gateway_admin,
    })
}

fn valid_hash(option: &str, text: &str) -> Result<String> {
    values::password_hash(text.trim()).map_err(|wanted| {
        // The text may be the password itself, so it must not be shown.
        Class::BadInput.error(format!(
            "{option}: found something else (not shown), wanted {wanted}"
        ))
    })
}

/// The hash in a file, a pipe, or standard input for `-`.
fn read_hash(option: &str, path: &Path) -> Result<String> {
    let mut text = String::new();
    let read = if path == Path::new("-") {
        std::io::stdin().take(LONGEST).read_to_string(&mut text)
    } else {
        File::open(path).and_then(|file| file.take(LONGEST).read_to_string(&mut text))
    };
    read.map_err(|error| {
        let shown = cias_site::visible(&path.display().to_string());
        Class::BadInput.error(format!(
            "{option}: found {shown}, which can't be read ({error}), wanted a file with the \
             hash, or - for standard input"
        ))
    })?;
    valid_hash(option, &text)
}

fn yes_or_no(text: &str) -> Result<bool, String> {
    match text.to_lowercase().as_str() {
        "yes" | "y" => Ok(true),
        "no" | "n" => Ok(false),
        _ => Err("yes or no".into()),
    }
}

//! The SSH keys with which the administrator logs in as root.

use std::path::PathBuf;

use anyhow::Result;
use cias_platform::capabilities;
use cias_site::{document, keys};

use super::questions::{InitQuestion, Prompter};
use crate::source::site_fit::SiteTarget;

const KEY_QUESTION: InitQuestion = InitQuestion {
    option: "--ssh-key",
    prompt: "The SSH key that may log in as root: a .pub file, or none",
    default: None,
};

/// Where `ssh-keygen` puts public keys. The first one that the nodes can use is offered.
const OWN_KEY_FILES: [&str; 5] = [
    "~/.ssh/id_ed25519.pub",
    "~/.ssh/id_ecdsa.pub",
    "~/.ssh/id_rsa.pub",
    "~/.ssh/id_ed25519_sk.pub",
    "~/.ssh/id_ecdsa_sk.pub",
];

const MAX_KEY_FILE_BYTES: usize = 64 << 10;

/// The keys in the file that `--ssh-key` names, or else those that a person accepts. A script never
/// gets the key of whoever runs it. `None` if nothing was given or asked.
pub(super) fn resolve(
    questions: &Prompter,
    given: Option<&str>,
    target: &SiteTarget,
) -> Result<Option<Vec<String>>> {
    let parse = |name: &str| read_keys(name, target);
    let offer = OWN_KEY_FILES
        .into_iter()
        .find(|name| questions.is_interactive() && parse(name).is_ok());
    if given.is_none() && offer.is_none() {
        return Ok(None);
    }

    let question = InitQuestion {
        default: offer,
        ..KEY_QUESTION
    };
    questions.answer(&question, given, parse).map(Some)
}

/// The error says what is wanted. It never quotes the file, which may be a private key.
fn read_keys(name: &str, target: &SiteTarget) -> Result<Vec<String>, String> {
    if name == "none" {
        return Ok(Vec::new());
    }
    let path = match (name.strip_prefix("~/"), std::env::var_os("HOME")) {
        (Some(rest), Some(home)) => PathBuf::from(home).join(rest),
        _ => PathBuf::from(name),
    };
    let text = document::read_text(&path, MAX_KEY_FILE_BYTES, "a .pub file")
        .map_err(|_| "a regular, readable file such as ~/.ssh/id_rsa.pub, or none")?;

    let lines = text
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    let found: Vec<String> = lines
        .map(keys::login_key)
        .collect::<Result<_, _>>()
        .map_err(|wanted| format!("a .pub file in which each line is {wanted}"))?;
    if found.is_empty() {
        return Err("a file with at least one key, or none".to_owned());
    }

    let platform = target.family.platform();
    let is_modern = capabilities::of_platform(platform).has_modern_openssh;
    if !is_modern && found.iter().any(|key| keys::needs_modern_openssh(key)) {
        return Err(format!(
            "an ECDSA or RSA key, because {} knows no other",
            platform.name()
        ));
    }
    Ok(found)
}

//! The values that only the user knows: from the options, or from questions at a terminal.

use std::fs::File;
use std::io::{IsTerminal, Read};
use std::path::Path;

use anyhow::Result;
use cias_firstboot::host::interrupt::Interrupt;
use cias_firstboot::host::outcome::Class;
use cias_firstboot::site::{self, values};

use super::InitArgs;
use super::gateway::{self, Gateway};
use super::network::{self, Addresses};
use super::terminal::{Asking, line};

/// The default domain, which is reserved for examples (RFC 2606).
const DOMAIN: &str = "example.com";

/// The largest file with a password hash, in bytes.
const LONGEST: u64 = 4096;

/// The values that only the user knows. One that is not given is empty, and `check` reports it.
pub struct Given {
    pub domain: String,
    pub mail: String,
    pub hash: String,
    pub addresses: Addresses,
    pub eula: bool,
    pub gateway: Option<Gateway>,
}

/// Takes the values from the options, and asks for the others if there is a terminal.
pub fn given(args: &InitArgs, hash: Option<String>, interrupt: &Interrupt) -> Result<Given> {
    // Options are checked before any question is asked.
    let mail = args.mail.as_ref().map(|mail| judged("--mail", mail, values::mail)).transpose()?;
    let domain = args.domain.as_ref().map(|domain| judged("--domain", domain, values::domain)).transpose()?;
    let gateway = args.gateway.as_ref().map(|gateway| judged("--gateway", gateway, Addresses::behind));
    let gateway = gateway.transpose()?;
    // If all values without a default are given, nothing is asked: a script may run in a terminal, too.
    let is_whole = hash.is_some() && mail.is_some() && args.accept_eula;
    let asks = !is_whole && std::io::stdin().is_terminal() && std::io::stderr().is_terminal();
    if !asks {
        return Ok(Given {
            domain: domain.unwrap_or_else(|| DOMAIN.into()),
            mail: mail.unwrap_or_default(),
            hash: hash.unwrap_or_default(),
            addresses: gateway
                .map_or_else(|| judged("--gateway", network::GATEWAY, Addresses::behind), Ok)?,
            eula: args.accept_eula,
            gateway: None,
        });
    }
    let asking = Asking::begin(interrupt)?;
    let licence = "Have you read and do you accept the licence of Proxmox VE? (yes/no) ";
    let mut given = Given {
        hash: hash.map_or_else(|| ask_password(&asking, "Root's password for all nodes: "), Ok)?,
        mail: mail.map_or_else(|| ask("The administrator's mail address: ", "", values::mail), Ok)?,
        domain: domain.map_or_else(
            || ask(&format!("The DNS domain of the nodes [{DOMAIN}]: "), DOMAIN, values::domain),
            Ok,
        )?,
        addresses: gateway.map_or_else(
            || {
                let question = "The servers' gateway with the prefix of its network, such as 192.168.1.1/24";
                ask(&format!("{question} [{}]: ", network::GATEWAY), network::GATEWAY, Addresses::behind)
            },
            Ok,
        )?,
        eula: args.accept_eula || ask(licence, "", yes_or_no)?,
        gateway: None,
    };
    if given.addresses.lan() == site::Network::LAN {
        given.gateway = gateway::asked(&asking)?;
    }
    Ok(given)
}

/// The password hash from an option, or from the file that an option names.
pub fn password_hash(args: &InitArgs) -> Result<Option<String>> {
    let (option, text) = match (&args.password_hash, &args.password_hash_file) {
        (Some(hash), _) => ("--password-hash", hash.clone()),
        (None, Some(path)) => ("--password-hash-file", read(path)?),
        (None, None) => return Ok(None),
    };
    values::password_hash(text.trim()).map(Some).map_err(|wanted| {
        // The text may be the password itself, so it must not be shown.
        Class::BadInput.error(format!("{option}: found something else (not shown), wanted {wanted}"))
    })
}

/// The text of a file, a pipe, or standard input for `-`.
fn read(path: &Path) -> Result<String> {
    let mut text = String::new();
    let read = if path == Path::new("-") {
        std::io::stdin().take(LONGEST).read_to_string(&mut text)
    } else {
        File::open(path).and_then(|file| file.take(LONGEST).read_to_string(&mut text))
    };
    read.map(|_| text).map_err(|error| {
        let shown = site::visible(&path.display().to_string());
        Class::BadInput.error(format!(
            "--password-hash-file: found {shown}, which can't be read ({error}), wanted a file with the hash, or - for standard input"
        ))
    })
}

/// The value of an option, or an error that says what was wanted.
pub fn judged<T>(option: &str, text: &str, judge: impl Fn(&str) -> Result<T, String>) -> Result<T> {
    judge(text).map_err(|wanted| {
        Class::BadInput.error(format!("{option}: found {}, wanted {wanted}", site::shown_value(text)))
    })
}

fn yes_or_no(text: &str) -> Result<bool, String> {
    match text.to_lowercase().as_str() {
        "yes" | "y" => Ok(true),
        "no" | "n" => Ok(false),
        _ => Err("yes or no".into()),
    }
}

/// Asks until the answer is right; an empty one stands for `default`.
pub fn ask<T>(question: &str, default: &str, judge: impl Fn(&str) -> Result<T, String>) -> Result<T> {
    loop {
        let answer = line(question)?;
        let answer = Some(answer.trim()).filter(|answer| !answer.is_empty()).unwrap_or(default);
        match judge(answer) {
            Ok(value) => return Ok(value),
            Err(wanted) => eprintln!("wanted {wanted}"),
        }
    }
}

/// Asks for a password twice, without showing it, and returns its hash.
pub fn ask_password(asking: &Asking, question: &str) -> Result<String> {
    loop {
        let password = asking.password(question)?;
        if password.chars().count() < 8 {
            eprintln!("wanted at least eight characters");
        } else if password.chars().any(char::is_control) {
            eprintln!("wanted no keys that write nothing, such as arrows");
        } else if asking.password("Once more: ")? != password {
            eprintln!("the two differ");
        } else {
            let rounds = sha_crypt::Sha512Params::new(sha_crypt::ROUNDS_DEFAULT);
            let rounds = rounds.map_err(|error| anyhow::anyhow!("choosing rounds: {error:?}"))?;
            return sha_crypt::sha512_simple(&password, &rounds)
                .map_err(|error| anyhow::anyhow!("hashing: {error:?}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hashed_password_is_one_that_the_site_accepts() {
        let rounds = sha_crypt::Sha512Params::new(sha_crypt::ROUNDS_DEFAULT).unwrap();
        let hash = sha_crypt::sha512_simple("correct horse", &rounds).unwrap();
        assert_eq!(site::values::password_hash(&hash), Ok(hash));
    }
}

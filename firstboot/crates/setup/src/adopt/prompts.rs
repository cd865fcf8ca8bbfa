//! Questions at the terminal: values that the site file lacks, and whether to begin.

use std::path::Path;

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;
use cias_host::prompt::{ask, has_terminal};
use cias_host::text;
use cias_site::{Finding, LoadedSite, document, values};
use signal_hook::consts::SIGINT;
use toml_edit::{DocumentMut, value};

/// A value of the site file that can be entered at the terminal.
struct Prompt {
    table: &'static str,
    key: &'static str,
    question: &'static str,
}

impl Prompt {
    fn answers(&self, finding: &Finding) -> bool {
        finding.key == format!("{}.{}", self.table, self.key)
    }
}

/// Secrets are never asked for, because all nodes must have the same ones.
const PROMPTS: [Prompt; 3] = [
    Prompt {
        table: "site",
        key: "domain",
        question: "The DNS domain of the nodes",
    },
    Prompt {
        table: "site",
        key: "mail",
        question: "The administrator's mail address",
    },
    Prompt {
        table: "install",
        key: "accept_eula",
        question: "Have you read and accepted the licence of Proxmox VE? (yes)",
    },
];

/// Loads the site file at `path`. Values that it lacks are asked for if there is a terminal.
pub(crate) fn load_site_interactively(path: &Path) -> Result<LoadedSite> {
    let findings = match cias_site::validate_for_setup(path, str::to_owned)? {
        Ok(loaded) => return Ok(loaded),
        Err(findings) => findings,
    };
    if !has_terminal() || !findings.iter().all(can_prompt_for) {
        return Err(refusal(path, &findings));
    }

    let ctrl_c = ExitOnCtrlC::install()?;
    let mut answers = Vec::new();
    for prompt in &PROMPTS {
        if findings.iter().any(|finding| prompt.answers(finding)) {
            let answer = prompt_until_valid(prompt.key, prompt.question)?;
            answers.push((prompt.table, prompt.key, answer));
        }
    }
    drop(ctrl_c);

    let completed = cias_site::validate_for_setup(path, |text| insert_answers(text, &answers))?;
    completed.map_err(|findings| refusal(path, &findings))
}

fn refusal(path: &Path, findings: &[Finding]) -> anyhow::Error {
    document::findings_error(path, "cias setup", findings)
}

/// Waits for Enter; any other answer is an error.
pub(crate) fn confirm() -> Result<()> {
    let ctrl_c = ExitOnCtrlC::install()?;
    let answer =
        read_answer("Press Enter to do all this, or Ctrl-C to leave everything as it is: ")?;
    drop(ctrl_c);

    if answer.as_deref() == Some("") {
        return Ok(());
    }
    Err(ErrorClass::Failed
        .error("cancelled, because the answer was not just Enter: nothing was changed"))
}

/// Is the value missing or empty, and one that can be asked for?
fn can_prompt_for(finding: &Finding) -> bool {
    PROMPTS.iter().any(|prompt| prompt.answers(finding))
        && ["nothing", "\"\"", "false"].contains(&finding.found.as_str())
}

fn validate_answer(key: &str, answer: &str) -> Result<(), String> {
    match key {
        "domain" => values::node_domain(answer).map(drop),
        "mail" => values::mail(answer).map(drop),
        _ if answer == "yes" => Ok(()),
        _ => Err("yes, or Ctrl-C".to_owned()),
    }
}

fn prompt_until_valid(key: &str, question: &str) -> Result<String> {
    loop {
        let answer = read_answer(&format!("{question}: "))?;
        let answer = answer.ok_or_else(|| {
            ErrorClass::Failed
                .error("the terminal was closed before the answer: nothing was changed")
        })?;
        match validate_answer(key, answer.trim()) {
            Ok(()) => return Ok(answer.trim().to_owned()),
            Err(wanted) => eprintln!("please enter {}", text::line(&wanted)),
        }
    }
}

/// Reads a line, without its end; `None` if the terminal was closed.
fn read_answer(question: &str) -> Result<Option<String>> {
    Ok(ask(question)?.strip_suffix('\n').map(ToOwned::to_owned))
}

/// Returns `text` with the answers in it and everything else unchanged. Text that is not TOML is
/// returned as it is, and its reader refuses it.
fn insert_answers(text: &str, answers: &[(&str, &str, String)]) -> String {
    let Ok(mut document) = text.parse::<DocumentMut>() else {
        return text.to_owned();
    };
    for (table, key, answer) in answers {
        document[table][key] = if *key == "accept_eula" {
            value(true)
        } else {
            value(answer)
        };
    }
    document.to_string()
}

/// While this exists, Ctrl-C ends the program with its own exit code; a question would otherwise
/// ignore it.
struct ExitOnCtrlC(signal_hook::SigId);

impl ExitOnCtrlC {
    fn install() -> Result<Self> {
        let always = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(true));
        let id = signal_hook::flag::register_conditional_shutdown(
            SIGINT,
            ErrorClass::Interrupted as i32,
            always,
        );
        Ok(Self(id.context("installing a signal handler")?))
    }
}

impl Drop for ExitOnCtrlC {
    fn drop(&mut self) {
        signal_hook::low_level::unregister(self.0);
    }
}

#[cfg(test)]
mod tests {
    use cias_site::from_text;

    use super::*;

    #[test]
    fn answers_complete_a_file_and_change_nothing_else() {
        let whole = cias_site::testing::example();
        let lacking = whole
            .replace("domain = \"example.com\"\n", "# the domain\n")
            .replace("admin@example.com", "")
            .replace("accept_eula = true\n", "");
        let findings = from_text(&lacking).unwrap_err();
        assert!(
            findings.len() == 3 && findings.iter().all(can_prompt_for),
            "{findings:?}"
        );
        let answers = [
            ("site", "domain", "example.org".to_owned()),
            ("site", "mail", "me@example.org".to_owned()),
            ("install", "accept_eula", "yes".to_owned()),
        ];
        let text = insert_answers(&lacking, &answers);
        let site = from_text(&text).unwrap();
        assert_eq!(
            (site.site.domain.as_str(), site.site.mail.as_str()),
            ("example.org", "me@example.org")
        );
        assert!(text.contains("# the domain\n") && site.install.accept_eula);
    }

    #[test]
    fn secrets_and_wrong_values_are_not_asked_for() {
        let findings =
            from_text(&cias_site::testing::example().replace("key = \"5a", "kay = \"5a"))
                .unwrap_err();
        assert!(!findings.iter().any(can_prompt_for), "{findings:?}");
        let findings =
            from_text(&cias_site::testing::example().replace("admin@example.com", "admin"))
                .unwrap_err();
        assert!(!findings.iter().any(can_prompt_for), "{findings:?}");
        assert!(
            validate_answer("mail", "x").is_err() && validate_answer("accept_eula", "y").is_err()
        );
    }
}

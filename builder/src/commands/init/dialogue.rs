//! The conversation with a person: a few questions, and then one about all the details.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use anyhow::Result;

use super::questions::{InitQuestion, ask, ask_password, parse_yes_no};
use super::spellings::respell;
use super::terminal::TerminalSession;

/// The options whose questions are asked only on request, each with its name in the summary.
const DETAILS: [(&str, &str); 17] = [
    ("--ssh-key", "SSH key for root"),
    ("--vlan", "VLAN of the LAN (permanent)"),
    ("--dns", "name servers"),
    ("--ntp", "time servers"),
    ("--vip", "address of the cluster (VIP)"),
    ("--names", "first server's name"),
    ("--erase-data", "erase a system disk that holds data"),
    ("--backup-storage", "NAS for backups (else in the cluster)"),
    ("--repository", "package repository"),
    ("--timezone", "time zone"),
    ("--keyboard", "keyboard"),
    ("--gateway-vm", "gateway VM"),
    ("--admin-networks", "administrators' networks"),
    ("--auto-remove", "remove an unreachable node (minutes)"),
    ("--auto-power-off", "power off in a power cut (minutes)"),
    ("--auto-reset", "reset a node that has lost the cluster"),
    ("--auto-restore", "restore an unreachable node's local VMs"),
];

/// The questions are gone through once or twice. In the first round each detail gets its default.
/// A second round asks for the details, and repeats no other question.
pub(crate) struct Dialogue {
    terminal: TerminalSession,
    asks_details: Cell<bool>,
    /// A line for each detail that got its default.
    summary: RefCell<Vec<String>>,
    /// The answers and the hashes of passwords, by prompt.
    answers: RefCell<BTreeMap<String, String>>,
}

impl Dialogue {
    pub(super) fn new(terminal: TerminalSession) -> Self {
        Self {
            terminal,
            asks_details: Cell::default(),
            summary: RefCell::default(),
            answers: RefCell::default(),
        }
    }

    pub(super) fn answer<T>(
        &self,
        question: &InitQuestion,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<T> {
        let InitQuestion { option, prompt, .. } = *question;
        let parse = |text: &str| parse(text).or_else(|_| parse(&respell(option, text)));
        if let Some(Ok(value)) = self.answers.borrow().get(prompt).map(|text| parse(text)) {
            return Ok(value);
        }

        if !self.asks_details.get()
            && let Some((_, name)) = DETAILS.iter().find(|(detail, _)| *detail == option)
            && let Some(default) = question.default
            && let Ok(value) = parse(default)
        {
            let line = format!("  {name:<41}{default}");
            self.summary.borrow_mut().push(line);
            return Ok(value);
        }

        let line = match question.default {
            Some(default) => format!("{prompt} [{default}]: "),
            None => format!("{prompt}: "),
        };
        let (text, value) = ask(&line, question.default.unwrap_or_default(), |text| {
            Ok((text.to_owned(), parse(text)?))
        })?;
        self.answers.borrow_mut().insert(prompt.to_owned(), text);
        Ok(value)
    }

    pub(super) fn password_hash(&self, prompt: &'static str) -> Result<String> {
        if let Some(hash) = self.answers.borrow().get(prompt) {
            return Ok(hash.clone());
        }
        let hash = ask_password(&self.terminal, prompt)?;
        self.answers
            .borrow_mut()
            .insert(prompt.to_owned(), hash.clone());
        Ok(hash)
    }

    /// Shows the details after the first round. Returns whether the person wants a second.
    pub(super) fn offer_details(&self) -> Result<bool> {
        let summary = self.summary.take().join("\n");
        if !summary.is_empty() {
            let prompt = format!(
                "The other settings would be:\n{summary}\nChange any of them? yes or no [no]: "
            );
            self.asks_details.set(ask(&prompt, "no", parse_yes_no)?);
        }
        Ok(self.asks_details.get())
    }
}

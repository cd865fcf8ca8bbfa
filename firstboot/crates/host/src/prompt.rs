//! Questions to the administrator.

use std::io::{self, BufRead, IsTerminal};

use anyhow::{Context, Result};

/// Is there a terminal, so that somebody can be asked?
pub fn has_terminal() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Shows `question`, and returns the typed line with its end. It is empty if the input has ended.
pub fn ask(question: &str) -> Result<String> {
    eprint!("{question}");
    read_line(io::stdin().lock())
}

/// Reads the `word` that confirms a dangerous command. Says what is wrong, unless
/// `matches(word, typed)`.
pub fn wrong_confirmation(
    input: impl BufRead,
    word: &str,
    matches: fn(&str, &str) -> bool,
) -> Result<Option<String>> {
    let line = read_line(input)?;
    let typed = line.trim();
    Ok((!matches(word, typed)).then(|| format!("you typed {typed:?} instead of {word}")))
}

fn read_line(mut input: impl BufRead) -> Result<String> {
    let mut line = String::new();
    input.read_line(&mut line).context("reading the answer")?;
    Ok(line)
}

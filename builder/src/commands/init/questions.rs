//! Where a value of `init` comes from: its option, else a question at the terminal, else its
//! default.

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use sha_crypt::{PasswordHasher, ShaCrypt};

use super::dialogue::Dialogue;
use super::terminal::{TerminalSession, read_line};

/// A question, and the option that answers it in advance.
pub(crate) struct InitQuestion<'a> {
    /// The option, such as `--domain`.
    pub(crate) option: &'static str,
    /// The text of the question, without its default.
    pub(crate) prompt: &'a str,
    /// What an empty answer means.
    pub(crate) default: Option<&'a str>,
}

impl InitQuestion<'_> {
    /// Validates the value of the option, if it was given.
    pub(crate) fn validate<T>(
        &self,
        given: Option<&str>,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<()> {
        if let Some(text) = given {
            parse_option(self.option, text, parse)?;
        }
        Ok(())
    }
}

/// Who answers the questions.
pub(crate) enum Prompter {
    /// A person answers what the options leave open.
    Interactive(Dialogue),
    /// Nothing is asked.
    Unattended,
}

impl Prompter {
    /// Is there a person to ask?
    pub(crate) fn is_interactive(&self) -> bool {
        matches!(self, Self::Interactive(_))
    }

    /// `question` with `proposal` as its default, if a person is asked.
    pub(crate) fn proposing<'a>(
        &self,
        mut question: InitQuestion<'a>,
        proposal: Option<&'a str>,
    ) -> InitQuestion<'a> {
        if self.is_interactive() {
            question.default = proposal;
        }
        question
    }

    /// The value for `question`; `given` is that of its option.
    pub(crate) fn answer<T>(
        &self,
        question: &InitQuestion,
        given: Option<&str>,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<T> {
        let option = question.option;
        if let Some(text) = given {
            return parse_option(option, text, parse);
        }

        match (self, question.default) {
            (Self::Interactive(dialogue), _) => dialogue.answer(question, parse),
            (Self::Unattended, Some(default)) => parse_option(option, default, parse),
            (Self::Unattended, None) => Err(ErrorClass::BadInput
                .error(format!("{option} is required, because it has no default"))),
        }
    }

    /// The hash that was `given`, else that of a password which the person types.
    pub(crate) fn password_hash(
        &self,
        prompt: &'static str,
        given: Option<String>,
    ) -> Result<Option<String>> {
        match self {
            Self::Interactive(dialogue) if given.is_none() => {
                dialogue.password_hash(prompt).map(Some)
            }
            _ => Ok(given),
        }
    }
}

/// The value of an option, or an error that says what was wanted.
pub(crate) fn parse_option<T>(
    option: &str,
    text: &str,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<T> {
    parse(text).map_err(|wanted| {
        ErrorClass::BadInput.error(format!(
            "{option}: found {}, wanted {wanted}",
            cias_site::describe_value(text)
        ))
    })
}

pub(crate) fn parse_yes_no(text: &str) -> Result<bool, String> {
    match text.to_lowercase().as_str() {
        "yes" | "y" => Ok(true),
        "no" | "n" => Ok(false),
        _ => Err("yes or no".into()),
    }
}

/// Asks until the answer is valid. An empty answer means `default`. Only the question's last line
/// is repeated.
pub(crate) fn ask<T>(
    mut question: &str,
    default: &str,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<T> {
    loop {
        let input = read_line(question)?;
        let answer = match input.trim() {
            "" => default,
            text => text,
        };
        match parse(answer) {
            Ok(value) => return Ok(value),
            Err(wanted) => eprintln!("enter {wanted}"),
        }
        question = question.lines().last().unwrap_or_default();
    }
}

/// Asks for a password twice, without showing it, and returns its hash.
pub(super) fn ask_password(terminal: &TerminalSession, question: &str) -> Result<String> {
    loop {
        let password = terminal.read_password(question)?;
        if password.chars().count() < 8 {
            eprintln!("the password needs at least eight characters");
        } else if password.chars().any(char::is_control) {
            eprintln!("the password must not contain control characters, such as arrow keys");
        } else if terminal.read_password("Once more: ")? != password {
            eprintln!("the two differ");
        } else {
            return hash_password(&password);
        }
    }
}

pub(crate) fn hash_password(password: &str) -> Result<String> {
    // These make 16 characters. The C library cuts a longer salt, and then refuses the password.
    let salt = cias_host::random::bytes::<12>()?;
    let hash = ShaCrypt::default().hash_password_with_salt(password.as_bytes(), &salt)?;
    Ok(hash.to_string())
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_hashed_password_is_one_that_the_site_accepts() {
        let hash = super::hash_password("correct horse").unwrap();
        assert_eq!(cias_site::values::password_hash(&hash), Ok(hash));
    }
}

//! Asks questions at the terminal. Its settings are restored, also if Ctrl-C comes while a password
//! is being typed.

use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, Result};
use cias_host::interrupt::Interrupt;
use cias_host::outcome::{ErrorClass, report_and_exit_code};
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};

use crate::io::quote::own_command;

/// While this exists, Ctrl-C ends the program at once, because a question would go on waiting for
/// its answer.
pub(crate) struct TerminalSession {
    /// True until the drop. Locked while the terminal's settings change, so that Ctrl-C can't come
    /// in between.
    is_active: Arc<Mutex<bool>>,
    original_modes: Termios,
}

impl TerminalSession {
    pub(crate) fn begin(interrupt: &Interrupt) -> Result<Self> {
        let asking = Arc::new(Mutex::new(true));
        let before = tcgetattr(std::io::stdin()).context("looking at the terminal")?;

        let interruption = interrupt.clone();
        let handler_flag = Arc::clone(&asking);
        let restored = before.clone();
        interrupt.cancel_token().on_cancel(move || {
            // Locked until the program ends, so that the terminal stays as it is restored here.
            let asking = handler_flag.lock().unwrap_or_else(PoisonError::into_inner);
            if *asking {
                // A terminal that is gone needs no restoring.
                let _ = tcsetattr(std::io::stdin(), OptionalActions::Now, &restored);
                let _ = report_and_exit_code(interruption.check());
                std::process::exit(ErrorClass::Interrupted as i32);
            }
        });
        Ok(Self {
            is_active: asking,
            original_modes: before,
        })
    }

    /// Asks for one line without echoing it.
    pub(crate) fn read_password(&self, question: &str) -> Result<String> {
        let mut silent = self.original_modes.clone();
        silent.local_modes.remove(LocalModes::ECHO);
        silent.local_modes.insert(LocalModes::ECHONL);
        self.set_modes(&silent)?;
        let answer = read_line(question);
        self.set_modes(&self.original_modes)?;
        answer
    }

    fn set_modes(&self, modes: &Termios) -> Result<()> {
        let _held = self
            .is_active
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        tcsetattr(std::io::stdin(), OptionalActions::Now, modes).context("setting the terminal")
    }
}

impl Drop for TerminalSession {
    fn drop(&mut self) {
        *self
            .is_active
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = false;
    }
}

/// Asks for one line.
pub(crate) fn read_line(question: &str) -> Result<String> {
    let mut line = cias_host::prompt::ask(question)?;
    if line.is_empty() {
        // The cursor is still on the line of the question.
        eprintln!();
        anyhow::bail!(
            "the answers ended, and nothing was written: run this again, or give them as \
             options, which `{} init --help` lists",
            own_command()
        );
    }
    line.truncate(line.trim_end_matches(['\r', '\n']).len());
    Ok(line)
}

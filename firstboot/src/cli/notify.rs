//! The command line of `cias notify`.

use clap::Subcommand;

use super::OutputArgs;

#[derive(Debug, Subcommand)]
pub enum NotifyCommand {
    /// Send a test message now, on every channel that the site file names
    ///
    /// Prints for each channel where the message went, and whether it was accepted or why not. Of a
    /// webhook only the host is shown. A mail that sendmail accepted may still wait in postfix's
    /// queue: `mailq` shows it. A failed test is not retried. Needs root.
    #[command(after_long_help = "\
Exit codes: 0 all channels accepted it; 1 not root, or a channel failed for good
(a webhook that answers 404); 3 /etc/cias/site.toml is missing or wrong;
6 a channel did not accept it now.

Examples:
  cias notify test
  cias notify test --json")]
    Test(OutputArgs),
}

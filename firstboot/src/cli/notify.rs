//! The command line of `cias notify`.

use clap::Subcommand;

use super::OutputArgs;

#[derive(Debug, Subcommand)]
pub enum NotifyCommand {
    /// Send a test message now, on every channel that the site file names
    ///
    /// Prints for each channel where the message went, and whether it was accepted or why not. Of a
    /// webhook only the host is shown. For a mail, it waits up to 75 s for the answer of the relay,
    /// and prints it. postfix keeps retrying a mail that was not accepted for now. Needs root.
    #[command(after_long_help = "\
Exit codes: 0 all channels accepted it; 1 not root, or a channel failed for good
(a relay that answers 553, a webhook that answers 404); 3 /etc/cias/site.toml is
missing or wrong; 6 a channel did not accept it now, or did not answer.

Examples:
  cias notify test
  cias notify test --json")]
    Test(OutputArgs),
}

//! The machine of somebody who builds an ISO: a freshly installed Debian without this repository,
//! and an ordinary user.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_builder::io::quote;
use cias_host::runner::{Command, HostRunner, Runner};

use crate::context::Lab;
use crate::{base, site, terminal};

/// The options of `unshare` that enter a root directory, which follows them, and give it a /proc.
const UNSHARE_ARGS: [&str; 4] = ["--pid", "--kill-child", "--mount-proc", "--root"];

/// How long one command may take.
const COMMAND_TIMEOUT: Duration = Duration::from_mins(30);

/// A freshly installed Debian in a directory, with the user `anna`.
pub(crate) struct Workstation(PathBuf);

impl Workstation {
    /// Installs this `suite` of Debian in `root`. The user has the ISO under the name that the
    /// README uses, and a password's hash in the file `hash`.
    pub(crate) fn new(lab: &Lab, root: &Path, suite: &str) -> Result<Self> {
        std::fs::create_dir_all(root).with_context(|| format!("making {}", root.display()))?;
        let tar = path_arg(&base::minimal_debian_tar(&lab.base, suite)?);
        // Copy this machine's settings for reaching the package mirror.
        let set_up = "tar --numeric-owner -C \"$1\" -xpf \"$2\" && cd \"$1\"\n\
                      apt-config dump Acquire >etc/apt/apt.conf.d/99acquire\n\
                      cp -L /etc/resolv.conf /etc/hosts etc/";
        run_script(set_up, &[&path_arg(root), &tar])?;

        let workstation = Self(root.to_owned());
        workstation.run_as_root("useradd --create-home --shell /bin/bash anna")?;
        lab.base.download_to(&workstation.home())?;
        base::write_file(
            &workstation.home(),
            "hash",
            0o644,
            site::root_password_hash()?,
        )?;
        Ok(workstation)
    }

    /// The user's home directory, as this machine sees it.
    pub(crate) fn home(&self) -> PathBuf {
        self.0.join("home/anna")
    }

    /// Copies the builder's .deb and .tar.gz into the user's home, and installs the .deb. The
    /// release's `SHA256SUMS` would overwrite Proxmox's there, without which `build` refuses the ISO.
    pub(crate) fn install_package(&self) -> Result<()> {
        run_script(
            "cp target/package/cias-builder* \"$1\" && chmod -R a+rX \"$1\"",
            &[&path_arg(&self.home())],
        )?;
        self.run_as_root(
            "apt-get -q update && apt-get -q install -y /home/anna/cias-builder_*.deb",
        )?;
        Ok(())
    }

    /// Runs lines of shell as the user at a terminal. `answer` is given all that was shown since
    /// the last answer, and says what the user types then.
    pub(crate) fn user_at_terminal(
        &self,
        lines: &str,
        answer: impl Fn(&str) -> Option<String>,
    ) -> Result<String> {
        base::write_file(&self.home(), "typed.sh", 0o644, lines)?;
        let session = format!(
            "unshare {} {} su --login anna --command 'bash -e typed.sh'",
            UNSHARE_ARGS.join(" "),
            quote::path(&self.0)
        );
        let mut command = std::process::Command::new("timeout");
        command.arg(crate::wait::scaled(COMMAND_TIMEOUT).as_secs().to_string());
        command.args([
            "script",
            "--quiet",
            "--return",
            "--command",
            &session,
            "/dev/null",
        ]);

        let (succeeded, screen) = terminal::converse(&mut command, answer)?;
        ensure!(
            succeeded,
            "these commands failed:\n{lines}\nThe terminal showed:\n{screen}"
        );
        Ok(screen)
    }

    /// Runs a line of shell as the user.
    pub(crate) fn run_as_user(&self, line: &str) -> Result<String> {
        self.run_inside(&[
            "su",
            "--login",
            "anna",
            "--command",
            &format!("set -eu; {line}"),
        ])
    }

    /// Runs a line of shell as root.
    pub(crate) fn run_as_root(&self, line: &str) -> Result<String> {
        self.run_inside(&["bash", "-euc", line])
    }

    fn run_inside(&self, words: &[&str]) -> Result<String> {
        let call = Command::new("unshare")
            .args(UNSHARE_ARGS)
            .arg(path_arg(&self.0))
            .args(words.iter().copied());
        // This machine's temporary directory need not exist in there.
        let call = call.env("TMPDIR", "/tmp");
        run(call.env("DEBIAN_FRONTEND", "noninteractive"))
    }
}

/// A command that runs the shell script `lines` with these arguments.
pub(crate) fn bash_command(lines: &str, args: &[&str]) -> Command {
    Command::new("bash")
        .args(["-euo", "pipefail", "-c", lines, "lab"])
        .args(args.iter().copied())
}

/// Runs lines of shell on this machine, from the repository's directory.
pub(crate) fn run_script(lines: &str, args: &[&str]) -> Result<String> {
    run(bash_command(lines, args))
}

/// Runs a call that may take long, and returns its standard output.
pub(crate) fn run(call: Command) -> Result<String> {
    let call = call.timeout(crate::wait::scaled(COMMAND_TIMEOUT));
    Ok(HostRunner::unrestricted().run(&call)?.stdout)
}

/// A path as an argument.
pub(crate) fn path_arg(path: &Path) -> String {
    path.display().to_string()
}

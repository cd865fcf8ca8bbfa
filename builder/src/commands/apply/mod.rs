//! `cias-builder apply`: has a node run `cias site apply` with the site file on its standard input.

mod connection;

use std::fmt::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use cias_host::outcome::{ErrorClass, refused};
use cias_host::wait::Wait;
use cias_host::{prompt, text};
use cias_site::changes::ApplyReport;
use clap::Args;

use self::connection::Connection;
use crate::io::{output, runner};
use crate::source::secrets::SecretsArgs;

/// As long as the cluster itself waits for a server to reboot.
const RECONNECT_TIMEOUT: Duration = Duration::from_mins(30);

const RECONNECT_INTERVAL: Duration = Duration::from_secs(5);

const MAX_RECONNECTIONS: usize = 50;

/// Arguments of `apply`.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "independent options")]
pub struct ApplyArgs {
    /// The site file
    #[arg(value_name = "FILE")]
    site: PathBuf,
    /// Where the site's secrets come from.
    #[command(flatten)]
    secrets: SecretsArgs,
    /// Any node, by its own address or its name in your ssh configuration [default: the founder]
    #[arg(long)]
    host: Option<String>,
    /// An option for ssh, such as IdentityFile=deploy.key; may be repeated
    #[arg(long, short = 'o', value_name = "OPTION")]
    #[expect(clippy::doc_markdown, reason = "this comment is the option's help")]
    ssh_option: Vec<String>,
    /// Only print the plan
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Begin without asking
    #[arg(long)]
    yes: bool,
    /// Put the reboots off until the next `apply`, or until you reboot the nodes
    #[arg(long)]
    no_reboot: bool,
    /// Also remove the SSH key that this command uses, or root's last way in
    #[arg(long)]
    force: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: &ApplyArgs) -> Result<()> {
    let loaded = args.secrets.load_site(&args.site)?;
    for warning in &loaded.warnings {
        log::warn!("{warning}");
    }
    // The VIP would not do: it moves during the reboots, and then has another host key.
    let founder = loaded
        .site
        .founder_identity(loaded.site.nodes.machine.first());
    let mut session = Session {
        args,
        text: &loaded.text,
        node: Connection {
            host: args.host.clone().unwrap_or(founder.address.to_string()),
            ssh_options: &args.ssh_option,
            login_key: None,
        },
    };

    let plan = session.plan()?;
    if plan.changed && !args.dry_run {
        confirm(args, &plan)?;
        return print(args, &session.apply(&plan)?);
    }

    print(args, &plan)?;
    if args.dry_run && (plan.changed || !plan.awaiting_reboot.is_empty()) {
        let file = text::line(&loaded.file);
        return Err(ErrorClass::Differs.error(format!("the cluster differs from {file}")));
    }
    Ok(())
}

struct Session<'a> {
    args: &'a ApplyArgs,
    /// The site file with its secrets and its hooks' files.
    text: &'a str,
    node: Connection<'a>,
}

impl Session<'_> {
    /// Nothing is sent before a login has shown which key is in use, and that the host is a node.
    fn plan(&mut self) -> Result<ApplyReport> {
        log::info!("asking {}", self.node.host);
        self.ask("hello", "")?;
        self.ask(&self.arguments("--dry-run", self.args.no_reboot), self.text)
    }

    fn ask(&mut self, arguments: &str, input: &str) -> Result<ApplyReport> {
        self.node.call(arguments, input)?.map_err(|why| {
            ErrorClass::TryLater.error(format!(
                "no answer from root@{}: {why}; --host names another node",
                self.node.host
            ))
        })
    }

    fn arguments(&self, confirmation: &str, puts_off_reboots: bool) -> String {
        let mut words = vec!["apply", "-", confirmation];
        if puts_off_reboots {
            words.push("--no-reboot");
        }
        if self.args.force {
            words.push("--force");
        }
        if let Some(key) = &self.node.login_key {
            words.extend(["--login-key", key]);
        }
        words.join(" ")
    }

    fn apply(&mut self, plan: &ApplyReport) -> Result<ApplyReport> {
        // No node may reboot unless the plan has said so.
        let arguments = self.arguments("--yes", !plan.reboots);
        match self.node.call(&arguments, self.text)? {
            Ok(report) if !report.goes_on => return Ok(report),
            Ok(_) => log::info!("waiting for the reboot of {}", self.node.host),
            Err(why) => log::warn!("the connection is lost, and the cluster goes on: {why}"),
        }
        self.wait_for_end()?;

        // The file may never have arrived, or a node may have failed while nobody was listening.
        let left = self.ask(&self.arguments("--dry-run", !plan.reboots), self.text)?;
        if left.changed {
            return Err(ErrorClass::TryLater.error(
                "the change is not complete: the same command goes on, or shows what is in its way",
            ));
        }
        Ok(ApplyReport {
            steps: vec!["the cluster has the site file".to_owned()],
            awaiting_reboot: left.awaiting_reboot,
            ..plan.clone()
        })
    }

    fn wait_for_end(&mut self) -> Result<()> {
        let mut reason = String::new();
        for _ in 0..MAX_RECONNECTIONS {
            if let Some(why) = self.reconnect()? {
                return Err(self.abandoned(&why));
            }
            match self.node.call("wait", "")? {
                Ok(_) => return Ok(()),
                Err(why) => reason = why,
            }
            std::thread::sleep(RECONNECT_INTERVAL);
        }
        Err(self.abandoned(&reason))
    }

    /// Waits until the node answers. Returns why it has not.
    fn reconnect(&mut self) -> Result<Option<String>> {
        let runner = runner::uninterruptible();
        let wait = Wait::new(&runner, RECONNECT_TIMEOUT).every(RECONNECT_INTERVAL);
        let mut failure = None;
        wait.until(|| {
            failure = self.node.call("hello", "")?.err();
            // The key may be gone after --force, and sshd would block a client that keeps trying.
            Ok(failure
                .as_ref()
                .is_none_or(|it| it.contains("Permission denied")))
        })?;
        Ok(failure)
    }

    fn abandoned(&self, why: &str) -> anyhow::Error {
        ErrorClass::TryLater.error(format!(
            "no answer from root@{}: {why}; the cluster goes on by itself, and `cias status` on a node shows how far it is",
            self.node.host
        ))
    }
}

fn confirm(args: &ApplyArgs, plan: &ApplyReport) -> Result<()> {
    if args.yes {
        lines(plan).lines().for_each(|it| log::info!("plan: {it}"));
        return Ok(());
    }

    eprintln!("{}Type yes to go on:", lines(plan));
    let input = std::io::stdin().lock();
    match prompt::wrong_confirmation(input, "yes", str::eq_ignore_ascii_case)? {
        Some(why) => Err(refused(format!(
            "not confirmed: {why}; --yes skips the question"
        ))),
        None => Ok(()),
    }
}

fn print(args: &ApplyArgs, report: &ApplyReport) -> Result<()> {
    output::print_result(args.json, report, &lines(report))
}

fn lines(report: &ApplyReport) -> String {
    let mut lines = String::new();
    for (prefix, sentences) in [("", &report.steps), ("left to you: ", &report.left)] {
        for sentence in sentences {
            let _ = writeln!(lines, "{prefix}{}", text::line(sentence));
        }
    }
    lines
}

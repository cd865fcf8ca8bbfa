//! `cias-builder apply`: has a node run `cias site apply` with the site file on its standard input.

mod connection;

use std::fmt::Write;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use cias_host::outcome::{ErrorClass, refused};
use cias_host::wait::Wait;
use cias_host::{prompt, text};
use cias_site::Site;
use cias_site::changes::{ApplyInput, ApplyReport};
use clap::Args;

use self::connection::{Answer, Connection};
use crate::io::{output, runner};
use crate::source::secrets::SecretsArgs;

/// As long as the cluster itself waits for a server to reboot.
const RECONNECT_TIMEOUT: Duration = Duration::from_mins(30);

const RECONNECT_INTERVAL: Duration = Duration::from_secs(5);

const MAX_RECONNECTIONS: usize = 50;

/// Root's keys are in `/etc/pve`, which a node lacks while it boots. After --force they may be gone.
const MAX_DENIALS: u32 = 10;

const IS_APPLIED: &str = "the cluster has the site file";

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
    let founder = founder_address(&loaded.site).to_string();
    let mut session = Session {
        args,
        text: &loaded.text,
        node: Connection {
            host: args.host.clone().unwrap_or(founder),
            ssh_options: &args.ssh_option,
            login_key: None,
        },
    };

    let mut plan = session.plan()?;
    if !plan.changed {
        plan.steps = vec![IS_APPLIED.to_owned()];
    } else if !args.dry_run {
        confirm(args, &plan)?;
        return print(args, &session.apply(plan)?);
    }

    print(args, &plan)?;
    if args.dry_run && (plan.changed || !plan.awaiting_reboot.is_empty()) {
        let file = text::line(&loaded.file);
        return Err(ErrorClass::Differs.error(format!("the cluster differs from {file}")));
    }
    Ok(())
}

/// The VIP would not do: it moves during the reboots, and then has another host key.
fn founder_address(site: &Site) -> Ipv4Addr {
    let mut entries = site.nodes.machine.iter();
    match entries.find(|entry| site.is_founder_entry(entry)) {
        Some(entry) => site.founder_identity(Some(entry)).address,
        None => site.network.founder,
    }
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
        let hello = self.node.call("hello", "")?;
        hello.map_err(|why| self.no_answer(&why, "--host names another node"))?;
        self.compare(!self.args.no_reboot)
    }

    fn compare(&mut self, may_reboot: bool) -> Result<ApplyReport> {
        let answer = self.send("--dry-run", may_reboot)?;
        answer.map_err(|why| self.no_answer(&why, "repeat the command"))
    }

    fn send(&mut self, confirmation: &str, may_reboot: bool) -> Result<Answer> {
        let mut words = vec!["apply", "-", confirmation];
        words.extend(may_reboot.then_some("--reboot"));
        words.extend(self.args.force.then_some("--force"));
        let input = serde_json::to_string(&ApplyInput {
            text: self.text.to_owned(),
            login_key: self.node.login_key.clone(),
        })?;
        self.node.call(&words.join(" "), &input)
    }

    /// No node may reboot unless the `plan` has said so.
    fn apply(&mut self, plan: ApplyReport) -> Result<ApplyReport> {
        let mut report = match self.send("--yes", plan.reboots)? {
            Ok(report) if !report.goes_on => return Ok(report),
            Ok(report) => {
                log::info!("waiting for the reboot of {}", self.node.host);
                report
            }
            Err(why) => {
                log::warn!("the connection is lost, and the cluster goes on: {why}");
                plan
            }
        };
        self.wait_for_end()?;

        // The file may never have arrived, or a node may have failed while nobody was listening.
        let mut rest = self.compare(report.reboots)?;
        if rest.changed {
            return Err(ErrorClass::TryLater.error(
                "the change is not complete: the same command goes on, or shows what is in its way",
            ));
        }
        rest.left.retain(|line| !report.left.contains(line));
        report.left.extend(rest.left);
        Ok(ApplyReport {
            steps: vec![IS_APPLIED.to_owned()],
            awaiting_reboot: rest.awaiting_reboot,
            goes_on: false,
            ..report
        })
    }

    fn wait_for_end(&mut self) -> Result<()> {
        for _ in 0..MAX_RECONNECTIONS {
            self.reconnect()?;
            if self.node.call("wait", "")?.is_ok() {
                break;
            }
            std::thread::sleep(RECONNECT_INTERVAL);
        }
        Ok(())
    }

    fn reconnect(&mut self) -> Result<()> {
        let runner = runner::uninterruptible();
        let wait = Wait::new(&runner, RECONNECT_TIMEOUT).every(RECONNECT_INTERVAL);
        let mut failure = None;
        let mut denials = 0;
        wait.until(|| {
            failure = self.node.call("hello", "")?.err();
            if failure
                .as_ref()
                .is_some_and(|it| it.contains("Permission denied"))
            {
                // sshd blocks a client that fails often.
                denials += 1;
                std::thread::sleep(RECONNECT_INTERVAL * denials);
            }
            Ok(failure.is_none() || denials == MAX_DENIALS)
        })?;

        let advice = "`cias status` on a node shows how far the cluster is";
        failure.map_or(Ok(()), |why| Err(self.no_answer(&why, advice)))
    }

    fn no_answer(&self, why: &str, advice: &str) -> anyhow::Error {
        let host = &self.node.host;
        ErrorClass::TryLater.error(format!("no answer from root@{host}: {why}; {advice}"))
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

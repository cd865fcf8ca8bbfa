//! The result of a trial, and the directory that a failure leaves.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::wait::Wait;
use cias_machine::install::preinstall::WORK_DIR;
use cias_site::redact::SecretFilter;
use serde_json::{Value, json};

use super::server::{STOPPED_MESSAGE, TrialServer};
use super::stages::Trial;
use crate::image::manifest::BUILDER_VERSION;
use crate::io::{output, runner};
use crate::qemu::has_kvm;

/// For each answer of the installer's console.
const SHELL_TIMEOUT: Duration = Duration::from_secs(30);

/// Prints the result, writes `directory` after a failure, and returns the outcome without secrets.
pub(super) fn conclude(
    trial: &mut Trial,
    outcome: Result<()>,
    site_toml: &str,
    directory: &Path,
) -> Result<()> {
    let mut document = serde_json::to_value(&trial.results)?;
    redact_strings(&trial.filter, &mut document);
    document["passed"] = json!(outcome.is_ok());
    document["builder"] = json!(BUILDER_VERSION);
    document["kvm"] = json!(has_kvm());

    let mut failure = None;
    if let Err(error) = outcome {
        let class = ErrorClass::of(&error);
        let message = trial.filter.redact_text(&format!("{error:#}"));
        document["error"] = json!({"class": class.name(), "code": class as u8, "message": message});
        trial.show(&format!("the trial has failed: {message}"))?;

        let evidence = match write_directory(trial, &document, site_toml, directory) {
            Ok(()) => {
                document["report"] = json!(directory.to_string_lossy());
                format!(
                    "the consoles, screenshots and logs are in {}",
                    directory.display()
                )
            }
            Err(error) => format!("the report is incomplete: {error:#}"),
        };
        failure = Some(class.error(format!("{message}; {evidence}")));
    } else {
        trial.show("the trial has passed")?;
    }

    if trial.args.json {
        output::print_json(&document)?;
    }
    failure.map_or(Ok(()), Err)
}

/// Redacts each string by itself, because filtering the whole document could break its quotes.
fn redact_strings(filter: &SecretFilter, value: &mut Value) {
    match value {
        Value::String(text) => *text = filter.redact_text(text),
        Value::Array(items) => items.iter_mut().for_each(|it| redact_strings(filter, it)),
        Value::Object(fields) => fields
            .values_mut()
            .for_each(|it| redact_strings(filter, it)),
        _ => {}
    }
}

fn write_directory(trial: &Trial, result: &Value, site_toml: &str, directory: &Path) -> Result<()> {
    // A directory that has appeared during the trial is not written to.
    DirBuilder::new()
        .mode(0o700)
        .create(directory)
        .with_context(|| format!("making {}", directory.display()))?;
    let write = |name: &str, bytes: &[u8]| files::write(&directory.join(name), bytes, 0o600);
    write("result.json", format!("{result:#}\n").as_bytes())?;
    write("progress.log", (trial.log.join("\n") + "\n").as_bytes())?;
    write(
        "site.redacted.toml",
        trial.filter.redact_text(site_toml).as_bytes(),
    )?;

    for server in &trial.servers {
        let name = format!("server-{}", server.number);
        if let Err(error) = server.qemu.screenshot() {
            log::debug!("{name} is off, so its screenshot is an older one: {error:#}");
        }
        if let Ok(picture) = fs::read(server.qemu.file("png")) {
            write(&format!("{name}.png"), &picture)?;
        }
        if server.qemu.console().contains(STOPPED_MESSAGE)
            && let Err(error) = print_installer_logs(trial, server)
        {
            log::warn!("{name}: the installer's logs are missing: {error:#}");
        }

        let console = server.old_consoles.clone() + &server.qemu.console();
        for (kind, text) in [("console", console), ("qemu", server.qemu.errors())] {
            write(
                &format!("{name}.{kind}.log"),
                trial.filter.redact_text(&text).as_bytes(),
            )?;
        }
    }
    Ok(())
}

/// An installation that has stopped offers a shell, in which this prints its logs to the console.
fn print_installer_logs(trial: &Trial, server: &TrialServer) -> Result<()> {
    let runner = runner::interruptible(trial.interrupt);
    let wait_for =
        |text| Wait::new(&runner, SHELL_TIMEOUT).until(|| Ok(server.qemu.console().contains(text)));
    if wait_for("Press Enter for a shell")? {
        server.qemu.send(&format!(
            "\ntail -v -n 400 {WORK_DIR}/preinstall.log /tmp/install*.log; echo end of the 'logs'\n"
        ))?;
        wait_for("end of the logs")?;
    }
    Ok(())
}

//! Unpacks a hook's files and runs its script.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_site::hooks::Hook;

use super::journal::HookResult;

/// Holds the working directory of each hook.
const HOOK_FILES_DIR: &str = "/var/lib/cias/hooks";

/// Not below `/var/log/cias`, which `cias support` collects: it cannot know a script's secrets.
const HOOK_LOG_DIR: &str = "/var/log/cias-hooks";

/// The script writes straight to its log, which so shows how far a killed script has come.
const LAUNCHER: &str = r#"exec >>"$1" 2>&1; umask 022; cd "$2" && exec "./$3""#;

/// The same whether the agent or an administrator starts the script.
const SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

pub fn log_file(hook: &str) -> String {
    format!("{HOOK_LOG_DIR}/{hook}.log")
}

pub(crate) fn time_limit(hook: &Hook) -> Duration {
    Duration::from_mins(hook.minutes.into())
}

/// Runs the script with these `facts` in its environment.
pub(crate) fn run(system: &System, hook: &Hook, facts: &[(&str, String)]) -> HookResult {
    if let Err(error) = launch(system, hook, facts) {
        return match ErrorClass::of(&error) {
            ErrorClass::Interrupted => HookResult::Interrupted,
            _ => HookResult::Failed(format!("{error:#}")),
        };
    }

    // Otherwise a power cut could undo the work of a hook that the journal calls done.
    if let Err(error) = system.runner.run(&Command::new("sync")) {
        log::warn!(
            "what the hook {} wrote may not be on disk yet: {error:#}",
            hook.name
        );
    }
    HookResult::Done
}

fn launch(system: &System, hook: &Hook, facts: &[(&str, String)]) -> Result<()> {
    let root = &system.root;
    let log = log_file(&hook.name);
    let directory = format!("{HOOK_FILES_DIR}/{}", hook.name);
    start_log(root, &log)?;
    unpack(root, hook, &directory)?;

    let mut command = Command::new("/bin/bash")
        .args(["-c", LAUNCHER, "--"])
        .args([log, directory].map(|path| root.path(&path).display().to_string()))
        .arg(&hook.script)
        .env("PATH", SEARCH_PATH)
        .env("HOME", "/root")
        .timeout(time_limit(hook));
    for (name, value) in facts {
        command = command.env(*name, value);
    }

    // The launcher's command line would only bury the cause.
    let output = system.runner.output(&command);
    let output =
        output.map_err(|error| ErrorClass::of(&error).error(error.root_cause().to_string()))?;
    ensure!(output.code == 0, "{}", output.failure());
    Ok(())
}

/// Starts an empty `log`, and keeps that of the previous run.
fn start_log(root: &Sysroot, log: &str) -> Result<()> {
    files::create_dir(&root.path(HOOK_LOG_DIR), 0o700)?;
    if root.try_exists(log)? {
        files::rename(&root.path(log), &root.path(&format!("{log}.1")))?;
    }
    files::write(&root.path(log), "", 0o600)
}

/// Whatever else an earlier run has left in `directory` stays there.
fn unpack(root: &Sysroot, hook: &Hook, directory: &str) -> Result<()> {
    files::create_dir(&root.path(directory), 0o700)?;
    for name in hook.paths() {
        let bytes = hook.embedded.get(name).with_context(|| {
            format!(
                "this node's site file lacks the content of {name}, which `cias site apply` adds"
            )
        })?;
        if let Some((parent, _)) = name.rsplit_once('/') {
            files::create_dir(&root.path(&format!("{directory}/{parent}")), 0o700)?;
        }
        let mode = if bytes.starts_with(b"#!") {
            0o700
        } else {
            0o600
        };
        files::write(&root.path(&format!("{directory}/{name}")), bytes, mode)?;
    }
    Ok(())
}

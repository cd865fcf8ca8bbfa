//! Unpacks, patches and compiles one source.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::runner::{Command, Runner};

use super::catalog::{COMMON_RECIPE, EmbeddedFile, UpstreamSource};
use super::pack::EPOCH;
use crate::io::host_tools;

/// The only search path of a recipe, so that nothing in the user's own changes the result.
const SEARCH_PATH: &str = "/usr/bin:/bin";

const COMPILE_TIMEOUT: Duration = Duration::from_hours(2);

/// Fails with the packages to install if this host cannot compile the programs.
pub(crate) fn require_build_tools() -> Result<()> {
    host_tools::require(&host_tools::COMPILE_TOOLS).map_err(|missing| {
        ErrorClass::MissingTool.error(format!(
            "MooseFS and keepalived have to be compiled once: {missing}. Or use the .deb or \
             .tar.gz of cias-builder, which contain these programs"
        ))
    })
}

/// Compiles `source` in `work`/NAME from its archive in `archives`. Programs end up in
/// `work`/installed. If the recipe fails, its output is kept in `log`.
pub(crate) fn compile(
    runner: &dyn Runner,
    source: &UpstreamSource,
    archives: &Path,
    work: &Path,
    log: &Path,
) -> Result<()> {
    let tree = work.join(source.name);
    std::fs::create_dir(&tree).with_context(|| format!("creating {}", tree.display()))?;

    let archive = archives
        .join(source.upstream.file_name())
        .display()
        .to_string();
    let unpack = command_in(&tree, "tar")
        .args(["--extract", "--no-same-owner", "--strip-components=1"])
        .args(["--file", &archive]);
    runner.run(&unpack)?;

    for patch in source.patches {
        runner.run(
            &command_in(&tree, "patch")
                .args(["--batch", "--strip=1"])
                .stdin(patch.text),
        )?;
    }

    write_embedded_file(work, COMMON_RECIPE)?;
    write_embedded_file(work, source.recipe)?;
    let recipe = command_in(&tree, "sh").arg(format!("../{}", source.recipe.path));
    let output = runner.output(&recipe.timeout(COMPILE_TIMEOUT))?;
    if output.code != 0 {
        files::write(log, output.stdout + &output.stderr, 0o644)?;
        return Err(ErrorClass::Failed.error(format!(
            "compiling {} failed; {} has the compiler's output. The .deb and .tar.gz of \
             cias-builder contain the compiled programs",
            source.name,
            log.display()
        )));
    }
    Ok(())
}

/// A call of `program` in `directory`, with the same environment and umask for every user.
fn command_in(directory: &Path, program: &str) -> Command {
    Command::new("env")
        .args([
            "-i",
            &format!("PATH={SEARCH_PATH}"),
            "LC_ALL=C",
            "TZ=UTC",
            &format!("SOURCE_DATE_EPOCH={EPOCH}"),
        ])
        .args([
            "sh",
            "-c",
            r#"umask 022 && cd "$0" && exec "$@""#,
            &directory.display().to_string(),
            program,
        ])
}

fn write_embedded_file(work: &Path, file: EmbeddedFile) -> Result<()> {
    let path = work.join(file.path);
    files::create_dir(&path.with_file_name(""), 0o755)?;
    files::write(&path, file.text, 0o644)
}

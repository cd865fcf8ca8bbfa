//! Finds a shipped package next to this program or in the user's cache, and makes it if it is in
//! neither place.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::interrupt::Interrupt;

use super::{MirrorArgs, ShippedPackage, compile, download, pack};
use crate::formats::deb::read;
use crate::io::cache::user_cache;
use crate::io::runner;

/// The file name and the bytes of each of the `packages`.
pub fn obtain_packages(
    packages: &[ShippedPackage],
    mirror: &MirrorArgs,
    interrupt: &Interrupt,
) -> Result<Vec<(String, Vec<u8>)>> {
    let mut obtained = Vec::new();
    for &package in packages {
        let installed =
            installed_directory().and_then(|directory| read_if_current(package, &directory));
        let bytes = match installed {
            Some(bytes) => bytes,
            None => read_cached_or_compile(package, mirror, interrupt)?,
        };
        obtained.push((package.file_name(), bytes));
    }
    Ok(obtained)
}

/// Where the .deb and the .tar.gz of `cias-builder` put the packages: `lib/cias-builder` next to
/// its `bin`.
fn installed_directory() -> Option<PathBuf> {
    let program = std::env::current_exe().ok()?;
    Some(program.parent()?.parent()?.join("lib/cias-builder"))
}

/// The package in `directory`, unless it is missing or was made from other inputs than this
/// program's.
fn read_if_current(package: ShippedPackage, directory: &Path) -> Option<Vec<u8>> {
    let name = package.file_name();
    let bytes = std::fs::read(directory.join(&name)).ok()?;
    let control = read::read_control(&name, &bytes).ok()?;
    (control.field(pack::RECIPE_FIELD) == package.recipe_id()).then_some(bytes)
}

fn read_cached_or_compile(
    package: ShippedPackage,
    mirror: &MirrorArgs,
    interrupt: &Interrupt,
) -> Result<Vec<u8>> {
    let problem = format!(
        "there is no directory in which to compile {}: set one of them",
        package.name()
    );
    let cache = user_cache(|name| std::env::var_os(name), &problem)?.join("storage");
    let directory = cache.join(package.recipe_id());
    if let Some(bytes) = read_if_current(package, &directory) {
        return Ok(bytes);
    }

    compile::require_build_tools()?;
    std::fs::create_dir_all(&directory)
        .with_context(|| format!("creating {}", directory.display()))?;

    // Another build may be making the same package. It is there once that build releases the lock.
    let _lock =
        interrupt.exit_on_signal_during(|| files::lock_blocking(&directory.join("lock")))?;
    if let Some(bytes) = read_if_current(package, &directory) {
        return Ok(bytes);
    }

    let made = download_and_compile(package, mirror, &cache, interrupt);
    // After Ctrl-C the interruption is reported, and not the compiler that it has killed.
    interrupt.check()?;
    let bytes = made.with_context(|| format!("making the package {}", package.name()))?;
    files::write(&directory.join(package.file_name()), &bytes, 0o644)?;
    Ok(bytes)
}

fn download_and_compile(
    package: ShippedPackage,
    mirror: &MirrorArgs,
    cache: &Path,
    interrupt: &Interrupt,
) -> Result<Vec<u8>> {
    let runner = runner::interruptible(interrupt);
    let name = package.name();
    let sources = package.definition().sources;
    log::info!(
        "{name}: compiling it from Debian's sources, once; it is kept in {}",
        cache.display()
    );

    let archives = cache.join("sources");
    std::fs::create_dir_all(&archives)
        .with_context(|| format!("creating {}", archives.display()))?;
    for source in sources {
        download::fetch_source_archive(&runner, &source.upstream, mirror, &archives)?;
    }

    // The cache may be below a home directory with blanks in its name, which makefiles cannot
    // handle.
    let work = tempfile::Builder::new().prefix("cias-compile-").tempdir();
    let work = work.context("creating a directory to compile in; set TMPDIR")?;
    for (index, source) in sources.iter().enumerate() {
        let started = Instant::now();
        log::info!(
            "{name}: compiling {} ({} of {})",
            source.name,
            index + 1,
            sources.len()
        );
        compile::compile(
            &runner,
            source,
            &archives,
            work.path(),
            &cache.join(format!("{}.log", source.name)),
        )?;
        log::info!(
            "{name}: compiled {} in {} s",
            source.name,
            started.elapsed().as_secs()
        );
    }

    pack::pack(package, work.path(), &archives)
}

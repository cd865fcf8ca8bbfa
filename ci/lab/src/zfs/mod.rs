//! The stand-in for the ISO of Proxmox VE 9 with Debian 13's real ZFS (docs/dev/testing-zfs.md).

use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::base::{BaseOptions, BuildWorkspace, make_atomically};
use crate::context::Lab;
use crate::harness::workstation::{path_arg, run_script};
use crate::{cache, pve9};

const COMPILE: &str = include_str!("compile.sh");
const LAYER: &str = include_str!("layer.sh");

const STANDIN_DIRECTORY: &str = "ci/lab/standins/zfs";

/// The same lab with an image that can install on ZFS.
pub(crate) fn add_to(lab: &Lab) -> Result<Lab> {
    let base_options = BaseOptions {
        installer: Some(ensure_layer(&lab.base_options)?),
        ..lab.base_options.clone()
    };
    Ok(Lab {
        base: pve9::ensure(&base_options)?,
        base_options,
        ..lab.clone()
    })
}

/// The tree that ZFS adds to the installer's root.
fn ensure_layer(options: &BaseOptions) -> Result<PathBuf> {
    let workspace = BuildWorkspace::below(&options.work)?;
    let base = pve9::base_system(options)?;
    let release = workspace.shell_in(&base, "ls ../installer/usr/lib/modules")?;
    let release = release.trim();
    let base = path_arg(&base);

    // Compiling takes long, so only another kernel or another recipe repeats it.
    let key = cache::key(&[release, COMPILE].map(str::as_bytes));
    let module = workspace.cache.join(format!("zfs-module-{key}"));
    make_by_script(&module, COMPILE, &[&base, release])?;

    let module = path_arg(&module);
    let standins = std::path::absolute(STANDIN_DIRECTORY)?;
    let texts = workspace.shell_in(&standins, "cat ./*")?;
    let key = cache::key(&[LAYER, &base, &module, &texts].map(str::as_bytes));
    let layer = workspace.cache.join(format!("pve9-zfs-{key}"));
    make_by_script(
        &layer,
        LAYER,
        &[&base, &module, &path_arg(&standins), release],
    )?;
    Ok(layer.join("installer"))
}

/// Runs `script` in the new `directory`, unless that exists.
fn make_by_script(directory: &Path, script: &str, args: &[&str]) -> Result<()> {
    make_atomically(directory, |part| {
        let line = r#"mkdir "$1"; cd "$1"; bash -c "$2" zfs "${@:3}""#;
        run_script(line, &[&[&path_arg(part), script], args].concat())?;
        Ok(())
    })
}

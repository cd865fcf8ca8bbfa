//! The packages that come with `cias-builder`: compiled ahead of its need, and unpacked for the
//! parts of the lab that run without an installation.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_builder::payload::shipped;
use cias_builder::payload::shipped::{MirrorArgs, ShippedPackage};
use cias_host::interrupt::Interrupt;
use cias_host::runner::{Command, HostRunner, Runner};

use super::ImageVariant;
use crate::cache;

/// Runs `work`, and meanwhile compiles the packages that the builder will add to an ISO of `variant`.
pub fn compile_during<T>(variant: ImageVariant, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let packages: &[ShippedPackage] = match variant {
        ImageVariant::Pve9 => &[ShippedPackage::MooseFs],
        ImageVariant::Services => &[ShippedPackage::MooseFs, ShippedPackage::Keepalived],
        _ => &[],
    };
    std::thread::scope(|scope| {
        let compiler = scope.spawn(|| {
            shipped::obtain_packages(packages, &MirrorArgs::default(), &Interrupt::default())
        });
        let result = work();
        compiler
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        result
    })
}

/// A directory below `work` with the files of all shipped packages, such as `usr/sbin/mfsmaster`.
pub fn tree(work: &Path) -> Result<PathBuf> {
    let tree =
        std::path::absolute(work.join("cache/shipped")).context("finding the work directory")?;
    let recipes = ShippedPackage::ALL.map(|package| package.recipe_id().into_bytes());

    cache::ensure(&tree, &recipes, || {
        let packages = shipped::obtain_packages(
            &ShippedPackage::ALL,
            &MirrorArgs::default(),
            &Interrupt::default(),
        )?;
        for (_, bytes) in packages {
            let extract =
                Command::new("dpkg-deb").args(["--extract", "-", &tree.display().to_string()]);
            HostRunner::unrestricted().run(&extract.stdin(bytes))?;
        }
        Ok(())
    })?;
    Ok(tree)
}

//! Content keys: the same inputs give the same name, so that a cache is never stale.

use anyhow::{Context, Result};

use super::{BaseOptions, BuildWorkspace, apt, image, node, packages, roots, strict};
use crate::cache;

/// Sources of this recipe; a change of any of them makes a new image.
const RECIPE_SOURCES: [&str; 7] = [
    include_str!("image.rs"),
    include_str!("kernel.rs"),
    include_str!("node.rs"),
    include_str!("packages.rs"),
    include_str!("roots.rs"),
    include_str!("strict.rs"),
    include_str!("variant.rs"),
];

/// The key of the whole image.
pub(super) fn image_cache_key(workspace: &BuildWorkspace, options: &BaseOptions) -> Result<String> {
    let standins = &options.standins;
    let variant_packages = options.variant.packages();

    let mut parts: Vec<Vec<u8>> = RECIPE_SOURCES
        .iter()
        .map(|text| text.as_bytes().to_vec())
        .collect();
    let standin_files = [
        image::INSTALLER_STANDINS,
        strict::INSTALLER_WRAPPERS,
        strict::NODE_WRAPPERS,
    ]
    .concat();
    parts.extend(
        standin_files
            .iter()
            .map(|(_, text)| text.as_bytes().to_vec()),
    );
    parts.extend(
        [
            packages::INIT_SCRIPTS,
            &[node::POSTFIX_STANDIN, node::COARSE_TIMERS],
        ]
        .concat()
        .iter()
        .map(|text| text.as_bytes().to_vec()),
    );
    parts.push(std::fs::read(standins).with_context(|| format!("reading {}", standins.display()))?);

    let packages = [
        roots::INSTALLER_PACKAGES,
        roots::NODE_PACKAGES,
        variant_packages,
        &[options.variant.kernel()],
    ]
    .concat();
    parts.push(apt::candidate_versions(workspace, &packages)?.into_bytes());

    if let Some(directory) = &options.installer {
        let mut files: Vec<_> = walkdir::WalkDir::new(directory)
            .into_iter()
            .filter_map(Result::ok)
            .collect();
        files.sort_by(|a, b| a.path().cmp(b.path()));
        for file in files.iter().filter(|file| file.file_type().is_file()) {
            parts.push(
                std::fs::read(file.path())
                    .with_context(|| format!("reading {}", file.path().display()))?,
            );
        }
    }

    Ok(cache::key(
        &parts.iter().map(Vec::as_slice).collect::<Vec<_>>(),
    ))
}

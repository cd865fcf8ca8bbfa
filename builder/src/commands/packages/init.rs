//! `cias-builder packages init`: a commented `packages.toml`.

use anyhow::Result;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_platform::ceph::needs::STORAGE_LIBRARY;
use cias_site::ceph::{self, CephRelease};

use super::args::PackagesInitArgs;
use crate::io::{output, quote, workdir};

pub fn run(args: &PackagesInitArgs) -> Result<()> {
    let text = match args.ceph {
        None => render(&args.profile),
        Some(release) if args.profile == "pve-9" => with_ceph(&render(&args.profile), release),
        Some(_) => return Err(ErrorClass::Usage.error("--ceph needs `--profile pve-9`")),
    };
    workdir::require_replaceable(&args.out, args.force, std::iter::empty())?;
    files::write(&args.out, text, 0o644)?;
    let shown = quote::shown(&args.out);
    log::info!("wrote {shown}; fill in mirrors and keys");
    if args.profile == "pve-3.2" {
        output::note("its sources are Debian 7's; for Proxmox VE 9, give --profile pve-9");
    }
    log::info!(
        "next: {} packages resolve --iso IN {}",
        quote::own_command(),
        quote::path(&args.out)
    );
    Ok(())
}

fn render(profile: &str) -> String {
    let sources = match profile {
        "lab" => include_str!("../../../../overlay/templates/packages-lab.toml"),
        "pve-9" => include_str!("../../../../overlay/templates/packages-pve-9.toml"),
        _ => include_str!("../../../../overlay/templates/packages-pve-3.2.toml"),
    };
    include_str!("../../../../overlay/templates/packages.toml")
        .replace("@profile@", profile)
        .replace("@sources@", sources)
}

fn with_ceph(text: &str, release: CephRelease) -> String {
    let source = include_str!("../../../../overlay/templates/packages-ceph.toml");
    let library = format!("{}>={}", STORAGE_LIBRARY.name, STORAGE_LIBRARY.version);
    let packages = format!(
        "packages = {:?}",
        [&ceph::PACKAGES[..], &[library.as_str()]].concat()
    );
    text.trim_end().replace("# packages = []", &packages)
        + "\n"
        + &source.replace("@release@", release.name())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::payload::profile::PROFILE_NAMES;
    use crate::payload::request;

    #[test]
    fn only_mirrors_and_keys_are_to_be_filled_in_and_the_comments_say_the_defaults() {
        for profile in PROFILE_NAMES {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("packages.toml");
            std::fs::write(&path, render(profile)).unwrap();
            let error = request::load(&path, "x").unwrap_err().to_string();
            let findings: Vec<&str> = error.lines().skip(1).collect();
            assert!(
                findings
                    .iter()
                    .all(|line| line.contains("source.uri") || line.contains("source.keys")),
                "{error}"
            );

            let mut filled =
                render(profile).replace("uri = \"\"", "uri = \"http://mirror.example.com/debian\"");
            for key in filled.clone().split('"').filter(|word| {
                ["debian-wheezy.asc", "moosefs.asc", "debian-bookworm.asc"].contains(word)
            }) {
                std::fs::write(
                    directory.path().join(key),
                    "-----BEGIN PGP PUBLIC KEY BLOCK-----\n",
                )
                .unwrap();
            }
            // Two sources of the example may have one suite, but then at two addresses.
            filled = filled.replacen("mirror.example.com/debian", "other.example.com/debian", 1);
            std::fs::write(&path, &filled).unwrap();
            let plain = request::load(&path, "x").unwrap();
            assert_eq!(plain.profile.as_deref(), Some(profile));
            let defaults = filled
                .replace("\n# packages = ", "\npackages = ")
                .replace("\n# allow_", "\nallow_");
            assert_ne!(defaults, filled);
            std::fs::write(
                &path,
                defaults.replace("\n# architectures", "\narchitectures"),
            )
            .unwrap();
            assert_eq!(
                request::load(&path, "x").unwrap().id().unwrap(),
                plain.id().unwrap()
            );
        }
    }
}

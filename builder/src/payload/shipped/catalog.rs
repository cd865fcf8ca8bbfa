//! What each shipped package is made from: pinned source archives of Debian, our patches and
//! recipes, and its control files.

use crate::io::copy::hash_bytes;

/// A file of `builder/storage` that is compiled into this program.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EmbeddedFile {
    /// The path below `builder/storage`.
    pub path: &'static str,
    pub(crate) text: &'static str,
}

macro_rules! embedded {
    ($path:literal) => {
        EmbeddedFile {
            path: $path,
            text: include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/storage/", $path)),
        }
    };
}

/// The files in `builder/storage/patches/SOURCE` in the order of their names, as `build.rs` has
/// listed them.
macro_rules! patches_of {
    ($source:literal) => {
        include!(concat!(env!("OUT_DIR"), "/patches-", $source, ".rs"))
    };
}

/// The settings that all recipes share.
pub(crate) const COMMON_RECIPE: EmbeddedFile = embedded!("recipes/common.sh");

/// Says how to compile the programs again from the source that a package carries.
pub(crate) const SOURCE_README: EmbeddedFile = embedded!("README");

/// Upstream's archive in one of Debian's source packages. Debian's own part of such a package must
/// not be used: it leaves the mirrors when a point release revises the package.
#[derive(Debug)]
pub(crate) struct SourceArchive {
    /// The path on a Debian mirror.
    pub(crate) pool_path: &'static str,
    /// As in Debian's signed index.
    pub(crate) sha256: &'static str,
}

impl SourceArchive {
    pub(crate) fn file_name(&self) -> &'static str {
        self.pool_path.rsplit('/').next().unwrap_or(self.pool_path)
    }
}

/// A program or library that is compiled.
#[derive(Debug)]
pub(crate) struct UpstreamSource {
    /// The name of Debian's source package.
    pub(crate) name: &'static str,
    pub(crate) upstream: SourceArchive,
    pub(crate) patches: &'static [EmbeddedFile],
    /// The script that compiles the source.
    pub(crate) recipe: EmbeddedFile,
    /// The files of the release that state its licence.
    pub(crate) licence_files: &'static [&'static str],
}

const ZLIB_SOURCE: UpstreamSource = UpstreamSource {
    name: "zlib",
    upstream: SourceArchive {
        pool_path: "pool/main/z/zlib/zlib_1.3.dfsg+really1.3.1.orig.tar.gz",
        sha256: "60dd315c07f616887caa029408308a018ace66e3d142726a97db164b3b8f69fb",
    },
    patches: &[],
    recipe: embedded!("recipes/zlib.sh"),
    licence_files: &["LICENSE"],
};

/// Debian's patches of this version concern programs that set `want_ext`, which mfsmount does not.
const FUSE_SOURCE: UpstreamSource = UpstreamSource {
    name: "fuse3",
    upstream: SourceArchive {
        pool_path: "pool/main/f/fuse3/fuse3_3.17.2.orig.tar.gz",
        sha256: "3d932431ad94e86179e5265cddde1d67aa3bb2fb09a5bd35c641f86f2b5ed06f",
    },
    patches: patches_of!("fuse3"),
    recipe: embedded!("recipes/fuse3.sh"),
    licence_files: &["LICENSE", "LGPL2.txt"],
};

const MOOSEFS_SOURCE: UpstreamSource = UpstreamSource {
    name: "moosefs",
    upstream: SourceArchive {
        pool_path: "pool/main/m/moosefs/moosefs_4.57.5.orig.tar.xz",
        sha256: "43ba516dad7a340b4a348a29e7977350be66dde82e7afde6479c30ee5e2388b9",
    },
    patches: patches_of!("moosefs"),
    recipe: embedded!("recipes/moosefs.sh"),
    licence_files: &["COPYING"],
};

/// This is the version of Debian 12, which is known to run on kernel 2.6.32. That of Debian 13
/// locks its pid files in a way that needs kernel 3.15.
const KEEPALIVED_SOURCE: UpstreamSource = UpstreamSource {
    name: "keepalived",
    upstream: SourceArchive {
        pool_path: "pool/main/k/keepalived/keepalived_2.2.7.orig.tar.gz",
        sha256: "c61940d874154a560a54627ecf7ef47adebdf832164368d10bf242a4d9b7d49d",
    },
    patches: patches_of!("keepalived"),
    recipe: embedded!("recipes/keepalived.sh"),
    licence_files: &["COPYING"],
};

const IPTABLES_SOURCE: UpstreamSource = UpstreamSource {
    name: "iptables",
    upstream: SourceArchive {
        pool_path: "pool/main/i/iptables/iptables_1.8.11.orig.tar.xz",
        sha256: "d87303d55ef8c92bcad4dd3f978b26d272013642b029425775f5bad1009fe7b2",
    },
    patches: patches_of!("iptables"),
    recipe: embedded!("recipes/iptables.sh"),
    licence_files: &["COPYING"],
};

/// Everything that goes into one package.
#[derive(Debug)]
pub(crate) struct PackageDefinition {
    pub(crate) control: EmbeddedFile,
    /// What is compiled, libraries first.
    pub(crate) sources: &'static [UpstreamSource],
    /// By script name, such as `postinst`.
    pub(crate) maintainer_scripts: &'static [(&'static str, EmbeddedFile)],
    /// Our scripts that the package installs, by path.
    pub(crate) installed_scripts: &'static [(&'static str, EmbeddedFile)],
}

const MOOSEFS_PACKAGE: PackageDefinition = PackageDefinition {
    control: embedded!("debian/cias-moosefs.control"),
    sources: &[ZLIB_SOURCE, FUSE_SOURCE, MOOSEFS_SOURCE],
    maintainer_scripts: &[("postinst", embedded!("debian/cias-moosefs.postinst"))],
    installed_scripts: &[(
        "/usr/lib/cias-moosefs/python",
        embedded!("debian/cias-moosefs.python"),
    )],
};

const KEEPALIVED_PACKAGE: PackageDefinition = PackageDefinition {
    control: embedded!("debian/cias-keepalived.control"),
    sources: &[KEEPALIVED_SOURCE],
    maintainer_scripts: &[
        ("postinst", embedded!("debian/cias-keepalived.postinst")),
        ("postrm", embedded!("debian/cias-keepalived.postrm")),
    ],
    installed_scripts: &[(
        "/etc/init.d/keepalived",
        embedded!("debian/cias-keepalived.init"),
    )],
};

const IPTABLES_PACKAGE: PackageDefinition = PackageDefinition {
    control: embedded!("debian/cias-iptables.control"),
    sources: &[IPTABLES_SOURCE],
    maintainer_scripts: &[],
    installed_scripts: &[],
};

/// A package that comes with `cias-builder`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShippedPackage {
    /// `cias-moosefs`.
    MooseFs,
    /// `cias-keepalived`.
    Keepalived,
    /// `cias-iptables`.
    Iptables,
}

impl ShippedPackage {
    pub const ALL: [Self; 3] = [Self::MooseFs, Self::Keepalived, Self::Iptables];

    pub(super) fn definition(self) -> &'static PackageDefinition {
        match self {
            Self::MooseFs => &MOOSEFS_PACKAGE,
            Self::Keepalived => &KEEPALIVED_PACKAGE,
            Self::Iptables => &IPTABLES_PACKAGE,
        }
    }

    fn control_field(self, name: &str) -> &'static str {
        let mut lines = self.definition().control.text.lines();
        lines
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
            .unwrap_or_default()
    }

    /// The name under which dpkg knows the package.
    pub fn name(self) -> &'static str {
        self.control_field("Package")
    }

    pub fn file_name(self) -> String {
        format!(
            "{}_{}_amd64.deb",
            self.name(),
            self.control_field("Version")
        )
    }

    /// A checksum of all inputs of the package. A stored package with a different one is outdated.
    pub fn recipe_id(self) -> String {
        let definition = self.definition();
        let mut parts = vec![
            include_str!("pack.rs"),
            COMMON_RECIPE.text,
            SOURCE_README.text,
            definition.control.text,
        ];

        for source in definition.sources {
            parts.push(source.upstream.sha256);
            parts.extend(source.patches.iter().map(|patch| patch.text));
            parts.extend(source.licence_files);
            parts.push(source.recipe.text);
        }

        for (name, script) in definition
            .maintainer_scripts
            .iter()
            .chain(definition.installed_scripts)
        {
            parts.extend([name, script.text]);
        }

        hash_bytes(parts.join("\0").as_bytes())[..16].to_owned()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_patch_in_the_repository_is_applied() {
        let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/storage/");
        let on_disk: BTreeSet<String> = walkdir::WalkDir::new(format!("{directory}patches"))
            .into_iter()
            .map(Result::unwrap)
            .filter(|entry| entry.file_type().is_file())
            .map(|entry| entry.path().display().to_string().replace(directory, ""))
            .collect();

        let sources = ShippedPackage::ALL
            .iter()
            .flat_map(|package| package.definition().sources);
        let applied: Vec<&EmbeddedFile> = sources.flat_map(|source| source.patches).collect();

        assert_eq!(
            on_disk,
            applied.iter().map(|patch| patch.path.to_owned()).collect()
        );
    }

    #[test]
    fn a_package_has_the_version_of_its_source() {
        for package in ShippedPackage::ALL {
            let (upstream_version, _) = package.control_field("Version").split_once('-').unwrap();
            let archive = package
                .definition()
                .sources
                .last()
                .unwrap()
                .upstream
                .file_name();
            assert!(
                archive.contains(&format!("_{upstream_version}.orig.")),
                "{archive}"
            );
        }
    }
}

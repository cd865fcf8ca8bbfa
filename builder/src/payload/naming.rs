//! Names the files of packages so that the Pre-Depends of each one are unpacked before it.

use std::collections::{BTreeMap, BTreeSet};

use super::lock::LockedPackage;
use crate::formats::deb::control::ControlParagraph;
use crate::formats::deb::relation::clauses;
use crate::payload::closure;
use crate::payload::closure::ProviderIndex;

/// The longest chain of Pre-Depends that one digit can order. The dependency check refuses longer
/// ones.
const MAX_CHAIN_LENGTH: usize = 9;

/// Puts `0-` to `9-` before the file names of packages in the Pre-Depends of others, unless the
/// base system has them, so that they come first in ASCII order. `added` and `locked` are the same
/// packages in the same order.
pub(crate) fn name_files(
    base: &[ControlParagraph],
    added: &[ControlParagraph],
    locked: &mut [LockedPackage],
) {
    let base = ProviderIndex::new(base, std::iter::empty());
    let mut providers: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for (index, package) in added.iter().enumerate() {
        let provided = clauses(package.field("Provides"))
            .flatten()
            .map(|relation| relation.name);
        for name in provided.chain([package.field("Package").to_owned()]) {
            providers.entry(name).or_default().push(index);
        }
    }

    let needs: Vec<Vec<usize>> = added
        .iter()
        .map(|package| {
            let missing = closure::missing_pre_depends(package, &base);
            missing
                .iter()
                .filter_map(|name| providers.get(name))
                .flatten()
                .copied()
                .collect()
        })
        .collect();

    let needed: BTreeSet<usize> = needs.iter().flatten().copied().collect();
    for (index, package) in locked.iter_mut().enumerate() {
        let depth = chain_length(&needs, index, MAX_CHAIN_LENGTH + 1);
        if depth <= MAX_CHAIN_LENGTH && needed.contains(&index) {
            package.file = format!("{depth}-{}", package.file);
        }
    }
}

/// Length of the longest chain of Pre-Depends that starts at the `index`th package, at most
/// `limit`.
fn chain_length(needs: &[Vec<usize>], index: usize, limit: usize) -> usize {
    if limit == 0 {
        return 0;
    }
    needs[index]
        .iter()
        .map(|&other| 1 + chain_length(needs, other, limit - 1))
        .max()
        .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::formats::deb::control::parse;
    use crate::payload::closure::UnpackedDeb;
    use crate::payload::lock::file_name;

    fn named(base: &str, packages: &str) -> Vec<String> {
        let added = parse(packages);
        let mut locked: Vec<LockedPackage> = added
            .iter()
            .map(|package| {
                let file = file_name(package.field("Package"), "1", "all");
                LockedPackage {
                    name: String::new(),
                    version: String::new(),
                    architecture: String::new(),
                    size: 0,
                    sha256: String::new(),
                    source: String::new(),
                    uri: String::new(),
                    file,
                }
            })
            .collect();
        name_files(&parse(base), &added, &mut locked);
        let files: Vec<String> = locked.into_iter().map(|package| package.file).collect();
        let unpacked = files
            .iter()
            .cloned()
            .zip(added)
            .map(|(file, control)| UnpackedDeb { file, control });
        closure::check_relations(&parse(base), &[], &[], &unpacked.collect::<Vec<_>>()).unwrap();
        files
    }

    #[test]
    fn what_is_needed_first_gets_an_earlier_name() {
        let packages = "Package: a\nVersion: 1\nArchitecture: all\nPre-Depends: v, c\n\n\
                        Package: c\nVersion: 1\nArchitecture: all\nPre-Depends: z\n\n\
                        Package: y\nVersion: 1\nArchitecture: all\nProvides: v\n\n\
                        Package: z\nVersion: 1\nArchitecture: all\n";
        assert_eq!(
            named("", packages),
            [
                "a_1_all.deb",
                "1-c_1_all.deb",
                "0-y_1_all.deb",
                "0-z_1_all.deb"
            ]
        );
        let base = "Package: c\nVersion: 1\n\nPackage: v\nVersion: 1\n\nPackage: z\nVersion: 1\n";
        assert_eq!(
            named(base, packages),
            ["a_1_all.deb", "c_1_all.deb", "y_1_all.deb", "z_1_all.deb"]
        );
    }
}

//! Finds the storages and the retention that the programs of one platform do not know.

use cias_platform::{Platform, storage};
use cias_site::Site;

/// Returns the key, its problem and the fix, for each such key.
pub(super) fn unsupported_keys(platform: Platform, site: &Site) -> Vec<(String, String, String)> {
    let api = storage::of_platform(platform);
    let release = platform.name();
    let mut findings = Vec::new();

    for (index, entry) in site.storage.iter().enumerate() {
        let mut report = |key: &str, problem: &str, fix: &str| {
            let key = format!("storage[{index}].{key}");
            findings.push((key, format!("{release} {problem}"), fix.to_owned()));
        };
        let one_of = |known: &[&str]| format!("use one of {}", known.join(", "));

        let Some(kind) = api.types.iter().find(|it| it.name == entry.kind) else {
            let known: Vec<&str> = api.types.iter().map(|it| it.name).collect();
            let problem = format!("has no type {}", entry.kind);
            report("type", &problem, &one_of(&known));
            continue;
        };
        if !api.takes_secrets && site.secrets.storage.contains_key(&entry.name) {
            let fix = "remove it, and copy it to /etc/pve/priv/ceph yourself";
            report("name", "takes no keyring", fix);
        }
        for name in kind.required_options() {
            if !entry.options.contains_key(name) {
                report(name, "needs this option", "set it");
            }
        }

        let options: Vec<&str> = kind.options().collect();
        for name in entry.options.keys() {
            if !options.contains(&name.as_str()) {
                report(name, "lacks this option", &one_of(&options));
            }
        }
        let known: Vec<&str> = kind.content_types().collect();
        let content = entry.options.get("content").map_or("", String::as_str);
        for name in content.split_terminator(',') {
            if !known.contains(&name) {
                let problem = format!("cannot store {name} there");
                report("content", &problem, &one_of(&known));
            }
        }
    }

    if let Some(rules) = &site.backup.retention
        && !api.has_job_ids
        && site.backup.kept_count().is_none()
    {
        let problem = format!("{release} does not support {rules:?}");
        findings.push((
            "backup.retention".into(),
            problem,
            "use only keep-last".into(),
        ));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_platform_refuses_what_only_the_other_knows() {
        let site = cias_site::testing::example_with(
            "[backup]\nretention = 'keep-last=2,keep-daily=7'\n\
             [[storage]]\nname = 'tank'\ntype = 'zfspool'\npool = 'tank'\n\
             [[storage]]\nname = 'usb'\ntype = 'dir'\npath = '/usb'\nmaxfiles = 2\ncontent = ['snippets']\n",
        );
        let keys = |platform| -> Vec<String> {
            unsupported_keys(platform, &site)
                .into_iter()
                .map(|it| it.0)
                .collect()
        };
        assert_eq!(keys(Platform::Pve9), ["storage[1].maxfiles"]);
        assert_eq!(
            keys(Platform::Pve3),
            ["storage[0].type", "storage[1].content", "backup.retention"]
        );
    }
}

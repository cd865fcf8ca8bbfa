//! What an update of its packages means for Ceph.

use cias_host::system::Sysroot;

use crate::packages;

/// Each is the name of a program and of its package.
const DAEMONS: [&str; 4] = ["ceph-mon", "ceph-mgr", "ceph-osd", "ceph-mds"];

/// A daemon whose program was replaced after its start. Ceph's packages restart none.
pub(crate) fn outdated_daemon(root: &Sysroot) -> Option<&'static str> {
    DAEMONS.into_iter().find(|daemon| {
        let replaced = Some(format!("{daemon} (deleted)"));
        let processes =
            root.find_processes(|argv| argv.first().is_some_and(|it| it.ends_with(daemon)));
        processes
            .iter()
            .any(|pid| root.link_target_name(&format!("/proc/{pid}/exe")) == replaced)
    })
}

/// Why apt must not bring `package` to this version, or remove it. Another major release needs all
/// monitors upgraded before any OSD, which an update node by node cannot do.
pub(crate) fn objection(
    root: &Sysroot,
    package: &str,
    new_version: Option<&str>,
) -> Option<String> {
    const REMEDY: &str = "check the repositories in /etc/apt/sources.list.d";
    if !DAEMONS.contains(&package) {
        return None;
    }
    let Some(new_version) = new_version else {
        return Some(format!("apt would remove {package}: {REMEDY}"));
    };
    let old_version = match packages::version_of(root, package) {
        Ok(version) => version?,
        Err(error) => return Some(format!("the release of Ceph is unknown: {error:#}")),
    };

    (old_version.split('.').next() != new_version.split('.').next()).then(|| {
        format!(
            "apt would take Ceph from {old_version} to another major release, {new_version}: \
             follow Proxmox's guide for that upgrade, or {REMEDY}"
        )
    })
}

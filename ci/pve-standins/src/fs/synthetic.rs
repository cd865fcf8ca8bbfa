//! A stand-in for pmxcfs's synthetic files and links, which are in no database
//! (docs/dev/facts.md 15).

use serde_json::{Value, json};

use crate::group::{GroupState, ReplicationGroup};
use crate::host::Host;
use crate::platform::Platform;
use crate::pve9::pvestatd;

/// What a name in the root stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyntheticEntry {
    Local,
    QemuServer,
    OpenVz,
    Lxc,
    Members,
    VmList,
    Version,
    ClusterLog,
    Rrd,
    Debug,
}

/// The last one exists only on 9.
const SYNTHETIC_ENTRIES: [(&str, SyntheticEntry); 10] = [
    ("local", SyntheticEntry::Local),
    ("qemu-server", SyntheticEntry::QemuServer),
    ("openvz", SyntheticEntry::OpenVz),
    (".members", SyntheticEntry::Members),
    (".vmlist", SyntheticEntry::VmList),
    (".version", SyntheticEntry::Version),
    (".clusterlog", SyntheticEntry::ClusterLog),
    (".rrd", SyntheticEntry::Rrd),
    (".debug", SyntheticEntry::Debug),
    ("lxc", SyntheticEntry::Lxc),
];

/// The synthetic entries of this platform, with their names.
pub fn entries() -> &'static [(&'static str, SyntheticEntry)] {
    match Platform::current() {
        Platform::Pve3 => &SYNTHETIC_ENTRIES[..9],
        Platform::Pve9 => &SYNTHETIC_ENTRIES,
    }
}

/// Files whose versions `.version` shows.
const VERSIONED_FILES: [&str; 7] = [
    "cluster.conf",
    "datacenter.cfg",
    "domains.cfg",
    "priv/shadow.cfg",
    "storage.cfg",
    "user.cfg",
    "vzdump.cron",
];

impl SyntheticEntry {
    /// The target of a link on the node `me`; `None` for a file.
    pub fn link_target(self, me: &str) -> Option<String> {
        match self {
            Self::Local => Some(format!("nodes/{me}")),
            Self::QemuServer => Some(format!("nodes/{me}/qemu-server")),
            Self::OpenVz => Some(format!("nodes/{me}/openvz")),
            Self::Lxc => Some(format!("nodes/{me}/lxc")),
            _ => None,
        }
    }

    /// The text of a file.
    pub fn text(
        self,
        group: &ReplicationGroup,
        state: &GroupState,
        me: &str,
        started: u64,
    ) -> String {
        match self {
            Self::Members => render_members(group, state, me),
            Self::VmList => render_vmlist(state),
            Self::Version => render_version(state, started),
            Self::ClusterLog => "{\n\"data\": []\n}\n".to_owned(),
            Self::Rrd => pvestatd::render_reports(&Host::new(), me),
            Self::Debug => "0\n".to_owned(),
            Self::Local | Self::QemuServer | Self::OpenVz | Self::Lxc => String::new(),
        }
    }
}

fn pretty(value: &Value) -> String {
    serde_json::to_string_pretty(value).unwrap_or_default() + "\n"
}

fn render_members(group: &ReplicationGroup, state: &GroupState, me: &str) -> String {
    // Until cman has run once, nothing is known of the cluster.
    let conf = if group.is_clustered() && state.view.me != 0 {
        state.cluster_conf()
    } else {
        None
    };
    let Some(conf) = conf else {
        return format!("{{\n\"nodename\": \"{me}\",\n\"version\": 0\n}}\n");
    };

    let mut nodes = Vec::new();
    for node in &conf.nodes {
        let is_heard = state.online.contains(&node.id) || state.departed.contains_key(&node.id);
        let online = u8::from(node.id == state.view.me || is_heard);
        let current = state
            .view
            .members
            .get(&node.id)
            .map(std::net::SocketAddr::ip);
        let own = state.own_address.filter(|_| node.name == me);
        let address = own
            .or(current)
            .or_else(|| state.addresses.get(&node.name).copied());
        let ip = address.map_or_default(|address| format!(", \"ip\": \"{address}\""));
        nodes.push(format!(
            "  \"{}\": {{ \"id\": {}, \"online\": {online}{ip}}}",
            node.name, node.id
        ));
    }

    let cluster = format!(
        "{{ \"name\": \"{}\", \"version\": {}, \"nodes\": {}, \"quorate\": {} }}",
        conf.name,
        conf.version,
        nodes.len(),
        u8::from(state.view.quorate)
    );
    format!(
        "{{\n\"nodename\": \"{me}\",\n\"version\": {},\n\"cluster\": {cluster},\n\"nodelist\": {{\n{}\n  }}\n}}\n",
        state.generation + 1,
        nodes.join(",\n")
    )
}

fn render_vmlist(state: &GroupState) -> String {
    let list = &state.tree.vms;
    let version = list.version + 1;
    if list.ids.is_empty() {
        return format!("{{\n\"version\": {version}\n\n}}\n");
    }

    let mut guests = Vec::new();
    for (id, guest) in &list.ids {
        let node = &guest.node;
        let kind = json!(guest.kind);
        let version = guest.version;
        guests.push(format!(
            "\"{id}\": {{ \"node\": \"{node}\", \"type\": {kind}, \"version\": {version} }}"
        ));
    }
    format!(
        "{{\n\"version\": {version},\n\"ids\": {{\n{}}}\n\n}}\n",
        guests.join(",\n")
    )
}

fn render_version(state: &GroupState, started: u64) -> String {
    let mut versions = json!({
        "starttime": started, "clinfo": state.generation + 1, "vmlist": state.tree.vms.version + 1
    });
    for path in VERSIONED_FILES {
        let inode = state.tree.find(path);
        let entry = inode.and_then(|inode| state.tree.entry(inode));
        versions[path] = json!(entry.map_or(0, |entry| entry.version));
    }
    pretty(&versions)
}

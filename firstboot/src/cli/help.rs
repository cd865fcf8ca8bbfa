//! The top-level `--help`, which groups the commands by who needs them. clap has no headings for
//! subcommands, so the list is built here from their definitions.

use cias_host::system::Sysroot;
use cias_platform::capabilities;
use cias_state::shared_storage::SharedStorage;
use clap::Subcommand;

const WIDTH: usize = 80;

/// Each heading with its commands, the everyday ones first. Commands that only init, cron,
/// keepalived or a developer runs are left out, but keep their own help and their man pages.
const GROUPS: [(&str, &[&str]); 4] = [
    (
        "Everyday commands",
        &[
            "status",
            "doctor",
            "maintenance",
            "enrol",
            "gateway",
            "bundle",
        ],
    ),
    (
        "Changing the cluster",
        &[
            "site",
            "hook",
            "disk",
            "update",
            "upgrade",
            "switch",
            "release",
            "leave",
            "remove",
            "rotate",
            "chunkserver-auth",
        ],
    ),
    (
        "After a failure",
        &[
            "dead",
            "promote",
            "thaw",
            "repair",
            "revert",
            "rival-chunks",
            "rebuild",
            "recover",
            "support",
        ],
    ),
    (
        "Setting a server up",
        &[
            "facts",
            "setup",
            "start-over",
            "plan",
            "run",
            "notify",
            "witness",
        ],
    ),
];

/// The commands that the site or the platform of the node at `root` has no use for. Without a
/// readable site file, as on a workstation, there are none.
pub(super) fn needless_commands(root: &Sysroot) -> Vec<&'static str> {
    let Ok(site) = cias_site::installed::load(root) else {
        return Vec::new();
    };
    let platform = capabilities::of(root);
    let has_moosefs = SharedStorage::of(root, &site).has_moosefs();
    let commands = [
        ("chunkserver-auth", has_moosefs),
        ("gateway", site.gateway.is_some()),
        ("hook", !site.hooks.is_empty()),
        ("recover", has_moosefs),
        ("repair", has_moosefs),
        ("rival-chunks", has_moosefs),
        ("thaw", platform.fences_guests),
        ("update", platform.gets_updates),
        // The witness runs outside the cluster.
        ("witness", false),
    ];
    let needless = commands.into_iter().filter(|(_, applies)| !applies);
    needless.map(|(name, _)| name).collect()
}

/// clap's default template, with the groups in place of its list of commands.
pub(super) fn template(left_out: &[&str]) -> String {
    let program = super::Command::augment_subcommands(clap::Command::new("cias"));
    let names = GROUPS.iter().flat_map(|(_, names)| names.iter());
    let name_width = names.map(|name| name.len()).max().unwrap_or_default();

    let mut lines = vec!["{about-with-newline}\n{usage-heading} {usage}".to_owned()];
    for (heading, names) in GROUPS {
        lines.push(format!("\n{heading}:"));
        for name in names.iter().filter(|name| !left_out.contains(name)) {
            let summary = program
                .find_subcommand(name)
                .and_then(clap::Command::get_about);
            let summary = summary.map_or_default(ToString::to_string);
            lines.extend(wrap(&format!("  {name:name_width$} "), &summary));
        }
    }
    lines.push("\n`cias help` with the name of a command explains that command.".to_owned());
    lines.push("The command reference in the manual also covers the internal commands.".to_owned());
    lines.push("\nOptions:\n{options}{after-help}".to_owned());
    lines.join("\n")
}

/// Fills lines with `text`. The first begins with `label`, and the others are indented to match.
fn wrap(label: &str, text: &str) -> Vec<String> {
    let mut lines = Vec::new();
    let mut line = label.to_owned();
    for word in text.split_whitespace() {
        if line.len() + 1 + word.len() > WIDTH {
            lines.push(line);
            line = " ".repeat(label.len());
        }
        line.push(' ');
        line.push_str(word);
    }
    lines.push(line);
    lines
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    const INTERNAL_COMMANDS: [&str; 9] = [
        "agent",
        "guard",
        "status-page",
        "watch",
        "demote",
        "end-services",
        "backup-gateway",
        "export-vms",
        "simulate",
    ];

    #[test]
    fn commands_with_similar_names_point_to_each_other() {
        let families: [&[&str]; 4] = [
            &["update", "upgrade"],
            &["switch", "promote"],
            &["leave", "remove", "dead"],
            &["repair", "revert", "rebuild", "recover"],
        ];
        let program = Cli::command();

        for family in families {
            for name in family {
                let command = program.find_subcommand(name).unwrap();
                let help = command.get_long_about().unwrap().to_string();
                for other in family.iter().filter(|other| *other != name) {
                    assert!(help.contains(&format!("`cias {other}")), "{name}: {other}");
                }
            }
        }
    }

    #[test]
    fn every_documented_command_is_internal_or_in_exactly_one_group() {
        let program = Cli::command();
        let visible = program
            .get_subcommands()
            .filter(|command| !command.is_hide_set());
        let mut visible: Vec<&str> = visible.map(clap::Command::get_name).collect();
        let mut grouped: Vec<&str> = GROUPS
            .iter()
            .flat_map(|(_, names)| names.iter().copied())
            .chain(INTERNAL_COMMANDS)
            .collect();

        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }

    #[test]
    fn a_node_lists_only_the_commands_of_its_site_and_platform() {
        let tree = cias_host::testing::Tree::from_text("/etc/cias/other = x\n");
        let is_listed = |name: &str| {
            let template = template(&needless_commands(&tree.root()));
            template.contains(&format!("\n  {name} "))
        };
        assert_eq!(["thaw", "update", "witness"].map(is_listed), [true; 3]);

        let site_file = tree.root().path(cias_site::installed::SITE_FILE);
        cias_host::files::write(&site_file, cias_site::testing::example(), 0o600).unwrap();

        assert_eq!(["status", "thaw", "repair"].map(is_listed), [true; 3]);
        assert_eq!(["hook", "update", "witness"].map(is_listed), [false; 3]);

        cias_platform::testing::mark_as_pve9(&tree.root());

        assert_eq!(["thaw", "update"].map(is_listed), [false, true]);
    }

    #[test]
    fn help_begins_with_the_everyday_commands_and_keeps_the_options() {
        let help = Cli::command().render_help().to_string();

        let first_group = "\n\nEveryday commands:\n  status            Show the state of this node";
        for expected in [
            first_group,
            "Usage: cias",
            "--verbose",
            "--quiet",
            "Exit codes",
        ] {
            assert!(help.contains(expected), "{expected}: {help}");
        }
    }
}

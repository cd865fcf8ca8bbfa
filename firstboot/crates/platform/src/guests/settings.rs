//! The one reader of a guest's configuration file.
//!
//! The rules are those of `parse_vm_config` and `parse_ovz_config` in Proxmox VE 3.2: the last line
//! with a key wins, snapshots do not count, and `1`, `on`, `yes` and `true` mean the same in any
//! case. Unlike Proxmox VE, this reader validates no other values, so that a disk on an odd line is
//! never overlooked.

use std::time::Duration;

use anyhow::Result;
use cias_host::system::Sysroot;

use super::GuestKind;

/// The current settings of a guest, as keys and values in the order of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GuestSettings {
    kind: GuestKind,
    entries: Vec<(String, String)>,
}

/// When Proxmox VE starts a guest at boot, relative to the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StartupOrder {
    /// Lower numbers start first, and guests without one start last.
    pub order: Option<u32>,
    /// How long to wait before the next guest is started.
    pub delay: Option<Duration>,
}

impl GuestSettings {
    pub fn read(root: &Sysroot, kind: GuestKind, file: &str) -> Result<Self> {
        Ok(Self::parse(kind, &root.read_text(file)?))
    }

    pub fn parse(kind: GuestKind, text: &str) -> Self {
        let mut entries: Vec<(String, String)> = Vec::new();
        for line in current_lines(text) {
            let entry = match kind {
                GuestKind::Vm | GuestKind::Lxc => vm_entry(line),
                GuestKind::OpenVz => container_entry(line),
            };
            if let Some((key, value)) = entry {
                entries.retain(|(earlier, _)| *earlier != key);
                entries.push((key, value));
            }
        }
        Self { kind, entries }
    }

    pub fn entries(&self) -> impl Iterator<Item = (&str, &str)> {
        self.entries
            .iter()
            .map(|(key, value)| (key.as_str(), value.as_str()))
    }

    /// The value of `key`. The keys of an `OpenVZ` container are in upper case.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.entries()
            .find(|(found, _)| *found == key)
            .map(|(_, value)| value)
    }

    /// A VM's name, or a container's host name.
    pub fn name(&self) -> Option<&str> {
        self.get(match self.kind {
            GuestKind::Vm => "name",
            GuestKind::OpenVz => "HOSTNAME",
            GuestKind::Lxc => "hostname",
        })
    }

    /// Whether the option "start at boot" is set. A template does not start even then.
    pub fn has_onboot(&self) -> bool {
        self.is_enabled(match self.kind {
            GuestKind::Vm | GuestKind::Lxc => "onboot",
            GuestKind::OpenVz => "ONBOOT",
        })
    }

    pub fn starts_at_boot(&self) -> bool {
        self.has_onboot() && !self.is_template()
    }

    pub fn is_unprivileged(&self) -> bool {
        self.is_enabled("unprivileged")
    }

    pub fn is_template(&self) -> bool {
        self.is_enabled("template")
    }

    /// The operation that has locked a guest, such as `backup`. `OpenVZ` has no such lock.
    pub fn lock(&self) -> Option<&str> {
        self.get("lock")
    }

    pub fn startup(&self) -> StartupOrder {
        match self.kind {
            GuestKind::Vm | GuestKind::Lxc => self
                .get("startup")
                .and_then(parse_startup)
                .unwrap_or_default(),
            GuestKind::OpenVz => StartupOrder {
                order: self.get("BOOTORDER").and_then(|order| order.parse().ok()),
                delay: None,
            },
        }
    }

    fn is_enabled(&self, key: &str) -> bool {
        self.get(key).is_some_and(is_true)
    }
}

/// Whether Proxmox VE reads the `value` of a boolean setting or option as true.
pub fn is_true(value: &str) -> bool {
    ["1", "on", "yes", "true"]
        .iter()
        .any(|word| value.eq_ignore_ascii_case(word))
}

/// The lines of a configuration before its first snapshot.
pub fn current_lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().take_while(|line| !line.starts_with('['))
}

/// The lines that follow the [`current_lines`].
pub fn snapshot_lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().skip_while(|line| !line.starts_with('['))
}

/// The key and the value in a line of a VM's configuration, for code that rewrites lines.
pub fn parse_setting_line(line: &str) -> Option<(&str, &str)> {
    if line.starts_with('#') {
        return None;
    }
    let (key, value) = line.split_once(':')?;
    Some((key, value.trim()))
}

/// Reads `key: value`. Proxmox VE skips a line that is indented or has no value.
fn vm_entry(line: &str) -> Option<(String, String)> {
    let (key, value) = parse_setting_line(line)?;
    if key.starts_with(char::is_whitespace) || value.is_empty() {
        return None;
    }
    Some((key.to_owned(), value.to_owned()))
}

/// Reads `KEY="value"`.
fn container_entry(line: &str) -> Option<(String, String)> {
    if line.trim_start().starts_with('#') {
        return None;
    }
    let (key, value) = line.split_once('=')?;
    Some((
        key.trim().to_ascii_uppercase(),
        value.trim().trim_matches('"').to_owned(),
    ))
}

/// Reads `order=2,up=30,down=60`. Proxmox VE ignores the whole value if a part of it is malformed.
fn parse_startup(value: &str) -> Option<StartupOrder> {
    let mut startup = StartupOrder::default();
    for part in value.split(',').filter(|part| !part.is_empty()) {
        let (key, number) = part.split_once('=').unwrap_or(("order", part));
        let number: u32 = number.parse().ok()?;
        match key {
            "order" => startup.order = Some(number),
            "up" => startup.delay = Some(Duration::from_secs(number.into())),
            "down" => {}
            _ => return None,
        }
    }
    Some(startup)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vm(text: &str) -> GuestSettings {
        GuestSettings::parse(GuestKind::Vm, text)
    }

    fn container(text: &str) -> GuestSettings {
        GuestSettings::parse(GuestKind::OpenVz, text)
    }

    #[test]
    fn booleans_have_the_spellings_that_proxmox_ve_accepts() {
        let spellings = [
            (["1", "on", "Yes", "TRUE"], true),
            (["0", "off", "no", "2"], false),
        ];
        for (words, wanted) in spellings {
            for word in words {
                assert_eq!(
                    vm(&format!("onboot: {word}")).has_onboot(),
                    wanted,
                    "{word}"
                );
                assert_eq!(
                    vm(&format!("template: {word}")).is_template(),
                    wanted,
                    "{word}"
                );
                assert_eq!(
                    container(&format!("ONBOOT=\"{word}\"")).has_onboot(),
                    wanted,
                    "{word}"
                );
            }
        }
    }

    #[test]
    fn the_last_line_with_a_key_wins() {
        assert!(!vm("onboot: 1\nonboot: 0").has_onboot());
        assert_eq!(
            container("HOSTNAME=\"a\"\n hostname = \"b\"").name(),
            Some("b")
        );
    }

    #[test]
    fn comments_snapshots_and_indented_or_empty_lines_do_not_count() {
        for text in [
            "#lock: backup",
            "[before]\nlock: backup",
            " lock: backup",
            "lock:",
        ] {
            assert_eq!(vm(text).entries().count(), 0, "{text}");
        }
        assert_eq!(container("#ONBOOT=\"yes\"").entries().count(), 0);
    }

    #[test]
    fn a_template_does_not_start_at_boot() {
        let template = vm("onboot: 1\ntemplate: 1");
        assert!(template.has_onboot() && !template.starts_at_boot());
    }

    #[test]
    fn a_malformed_startup_is_ignored_as_a_whole() {
        assert_eq!(vm("startup: 2,down=9").startup().order, Some(2));
        for text in [
            "startup: order=2,up=x",
            "startup: order=2, up=3",
            "startup: 2,later=1",
        ] {
            assert_eq!(vm(text).startup(), StartupOrder::default(), "{text}");
        }
    }
}

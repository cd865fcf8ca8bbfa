//! Reads postfix's `main.cf` as postconf(5) says, and changes single settings while leaving the
//! rest untouched. No I/O.

use cias_host::files;

/// A setting and the indexes of its lines, without the comments among them.
struct Setting {
    name: String,
    value: String,
    lines: Vec<usize>,
}

/// All settings in order. A line that starts with white space continues the setting before it, even
/// after comments and empty lines.
fn parse_settings(text: &str) -> Vec<Setting> {
    let mut settings: Vec<Setting> = Vec::new();
    for (index, line) in text.lines().enumerate() {
        let trimmed = line.trim();
        if trimmed.is_empty() || trimmed.starts_with('#') {
            continue;
        }
        if line.starts_with(char::is_whitespace) {
            if let Some(setting) = settings.last_mut() {
                setting.value.push(' ');
                setting.value.push_str(trimmed);
                setting.lines.push(index);
            }
            continue;
        }
        // A line without `=` is for postfix to report. It is kept, since later lines may continue
        // it.
        let (name, value) = line.split_once('=').unwrap_or(("", line));
        settings.push(Setting {
            name: name.trim().to_owned(),
            value: value.to_owned(),
            lines: vec![index],
        });
    }
    settings
}

/// The value of `name`, with single blanks for runs of white space. The last of several settings
/// counts.
pub(crate) fn value(text: &str, name: &str) -> Option<String> {
    let setting = parse_settings(text)
        .into_iter()
        .rfind(|setting| setting.name == name)?;
    let words: Vec<&str> = setting.value.split_whitespace().collect();
    Some(words.join(" "))
}

/// Returns `text` with `name` set to `wanted`. The new line replaces the first setting of that
/// name, or is appended. A text that already has the value is returned unchanged.
pub fn with_setting(text: &str, name: &str, wanted: &str) -> String {
    if value(text, name).as_deref() == Some(wanted) {
        return text.to_owned();
    }

    let found = parse_settings(text)
        .into_iter()
        .filter(|setting| setting.name == name);
    let setting_lines: Vec<usize> = found.flat_map(|setting| setting.lines).collect();

    let mut changed = String::new();
    for (index, line) in text.split_inclusive('\n').enumerate() {
        match setting_lines.iter().position(|other| *other == index) {
            Some(0) => {
                // Keep the line's style: Proxmox's installer writes `name=`, postconf `name = `.
                let separator = if line.starts_with(&format!("{name}=")) {
                    "="
                } else {
                    " = "
                };
                changed.extend([name, separator, wanted, "\n"]);
            }
            Some(_) => {}
            None => changed.push_str(line),
        }
    }

    if setting_lines.is_empty() {
        files::ensure_final_newline(&mut changed);
        changed.extend([name, " = ", wanted, "\n"]);
    }
    changed
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# of the vendor\nmyhostname=n.example.com\nrelayhost =\n\nmynetworks = 127.0.0.0/8,\n# among them\n\t10.0.0.0/8\nrelayhost = [a]\n  :26\nno setting\n";

    #[test]
    fn values_are_read_as_postfix_reads_them() {
        assert_eq!(value(TEXT, "myhostname").as_deref(), Some("n.example.com"));
        assert_eq!(
            value(TEXT, "mynetworks").as_deref(),
            Some("127.0.0.0/8, 10.0.0.0/8")
        );
        assert_eq!(value(TEXT, "relayhost").as_deref(), Some("[a] :26"));
        assert_eq!(value("relayhost =\n", "relayhost").as_deref(), Some(""));
        assert_eq!(value(TEXT, "biff"), None);
        assert_eq!(
            value("# relayhost = x\n relayhost = y\n", "relayhost"),
            None
        );
    }

    #[test]
    fn one_setting_changes_and_nothing_else() {
        let changed = with_setting(TEXT, "relayhost", "[mail.example.com]:587");
        let wanted = "# of the vendor\nmyhostname=n.example.com\nrelayhost = [mail.example.com]:587\n\nmynetworks = 127.0.0.0/8,\n# among them\n\t10.0.0.0/8\nno setting\n";
        assert_eq!(changed, wanted);
        assert_eq!(
            with_setting(&changed, "relayhost", "[mail.example.com]:587"),
            changed
        );
        assert_eq!(
            with_setting(TEXT, "mynetworks", "x")
                .matches("# among them\nrelayhost = [a]")
                .count(),
            1
        );
        assert_eq!(with_setting("a = b", "biff", "no"), "a = b\nbiff = no\n");
        assert_eq!(
            with_setting("biff  =\tno \n", "biff", "no"),
            "biff  =\tno \n",
            "it says so already"
        );
        assert_eq!(
            with_setting("a = b\r\nbiff=yes\n\r\n# c", "biff", "no"),
            "a = b\r\nbiff=no\n\r\n# c"
        );
    }
}

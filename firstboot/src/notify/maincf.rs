//! postfix's `main.cf`: read as postconf(5) says, and changed in single settings; all else stays as it is.
//! Pure.

use crate::host::files;

/// A setting and the indexes of its lines, without the comments among them.
struct Setting {
    name: String,
    value: String,
    lines: Vec<usize>,
}

/// All settings in order. A line that starts with white space continues the setting before it, even after
/// comments and empty lines.
fn settings(text: &str) -> Vec<Setting> {
    let mut all: Vec<Setting> = Vec::new();
    for (at, line) in text.lines().enumerate() {
        let bare = line.trim();
        if bare.is_empty() || bare.starts_with('#') {
            continue;
        }
        if line.starts_with(char::is_whitespace) {
            if let Some(setting) = all.last_mut() {
                setting.value.push(' ');
                setting.value.push_str(bare);
                setting.lines.push(at);
            }
            continue;
        }
        // A line without `=` is for postfix to report. It is kept, since later lines may continue it.
        let (name, value) = line.split_once('=').unwrap_or(("", line));
        all.push(Setting {
            name: name.trim().to_owned(),
            value: value.to_owned(),
            lines: vec![at],
        });
    }
    all
}

/// The value of `name`, with single blanks for runs of white space. The last of several settings counts.
pub fn value(text: &str, name: &str) -> Option<String> {
    let setting = settings(text)
        .into_iter()
        .rfind(|setting| setting.name == name)?;
    Some(
        setting
            .value
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" "),
    )
}

/// The text with `name` set to `wanted`, where it is set first or else at the end; unchanged if it has that
/// value already.
pub fn with(text: &str, name: &str, wanted: &str) -> String {
    if value(text, name).as_deref() == Some(wanted) {
        return text.to_owned();
    }
    let found = settings(text)
        .into_iter()
        .filter(|setting| setting.name == name);
    let own: Vec<usize> = found.flat_map(|setting| setting.lines).collect();
    let mut changed = String::new();
    for (at, line) in text.split_inclusive('\n').enumerate() {
        match own.iter().position(|own| *own == at) {
            Some(0) => {
                // Keep the line's style: the vendor's installer writes `name=`, postconf `name = `.
                let sign = if line.starts_with(&format!("{name}=")) {
                    "="
                } else {
                    " = "
                };
                changed.extend([name, sign, wanted, "\n"]);
            }
            Some(_) => {}
            None => changed.push_str(line),
        }
    }
    if own.is_empty() {
        files::end_line(&mut changed);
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
        let changed = with(TEXT, "relayhost", "[mail.example.com]:587");
        let wanted = "# of the vendor\nmyhostname=n.example.com\nrelayhost = [mail.example.com]:587\n\nmynetworks = 127.0.0.0/8,\n# among them\n\t10.0.0.0/8\nno setting\n";
        assert_eq!(changed, wanted);
        assert_eq!(
            with(&changed, "relayhost", "[mail.example.com]:587"),
            changed
        );
        assert_eq!(
            with(TEXT, "mynetworks", "x")
                .matches("# among them\nrelayhost = [a]")
                .count(),
            1
        );
        assert_eq!(with("a = b", "biff", "no"), "a = b\nbiff = no\n");
        assert_eq!(
            with("biff  =\tno \n", "biff", "no"),
            "biff  =\tno \n",
            "it says so already"
        );
        assert_eq!(
            with("a = b\r\nbiff=yes\n\r\n# c", "biff", "no"),
            "a = b\r\nbiff=no\n\r\n# c"
        );
    }
}

//! Checks a command against a table of the programs and options that the target system has.
//! The table itself is in `cias_platform::programs`.

use anyhow::Result;

use crate::runner::Command;

/// One program of the target.
#[derive(Clone, Debug)]
pub struct ProgramSpec {
    /// The name, without a directory.
    pub program: &'static str,
    /// The Debian package that has the program.
    pub package: &'static str,
    /// The package's upstream version on the target.
    pub version: &'static str,
    /// The options that may be used, such as `-x` and `--long`. For a program with subcommands
    /// these are listed too, and each call must have one.
    pub options: Vec<&'static str>,
    /// The values that an option may have, alone or joined by commas, each without what follows
    /// `=`. Options that are not listed take values that depend on no version, such as a path or a
    /// number.
    pub values: Vec<(&'static str, &'static str)>,
    /// The source that shows that this version has these options; docs/dev/target.md says how
    /// sources are written.
    pub source: &'static str,
}

/// Reads a table in the format that `programs/pve3.txt` of `cias-platform` describes. The tables are
/// compiled in, so a test looks for missing fields.
pub fn parse(text: &'static str) -> Vec<ProgramSpec> {
    let mut rows: Vec<ProgramSpec> = Vec::new();
    for line in text.lines() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        match rows.last_mut() {
            Some(row) if line.starts_with(' ') => row.add_options(line),
            _ => rows.push(ProgramSpec::from_heading(line)),
        }
    }
    rows
}

impl ProgramSpec {
    fn from_heading(line: &'static str) -> Self {
        let (names, source) = line.split_once(": ").unwrap_or((line, ""));
        let mut names = names.splitn(3, ' ');
        Self {
            program: names.next().unwrap_or_default(),
            package: names.next().unwrap_or_default(),
            version: names.next().unwrap_or_default(),
            options: Vec::new(),
            values: Vec::new(),
            source,
        }
    }

    fn add_options(&mut self, line: &'static str) {
        for word in line.split_whitespace() {
            if let Some((option, values)) = word.split_once('=') {
                self.options.push(option);
                self.values.push((option, values));
            } else {
                self.options.push(word);
            }
        }
    }
}

/// Fails unless `rows` allow `command`. Such an error is a bug in CIAS, not a fault of the machine.
pub fn check_command(rows: &[ProgramSpec], command: &Command) -> Result<()> {
    let Some(row) = rows.iter().find(|row| row.program == command.program()) else {
        anyhow::bail!(
            "the program {} is not in the table of what the target has (programs/*.txt)",
            command.program()
        );
    };

    for arg in command.arguments().iter().take_while(|arg| *arg != "--") {
        let name = arg.split('=').next().unwrap_or(arg);
        if name.starts_with('-') && name.len() > 1 && !row.options.contains(&name) {
            anyhow::bail!(
                "the option {name} of {} is not in the table of what {} {} has (programs/*.txt)",
                row.program,
                row.package,
                row.version
            );
        }
    }

    check_values(row, command)?;

    let mut subcommands = row
        .options
        .iter()
        .filter(|option| !option.starts_with('-'))
        .peekable();
    if subcommands.peek().is_some()
        && !subcommands.any(|subcommand| command.arguments().iter().any(|arg| arg == subcommand))
    {
        anyhow::bail!(
            "`{}` has no sub-command that is in the table (programs/*.txt)",
            command.line()
        );
    }
    Ok(())
}

/// Checks the values of each option that has a list of them.
fn check_values(row: &ProgramSpec, command: &Command) -> Result<()> {
    let arguments = command.arguments();
    for (index, arg) in arguments.iter().enumerate() {
        let next = arguments.get(index + 1).map_or("", String::as_str);
        let (name, value) = arg.split_once('=').unwrap_or((arg, next));
        let Some((_, allowed)) = row.values.iter().find(|(option, _)| *option == name) else {
            continue;
        };

        for part in value.split(',') {
            let word = part.split('=').next().unwrap_or(part);
            if !allowed.split(',').any(|value| value == word) {
                anyhow::bail!(
                    "the value {word:?} of {name} of {} is not in the table of what {} {} has (programs/*.txt)",
                    row.program,
                    row.package,
                    row.version
                );
            }
        }
    }
    Ok(())
}

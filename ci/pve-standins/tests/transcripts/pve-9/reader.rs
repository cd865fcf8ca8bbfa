//! Reads the transcripts of Proxmox VE 9, and compares an output with a recorded one. README.md
//! beside this file describes them.

/// The files, by their number.
const FILES: [(u8, &str); 5] = [
    (1, include_str!("01-first-start-and-create.txt")),
    (2, include_str!("02-join.txt")),
    (3, include_str!("03-storage-and-guests.txt")),
    (4, include_str!("04-loss-and-removal.txt")),
    (7, include_str!("07-systemd.txt")),
];

/// What the recorded nodes had in their databases at first.
pub const FIRST_FILES: [(&str, &str); 3] = [
    ("datacenter.cfg", "keyboard: en-us\n"),
    ("user.cfg", "user:root@pam:1:0:::root@example.com::\n"),
    (
        "storage.cfg",
        "dir: local\n\tpath /var/lib/vz\n\tcontent iso,vztmpl,backup,import\n",
    ),
];

/// Lines that differ in each run after one of these beginnings.
const VOLATILE_LINES: [&str; 7] = [
    "Date:",
    "Ring ID:",
    "SHA256:",
    "backup old database to '/var/lib/pve-cluster/backup/config-",
    "meta: creation-qemu=11.0.0,ctime=",
    "smbios1: uuid=",
    "vmgenid: ",
];

/// Dates and times. A 0 stands for any digit.
const TIME_SHAPES: [&str; 3] = ["0000-00-00", "0000_00_00-00_00_00", "00:00:00"];

/// One recorded command.
#[derive(Clone, Debug)]
pub struct Record {
    pub file: u8,
    pub line: usize,
    pub node: &'static str,
    pub command: &'static str,
    pub output: String,
    pub code: i32,
}

/// All records, in their order.
pub fn all() -> Vec<Record> {
    let mut records = Vec::new();
    for (file, text) in FILES {
        let mut lines = (1..).zip(text.lines());
        while let Some((line, text)) = lines.next() {
            let prompt = text.split_once("# ");
            let Some((node, command)) = prompt.filter(|(node, _)| node.starts_with("node")) else {
                continue;
            };

            let mut output = String::new();
            let mut code = None;
            for (_, text) in lines.by_ref() {
                if let Some(end) = text.strip_prefix("[exit ") {
                    code = end.split(',').next().and_then(|code| code.parse().ok());
                    break;
                }
                output.extend([text, "\n"]);
            }
            records.push(Record {
                file,
                line,
                node,
                command,
                output,
                code: code.expect("each record ends with its exit code"),
            });
        }
    }
    records
}

/// The record whose command is in this line of a file.
pub fn record(file: u8, line: usize) -> Record {
    let found = all().into_iter().find(|r| (r.file, r.line) == (file, line));
    found.unwrap_or_else(|| panic!("transcript {file} has no command in line {line}"))
}

impl Record {
    /// How a result differs from the recorded one, if it does.
    pub fn difference(&self, code: i32, output: &str) -> Option<String> {
        let (recorded, found) = (normalize(&self.output), normalize(output));
        (code != self.code || found != recorded).then(|| {
            format!(
                "transcript {}, line {}: {}\nRECORDED exit {}\n{recorded}\nSTAND-IN exit {code}\n{found}",
                self.file, self.line, self.command, self.code
            )
        })
    }
}

/// Removes what differs between two runs of the real programs.
fn normalize(output: &str) -> String {
    let is_picture_of_key = |line: &&str| line.starts_with(['+', '|']);
    let lines = output.lines().filter(|line| !is_picture_of_key(line));
    let mut lines: Vec<String> = lines.map(normalize_line).collect();
    // One of the two lines of corosync-cfgtool goes to stdout, the other to stderr.
    if output.contains("Killing node") {
        lines.sort();
    }
    lines.join("\n")
}

fn normalize_line(line: &str) -> String {
    if let Some(start) = VOLATILE_LINES.iter().find(|start| line.starts_with(*start)) {
        return (*start).to_owned();
    }
    if let Ok(serde_json::Value::Array(items)) = serde_json::from_str(line) {
        let mut items: Vec<String> = items.into_iter().map(without_digest).collect();
        items.sort();
        return items.join("\n");
    }

    let mut words: Vec<&str> = line.split_whitespace().collect();
    match words[..] {
        ["\"version\":", count] if count.ends_with(',') => words.truncate(1),
        [_, "ms"] => words[0] = "N",
        [_, "dir", "active", ..] => words.truncate(3),
        [_, _, "root", _, _, _, _, time, _, ..] if time.contains(':') => drop(words.drain(5..8)),
        ["INFO:", "starting", "new", ..] => words.sort_unstable(),
        ["content", list] => {
            words = list.split(',').collect();
            words.sort_unstable();
        }
        _ => return mask_times(line),
    }
    words.join(" ")
}

/// A job of vzdump.cron has the file's digest in its id.
fn without_digest(mut item: serde_json::Value) -> String {
    if let Some((_, number)) = item["id"].as_str().and_then(|id| id.split_once(':')) {
        item["id"] = number.to_owned().into();
    }
    item.to_string()
}

fn mask_times(line: &str) -> String {
    let shape_of_line = line.replace(|c: char| c.is_ascii_digit(), "0");
    let mut masked = line.to_owned();
    for shape in TIME_SHAPES {
        for (at, _) in shape_of_line.match_indices(shape) {
            masked.replace_range(at..at + shape.len(), shape);
        }
    }
    masked
}

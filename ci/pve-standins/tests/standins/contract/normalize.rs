//! Removes from a command's result what differs from run to run, or did not come from Proxmox VE.
//! Both the recording and the stand-in's result pass through here; all else must be equal byte for
//! byte.

/// A line that contains one of these is left out.
const FOREIGN_LINES: [&str; 8] = [
    // The recordings' fakes printed these, or the figures in them.
    "Formatting '",
    "started backup task",
    "INFO: status: ",
    "space reduction",
    "B/s",
    // The recordings had no DLM.
    "dlm_controld",
    // Today's start-stop-daemon complains of a stale pid file, and bash reports a child's signal.
    "start-stop-daemon: warning",
    "Trace/breakpoint trap",
];

/// The number, time or address that follows one of these varies.
const BEFORE_VARYING_VALUE: [&str; 17] = [
    "MONTH ",
    "MONTH # ",
    "\"version\": ",
    "Generation: ",
    "vzdumptmp",
    "vzdump-qemu-",
    ".tmp.",
    ".conf.",
    "CFG: size: ",
    "archive file size: ",
    "(00:",
    "(duration ",
    "(process:",
    "ERROR **: ",
    "virtio=",
    "total ",
    "standin_address=\"",
];

/// All numbers that follow one of these in a line vary, and with them the widths of the columns.
const BEFORE_VARYING_COLUMNS: [&str; 10] = [
    " dir 1 ",
    "   M  ",
    "   X  ",
    ".00 ",
    "root root ",
    "sparse bytes ",
    "vma extent (",
    "real\t",
    "user\t",
    "sys\t",
];

/// Lines that contain one of these come from a hash table, in any order.
const UNORDERED_LINES: [&str; 3] = ["\t", "{ \"node\":", "mkdir /"];

const MONTHS: [&str; 12] = [
    "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
];

pub fn normalize(text: &str) -> String {
    let own_lines = text
        .lines()
        .filter(|line| !contains_any(line, &FOREIGN_LINES));
    let mut lines: Vec<String> = own_lines.map(normalize_line).collect();

    let is_unordered = |line: &str| contains_any(line, &UNORDERED_LINES);
    for run in lines.chunk_by_mut(|one, next| is_unordered(one) && is_unordered(next)) {
        run.sort();
    }
    lines.join("\n") + "\n"
}

fn contains_any(line: &str, parts: &[&str]) -> bool {
    parts.iter().any(|part| line.contains(part))
}

fn normalize_line(line: &str) -> String {
    let mut line = line.to_owned();
    for month in MONTHS {
        line = line.replace(&format!("{month} "), "MONTH ");
    }
    for marker in BEFORE_VARYING_COLUMNS {
        if let Some((head, columns)) = line.split_once(marker) {
            line = format!("{head}{marker}{}", mask_numbers(columns));
        }
    }
    for marker in BEFORE_VARYING_VALUE {
        line = mask_values(&line, marker);
    }

    // knet needs the nodes' addresses, which the real cman finds by multicast.
    line = line.replace(" standin_address=\"#\"", "");
    if line.contains("{ \"node\":") {
        // Only the last of these lines has no comma.
        line = line.trim_end_matches([',', '}']).to_owned();
    }
    if let Some(list) = line.strip_prefix("\tcontent ") {
        line = format!("\tcontent {}", sort_list(list, ","));
    }
    if let Some((job, options)) = line
        .split_once(" --")
        .filter(|(job, _)| job.contains("new backup job"))
    {
        line = format!("{job} --{}", sort_list(options, " --"));
    }
    line
}

/// Replaces the value after each `marker` by `#`.
fn mask_values(line: &str, marker: &str) -> String {
    let is_in_value = |c: char| c.is_ascii_digit() || "ABCDEF:._-".contains(c);
    let mut parts = line.split(marker);
    let mut masked = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(is_in_value);
        masked.extend([marker, if rest == part { "" } else { "#" }, rest]);
    }
    masked
}

/// Replaces each number by `#`, and each run of blanks by one.
fn mask_numbers(text: &str) -> String {
    let mut masked: Vec<char> = text
        .trim()
        .chars()
        .map(|c| if c.is_ascii_digit() { '#' } else { c })
        .collect();
    masked.dedup_by(|one, other| one == other && ['#', ' '].contains(one));
    masked.into_iter().collect()
}

fn sort_list(list: &str, separator: &str) -> String {
    let mut items: Vec<&str> = list.split(separator).collect();
    items.sort_unstable();
    items.join(separator)
}

#[test]
fn only_what_varies_is_masked() {
    let members = "\"cluster\": { \"name\": \"A\", \"version\": 3, \"nodes\": 3, \"quorate\": 1 },";
    assert_eq!(
        normalize(members),
        normalize(&members.replace("\"version\": 3", "\"version\": 12"))
    );
    assert_ne!(
        normalize(members),
        normalize(&members.replace("\"quorate\": 1", "\"quorate\": 0"))
    );
    assert_eq!(
        normalize("Dec 26 06:59:46 VM 102 (duration 00:00:01)"),
        "MONTH # # VM 102 (duration #)\n"
    );
}

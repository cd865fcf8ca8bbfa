//! Reads the transcripts of the real programs; README.md beside this file describes them.

/// Where they are, from the manifest directory of a crate.
const DIRECTORY: &str = "ci/pve-standins/tests/transcripts";

/// One recorded command.
#[derive(Clone, Debug)]
pub struct Record {
    /// The name of its file, without `.txt`.
    pub file: String,
    /// The line of the file at which it begins.
    pub line: usize,
    pub command: String,
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

/// All records of all files, in their order.
pub fn all() -> Vec<Record> {
    let manifest = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
    let directory = manifest
        .ancestors()
        .map(|above| above.join(DIRECTORY))
        .find(|path| path.is_dir())
        .unwrap();
    let mut paths: Vec<_> = directory
        .read_dir()
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    paths.retain(|path| path.extension().is_some_and(|ending| ending == "txt"));
    paths.sort();

    let mut records = Vec::new();
    for path in paths {
        let file = path.file_stem().unwrap().to_str().unwrap();
        let mut line = 1;
        for text in std::fs::read_to_string(&path)
            .unwrap()
            .split("=== state: ")
            .skip(1)
        {
            records.push(parse(file, line, text));
            line += text.lines().count();
        }
    }
    records
}

fn parse(file: &str, line: usize, text: &str) -> Record {
    // An empty line ends each record.
    let text = text.strip_suffix('\n').unwrap();
    let (_state, text) = text.split_once("\n$ ").unwrap();
    let (command, text) = text.split_once("\nexit: ").unwrap();
    let (code, streams) = text.split_once('\n').unwrap();
    let (stdout, stderr) = streams.split_once("--- stderr\n").unwrap_or((streams, ""));
    Record {
        file: file.to_owned(),
        line,
        command: command.to_owned(),
        code: code.parse().unwrap(),
        stdout: stdout.trim_start_matches("--- stdout\n").to_owned(),
        stderr: stderr.to_owned(),
    }
}

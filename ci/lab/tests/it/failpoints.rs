//! The power-cut tests can only cut where there is a failpoint, so every write needs two.
//!
//! firstboot/clippy.toml keeps writes out of all other modules. This checks the functions of the
//! two modules through which everything else writes.

use cias_host::testing::sources::product_sources;

const WRITING_MODULES: [&str; 2] = ["crates/host/src/files.rs", "crates/platform/src/pmxcfs.rs"];

/// Functions that write, but change nothing that matters after a power cut.
const WITHOUT_LASTING_EFFECT: [&str; 3] = ["write_kernel_file", "flock", "probe_shared"];

struct Function<'a> {
    name: &'a str,
    is_public: bool,
    text: &'a str,
}

/// The top-level functions of a formatted source file.
fn functions(source: &str) -> Vec<Function<'_>> {
    let mut functions = Vec::new();
    for (prefix, is_public) in [
        ("\nfn ", false),
        ("\npub fn ", true),
        ("\npub(crate) fn ", true),
    ] {
        for rest in source.split(prefix).skip(1) {
            let name = rest.split(['(', '<']).next().unwrap();
            let text = rest[name.len()..].split("\n}\n").next().unwrap();
            functions.push(Function {
                name,
                is_public,
                text,
            });
        }
    }
    functions
}

/// The last two segments of each method that clippy.toml forbids, such as `fs::rename(`.
fn writing_calls() -> Vec<String> {
    let config: toml_edit::DocumentMut = include_str!("../../../../firstboot/clippy.toml")
        .parse()
        .unwrap();
    let mut calls = Vec::new();
    for method in config["disallowed-methods"].as_array().unwrap() {
        let path = method.as_inline_table().unwrap()["path"].as_str().unwrap();
        let segments: Vec<&str> = path.split("::").collect();
        calls.push(segments[segments.len() - 2..].join("::") + "(");
    }
    calls
}

/// Whether `function` has a failpoint before and after, or is private and only called by such
/// functions.
fn is_covered(function: &Function, all: &[Function]) -> bool {
    let has_failpoint = |suffix| {
        function
            .text
            .lines()
            .any(|line| line.contains("failpoint::hit(") && line.contains(suffix))
    };
    if WITHOUT_LASTING_EFFECT.contains(&function.name) {
        return true;
    }
    if has_failpoint(" before\"") && has_failpoint(" after\"") {
        return true;
    }

    let call = format!(" {}(", function.name);
    let callers: Vec<&Function> = all
        .iter()
        .filter(|other| other.text.contains(&call))
        .collect();
    !function.is_public
        && !callers.is_empty()
        && callers.iter().all(|caller| is_covered(caller, all))
}

fn writers_without_failpoints(source: &str) -> Vec<&str> {
    let calls = writing_calls();
    let all = functions(source);
    all.iter()
        .filter(|function| calls.iter().any(|call| function.text.contains(call)))
        .filter(|function| !is_covered(function, &all))
        .map(|function| function.name)
        .collect()
}

#[test]
fn every_function_that_writes_has_failpoints() {
    let sources = product_sources();
    for module in WRITING_MODULES {
        let file = sources.iter().find(|file| file.path == module).unwrap();
        assert_eq!(writers_without_failpoints(&file.text), [""; 0], "{module}");
    }
}

#[test]
fn a_new_writer_without_failpoints_is_found() {
    let source = r#"
pub fn careful() {
    failpoint::hit("a before");
    helper();
    failpoint::hit("a after");
}

fn helper() {
    std::fs::rename(a, b);
}

pub fn careless() {
    failpoint::hit("b before");
    std::fs::write(a, b);
}
"#;
    assert_eq!(writers_without_failpoints(source), ["careless"]);
}

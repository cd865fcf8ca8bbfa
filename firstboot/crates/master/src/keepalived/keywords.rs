//! The keywords of `keywords.txt`, and the test that the target's keepalived 1.2.2 knows them.

/// Each keyword as its block, its name and its kind.
pub(super) fn known_keywords() -> Vec<[&'static str; 3]> {
    cias_host::testing::word_rows(include_str!("keywords.txt"))
}

const FACTS: &str = include_str!("../../../../../docs/dev/facts.md");

/// The part of section 17 that lists the keywords of each block. The text after it names keywords
/// that do not exist.
fn documented_keywords() -> &'static str {
    let (_, section) = FACTS.split_once("\n## 17 keepalived 1.2.2\n").unwrap();
    let (_, list) = section.split_once("Keywords of ").unwrap();
    list.split_once("(KA").unwrap().0
}

/// The words that are listed for `block`.
fn documented_for(block: &str) -> Vec<&'static str> {
    let named = match block {
        // Top-level blocks are named as the owners of their keywords.
        "top" => documented_keywords(),
        "authentication" => {
            documented_keywords()
                .split_once("`authentication` with ")
                .unwrap()
                .1
        }
        block => {
            documented_keywords()
                .split_once(&format!("`{block}`:"))
                .unwrap()
                .1
        }
    };
    let named = if block == "top" {
        named
    } else {
        named.split(';').next().unwrap()
    };
    named
        .split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
        .filter(|word| !word.is_empty())
        .collect()
}

#[test]
fn each_keyword_is_one_that_the_facts_list_for_its_block() {
    for [block, keyword, _] in known_keywords() {
        let documented = documented_for(block);
        assert!(documented.contains(&keyword), "{keyword}: {documented:?}");
    }
    for (block, none) in [
        ("vrrp_instance", "unicast"),
        ("vrrp_instance", "rise"),
        ("vrrp_instance", "script_user"),
        ("vrrp_script", "priority"),
        ("authentication", "script"),
        ("top", "rules"),
    ] {
        assert!(!documented_for(block).contains(&none), "{block}: {none}");
    }
}

//! Checks that the code examples in `docs/connect/connection-pooling.md` match the code that `regent-chaos apps` runs.

use std::fs;
use std::path::Path;

const PAGE: &str = include_str!("../../../docs/connect/connection-pooling.md");

/// Pairs each non-shell code block with its source: the last file in `chaos/apps` that is linked before the block.
fn code_examples(page: &str) -> Vec<(&str, &str)> {
    let parts: Vec<&str> = page.split("```").collect();
    let mut code_examples = Vec::new();
    for pair in parts.chunks_exact(2) {
        let (language, code) = pair[1].split_once('\n').expect("a code block has lines");
        if language != "sh" {
            let link = pair[0].rsplit_once("](../../chaos/apps/").and_then(|(_, rest)| rest.split_once(')'));
            code_examples.push((link.unwrap_or_else(|| panic!("no link to the source of:\n{code}")).0, code));
        }
    }
    code_examples
}

/// The source files that no longer contain their code example. Indentation may differ.
fn outdated_sources(page: &str) -> Vec<&str> {
    let unindent = |text: &str| text.lines().flat_map(|line| [line.trim(), "\n"]).collect::<String>();
    let source = |file: &str| fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("apps").join(file)).expect(file);
    let differing = code_examples(page).into_iter().filter(|(file, code)| !unindent(&source(file)).contains(&unindent(code)));
    differing.map(|(file, _)| file).collect()
}

#[test]
fn every_pooling_example_in_the_docs_matches_its_source_file() {
    assert_eq!(outdated_sources(PAGE), [""; 0]);
}

#[test]
fn edited_example_is_reported_as_outdated() {
    assert_eq!(
        outdated_sources(&PAGE.replace("server_login_retry = 0", "server_login_retry = 15")),
        ["pgbouncer.ini", "pgbouncer-proxy.ini"]
    );
}

#[test]
fn every_documented_driver_timeout_is_used_in_a_code_example() {
    let section = PAGE.split("\n## ").find(|section| section.starts_with("Driver timeouts")).expect("the section");
    let rows = section.lines().filter(|line| line.starts_with('|'));
    let settings: Vec<&str> = rows.flat_map(|row| row.split('`').skip(1).step_by(2)).collect();
    assert!(!settings.is_empty());
    for setting in settings {
        assert!(code_examples(PAGE).iter().any(|(_, code)| code.contains(setting)), "no code example uses {setting}");
    }
}

//! The recipes in `docs/connect/connection-pooling.md` are the code that `regent-chaos apps` runs.

use std::fs;
use std::path::Path;

const PAGE: &str = include_str!("../../../docs/connect/connection-pooling.md");

/// Each code block other than a shell command, with the file in `chaos/apps` that the text before it links last.
fn recipes(page: &str) -> Vec<(&str, &str)> {
    let parts: Vec<&str> = page.split("```").collect();
    let mut recipes = Vec::new();
    for pair in parts.chunks_exact(2) {
        let (language, code) = pair[1].split_once('\n').expect("a code block has lines");
        if language != "sh" {
            let link = pair[0].rsplit_once("](../../chaos/apps/").and_then(|(_, rest)| rest.split_once(')'));
            recipes.push((link.unwrap_or_else(|| panic!("no link to the source of:\n{code}")).0, code));
        }
    }
    recipes
}

/// The files that do not contain their recipe. Indentation may differ.
fn outdated(page: &str) -> Vec<&str> {
    let unindent = |text: &str| text.lines().flat_map(|line| [line.trim(), "\n"]).collect::<String>();
    let source = |file: &str| fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("apps").join(file)).expect(file);
    let differing = recipes(page).into_iter().filter(|(file, code)| !unindent(&source(file)).contains(&unindent(code)));
    differing.map(|(file, _)| file).collect()
}

#[test]
fn every_recipe_is_quoted_from_the_suite() {
    assert_eq!(outdated(PAGE), [""; 0]);
}

#[test]
fn edited_recipe_is_reported_as_outdated() {
    assert_eq!(
        outdated(&PAGE.replace("server_login_retry = 0", "server_login_retry = 15")),
        ["pgbouncer.ini", "pgbouncer-proxy.ini"]
    );
}

#[test]
fn every_setting_in_the_timeout_table_is_in_a_recipe() {
    let section = PAGE.split("\n## ").find(|section| section.starts_with("Driver timeouts")).expect("the section");
    let rows = section.lines().filter(|line| line.starts_with('|'));
    let settings: Vec<&str> = rows.flat_map(|row| row.split('`').skip(1).step_by(2)).collect();
    assert!(!settings.is_empty());
    for setting in settings {
        assert!(recipes(PAGE).iter().any(|(_, code)| code.contains(setting)), "no recipe uses {setting}");
    }
}

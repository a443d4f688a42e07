//! Checks that every link in the manual points to an existing page and heading.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The repository root.
fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize().expect("resolve the repository root")
}

/// The Markdown pages, by path.
fn pages(root: &Path) -> BTreeMap<PathBuf, String> {
    let sections = fs::read_dir(root.join("docs")).expect("the manual").flatten().map(|entry| entry.path());
    let others = ["", "docs", "charts/regent", "charts/regent-database"].map(|dir| root.join(dir));
    let dirs = sections.filter(|path| path.is_dir()).chain(others);
    let files = dirs.flat_map(|dir| fs::read_dir(dir).expect("list a docs directory"));
    let pages = files.flatten().map(|entry| entry.path()).filter(|path| path.extension().is_some_and(|ext| ext == "md"));
    pages.map(|path| (path.clone(), fs::read_to_string(path).expect("a page"))).collect()
}

/// The name by which a heading is linked.
fn anchor(heading: &str) -> String {
    let slug = heading.to_lowercase().chars().filter(|c| c.is_alphanumeric() || "-_ ".contains(*c)).collect::<String>();
    slug.replace(' ', "-")
}

fn anchors(page: &str) -> BTreeSet<String> {
    let lines = page.lines().filter(|line| line.starts_with('#'));
    lines.map(|line| anchor(line.trim_start_matches('#').trim())).collect()
}

/// The targets of Markdown links, except external URLs.
fn links(page: &str) -> impl Iterator<Item = &str> {
    let targets = page.split("](").skip(1).filter_map(|rest| rest.split_once(')'));
    targets.map(|(link, _)| link).filter(|link| !link.contains("://") && !link.contains(' '))
}

#[test]
fn manual_has_no_broken_links() {
    let root = root();
    let pages = pages(&root);
    assert!(pages.len() > 20, "only {} pages were found", pages.len());
    let mut broken = Vec::new();
    for (path, text) in &pages {
        for link in links(text) {
            let (file, heading) = link.split_once('#').unwrap_or((link, ""));
            let dir = path.parent().expect("get the page's directory");
            let target = if file.is_empty() { Ok(path.clone()) } else { dir.join(file).canonicalize() };
            let exists = target
                .is_ok_and(|target| heading.is_empty() || pages.get(&target).is_some_and(|page| anchors(page).contains(heading)));
            if !exists {
                broken.push(format!("{}: {link}", path.strip_prefix(&root).unwrap_or(path).display()));
            }
        }
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn the_manual_lists_every_reason_code() {
    let row = |(reason, meaning, next): &(regent_core::Reason, _, _)| format!("| `{}` | {meaning} | {next} |\n", reason.code());
    let table: String = regent_core::Reason::CATALOG.iter().map(row).collect::<BTreeSet<_>>().into_iter().collect();
    let page = fs::read_to_string(root().join("docs/troubleshoot/reason-codes.md")).expect("the page");
    assert!(page.ends_with(&format!("--- |\n{table}")), "reason-codes.md must end with:\n{table}");
}

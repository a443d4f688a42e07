//! Embeds the commit in `regent` and `regentctl`. No library uses this script, so a new commit recompiles only those two.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=REGENT_COMMIT");
    let given = std::env::var("REGENT_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit: String = given.or_else(head_commit).as_deref().unwrap_or("unknown").chars().take(8).collect();
    println!("cargo::rustc-env=BUILD_COMMIT={commit}");
}

fn head_commit() -> Option<String> {
    // Check that git tracks this crate: a source archive may have been unpacked inside an unrelated repository.
    git(&["ls-files", "--error-unmatch", "Cargo.toml"])?;
    let branch = git(&["symbolic-ref", "HEAD"]);
    // Watch the reflog too, because a packed branch has no ref file.
    for name in ["HEAD", "logs/HEAD"].into_iter().chain(branch.as_deref()) {
        // Skip missing files, which would make Cargo rerun this script at every build.
        if let Some(path) = git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}

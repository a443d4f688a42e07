//! Embeds `bundle/dist` if `make console` has built it. Without it the crate is empty, so `cargo install` needs no Node.js.

#![allow(clippy::disallowed_methods, reason = "it runs only in a build")]

use std::path::{Path, PathBuf};
use std::{env, fs, io};

fn main() -> io::Result<()> {
    let variable =
        |name: &str| env::var_os(name).map(PathBuf::from).ok_or_else(|| io::Error::other(format!("{name} is not set")));
    // Cargo would rebuild every time if it watched a missing directory, so `bundle` is in the repository.
    println!("cargo::rerun-if-changed=bundle");
    let bundle = variable("CARGO_MANIFEST_DIR")?.join("bundle/dist");
    let files = if bundle.exists() { file_table(&bundle)? } else { String::new() };
    fs::write(variable("OUT_DIR")?.join("files.rs"), format!("&[{files}]"))
}

fn file_table(bundle: &Path) -> io::Result<String> {
    let mut files = fs::read_dir(bundle)?.collect::<io::Result<Vec<_>>>()?;
    files.sort_by_key(fs::DirEntry::file_name);
    Ok(files.iter().map(|file| format!("({:?}, include_bytes!({:?})),", file.file_name(), file.path())).collect())
}

//! The program that runs the scripts of a first start, with a client that only notes what it is given.

#![allow(clippy::disallowed_methods)]

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Output};

use regent_supervisor::INIT_SCRIPTS;

fn program(dir: &Path, name: &str, text: &str) {
    let path = dir.join(name);
    fs::write(&path, format!("#!/bin/bash\n{text}\n")).expect("write a program");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("set its mode");
}

/// Runs these scripts for `engine`, by an environment as poor as the images'. With all that its clients were told.
fn run(engine: &str, scripts: &[(&str, &str)]) -> (Output, String) {
    let dir = tempfile::tempdir().expect("a directory");
    let (bin, folder, told) = (dir.path().join("bin"), dir.path().join("scripts"), dir.path().join("told"));
    fs::create_dir(&bin).and_then(|()| fs::create_dir(&folder)).expect("make folders");
    for client in ["mysql", "mariadb", "psql"] {
        let note = format!("if [[ $* = *' -f '* ]]; then cat \"${{@: -1}}\"; else cat; fi >>{}", told.display());
        program(&bin, client, &note);
    }
    for (tool, file) in [("bunzip2", "$2"), ("gunzip", "$2"), ("xzcat", "$1"), ("zstd", "$2")] {
        program(&bin, tool, &format!("printf '%s: ' {tool}; cat \"{file}\""));
    }
    for (name, text) in scripts {
        fs::write(folder.join(name), text).expect("write a script");
    }
    let output = Command::new("bash")
        .args(["-c", INIT_SCRIPTS, "regent", engine])
        .args([folder.as_os_str(), "".as_ref()])
        .env_clear()
        .env("PATH", format!("{}:/usr/bin:/bin", bin.display()))
        .envs([
            ("REGENT_CLIENT", "/none"),
            ("REGENT_DATABASE", "shop"),
            ("MYSQL_UNIX_PORT", "/s"),
            ("FROM_FILE", "/etc/hostname"),
        ])
        .output()
        .expect("run bash");
    (output, fs::read_to_string(told).unwrap_or_default())
}

#[test]
fn scripts_find_what_the_images_give_them() {
    let read_in = r#"
        if [ "$NOBODY_SET_IT" ]; then exit 3; fi
        "${mysql[@]}" <<<"by the array"; "${psql[@]}" <<<"by the other"
        docker_process_sql --dont-use-mysql-root-password <<<"by the function"
        mysql_note "a word"; file_env THERE "a default"; mysql_warn "$LANG $THERE"
        docker_process_sql <<<"$(docker_sql_escape_string_literal "it's")"
        engine=x folder=y script=z; set -u
    "#;
    let scripts = [
        ("10.sql", "plain\n"),
        ("20-read-in.sh", read_in),
        ("30.sql.bz2", "packed\n"),
        ("31.sql.gz", "packed\n"),
        ("32.sql.xz", "packed\n"),
        ("33.sql.zst", "packed\n"),
        ("README", "nothing to run"),
    ];
    for engine in ["mysql", "mariadb", "postgres"] {
        let (output, told) = run(engine, &scripts);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{engine}: {said}");
        for words in ["plain", "by the array", "by the other", "by the function", r"it\'s"] {
            assert!(told.contains(words), "{engine}: {words} in {told}");
        }
        for tool in ["bunzip2", "gunzip", "xzcat", "zstd"] {
            assert!(told.contains(&format!("{tool}: packed")), "{engine}: {tool} in {told}");
        }
        assert!(said.contains("C.UTF-8 a default") && said.contains("not a script"), "{engine}: {said}");
    }
}

#[test]
fn a_script_that_fails_is_named_with_what_an_editor_hides() {
    let cases = [
        ("if true; then\r\n  false\r\nfi\r\n", "CRLF"),
        ("\u{feff}#!/bin/bash\nfalse\n", "BOM"),
        ("exit 0\n", "make it executable"),
    ];
    for (text, words) in cases {
        let (output, told) = run("mysql", &[("10-first.sh", text), ("20.sql", "later\n")]);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && !told.contains("later"), "{words}: {told}");
        assert!(said.contains("10-first.sh") && said.contains(words), "{words}: {said}");
    }
}

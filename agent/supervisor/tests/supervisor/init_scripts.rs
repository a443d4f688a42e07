//! Tests the init script runner, with fake clients that record their input.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Output};

use regent_supervisor::INIT_SCRIPTS;

fn fake_binary(dir: &Path, name: &str, text: &str) {
    let path = dir.join(name);
    fs::write(&path, format!("#!/bin/bash\n{text}\n")).expect("write a program");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("set its mode");
}

/// Runs the scripts for `engine` in an environment as minimal as that of the official images. Also returns all input that the
/// clients received.
fn run(engine: &str, scripts: &[(&str, &str)]) -> (Output, String) {
    let dir = tempfile::tempdir().expect("a directory");
    let (bin, script_dir, sql) = (dir.path().join("bin"), dir.path().join("scripts"), dir.path().join("told"));
    fs::create_dir(&bin).and_then(|()| fs::create_dir(&script_dir)).expect("create the directories");
    for client in ["mysql", "mariadb", "psql"] {
        let recorder = format!("if [[ $* = *' -f '* ]]; then cat \"${{@: -1}}\"; else cat; fi >>{}", sql.display());
        fake_binary(&bin, client, &recorder);
    }
    for (tool, file) in [("bunzip2", "$2"), ("gunzip", "$2"), ("xzcat", "$1"), ("zstd", "$2")] {
        fake_binary(&bin, tool, &format!("printf '%s: ' {tool}; cat \"{file}\""));
    }
    for (name, text) in scripts {
        fs::write(script_dir.join(name), text).expect("write a script");
    }
    let output = Command::new("bash")
        .args(["-c", INIT_SCRIPTS, "regent", engine])
        .args([script_dir.as_os_str(), "".as_ref()])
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
    (output, fs::read_to_string(sql).unwrap_or_default())
}

#[test]
fn init_scripts_can_use_the_shell_helpers_of_the_official_docker_images() {
    let sourced = r#"
        if [ "$NOBODY_SET_IT" ]; then exit 3; fi
        "${mysql[@]}" <<<"by the array"; "${psql[@]}" <<<"by the other"
        docker_process_sql --dont-use-mysql-root-password <<<"by the function"
        mysql_note "a word"; file_env THERE "a default"; mysql_warn "$LANG $THERE"
        docker_process_sql <<<"$(docker_sql_escape_string_literal "it's")"
        engine=x folder=y script=z; set -u
    "#;
    let scripts = [
        ("10.sql", "plain\n"),
        ("20-read-in.sh", sourced),
        ("30.sql.bz2", "packed\n"),
        ("31.sql.gz", "packed\n"),
        ("32.sql.xz", "packed\n"),
        ("33.sql.zst", "packed\n"),
        ("README", "nothing to run"),
    ];
    for engine in ["mysql", "mariadb", "postgres"] {
        let (output, sql) = run(engine, &scripts);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{engine}: {stderr}");
        for expected in ["plain", "by the array", "by the other", "by the function", r"it\'s"] {
            assert!(sql.contains(expected), "{engine}: {expected} in {sql}");
        }
        for tool in ["bunzip2", "gunzip", "xzcat", "zstd"] {
            assert!(sql.contains(&format!("{tool}: packed")), "{engine}: {tool} in {sql}");
        }
        assert!(stderr.contains("C.UTF-8 a default") && stderr.contains("not a script"), "{engine}: {stderr}");
    }
}

#[test]
fn script_error_names_the_script_and_explains_crlf_bom_or_early_exit() {
    let cases = [
        ("if true; then\r\n  false\r\nfi\r\n", "CRLF"),
        ("\u{feff}#!/bin/bash\nfalse\n", "BOM"),
        ("exit 0\n", "make it executable"),
    ];
    for (text, expected) in cases {
        let (output, sql) = run("mysql", &[("10-first.sh", text), ("20.sql", "later\n")]);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && !sql.contains("later"), "{expected}: {sql}");
        assert!(stderr.contains("10-first.sh") && stderr.contains(expected), "{expected}: {stderr}");
    }
}

//! Reads password files.

use std::path::Path;

use regent_core::Reason;
use regent_engine::Secret;

/// Reads the first line of one of Regent's own password files. Further lines are former passwords.
pub(super) fn read_secret(path: &Path) -> Result<Secret, String> {
    // Leading characters are not trimmed, because existing accounts may have been created with them.
    Ok(Secret::in_file(read_password(path)?.lines().next().unwrap_or_default().trim_end(), path))
}

/// Reads the whole file without its final newline, as the container images do, and without a byte order mark.
pub fn read_user_password(path: &Path) -> Result<Secret, String> {
    let text = read_password(path)?;
    let text = text.strip_prefix('\u{feff}').unwrap_or(&text);
    let text = text.strip_suffix('\n').map_or(text, |line| line.strip_suffix('\r').unwrap_or(line));
    // Remember the path, because the file may change while the agent runs.
    Ok(Secret::in_file(text, path))
}

pub(super) fn read_password(path: &Path) -> Result<String, String> {
    let text = std::fs::read_to_string(path).map_err(|error| {
        let file = path.display();
        Reason::ConfigInvalid.tag(format!(
            "cannot read the password file {file}: {error}: correct its path in the configuration, or let the agent and the \
             archiver read it"
        ))
    })?;
    if text
        .lines()
        .next()
        .is_none_or(|line| line.trim_matches(|letter: char| letter.is_whitespace() || letter == '\u{feff}').is_empty())
    {
        return Err(Reason::ConfigInvalid
            .tag(format!("the password file {} is empty: write the password into its first line", path.display())));
    }
    Ok(text)
}

//! The `initdb` options that users may pass. Regent manages the others, or they are set elsewhere.

/// Options that describe the texts of the database. Each has a value, except [`CHECKSUMS`], which are always on.
const GOOD: &[&str] = &[
    "--locale",
    "--lc-collate",
    "--lc-ctype",
    "--lc-messages",
    "--lc-monetary",
    "--lc-numeric",
    "--lc-time",
    "--locale-provider",
    "--icu-locale",
    "--icu-rules",
    "--builtin-locale",
    "--encoding",
    "--text-search-config",
    "-E",
    "-T",
];
const CHECKSUMS: &[&str] = &["--data-checksums", "-k"];

/// Arguments as a person writes them, sorted.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct InitdbArgs {
    /// For `initdb`, each option with its value in one word.
    pub good: Vec<String>,
    /// Options that are not obeyed.
    pub refused: Vec<String>,
}

// === impl InitdbArgs ===

impl InitdbArgs {
    /// Reads words as a shell would; where a quote is not closed, as if there were none.
    #[must_use]
    pub fn read(text: &str) -> Self {
        let mut read = Self::default();
        let plain = || text.replace(['"', '\''], "").split_ascii_whitespace().map(str::to_owned).collect();
        let words: Vec<String> = shlex::split(text).unwrap_or_else(plain);
        let mut words = words.iter().map(String::as_str).peekable();
        while let Some(word) = words.next() {
            let short = !word.starts_with("--") && word.len() > 2 && word.is_char_boundary(2);
            let (name, mut value) = match word.split_once('=') {
                Some((name, value)) if word.starts_with("--") => (name, Some(value)),
                _ if short => (&word[..2], Some(&word[2..])),
                _ => (word, None),
            };
            if !CHECKSUMS.contains(&name) {
                value = value.or_else(|| words.next_if(|next| !next.starts_with('-')));
            }
            match value {
                _ if CHECKSUMS.contains(&name) => {}
                Some(value) if GOOD.contains(&name) && name.starts_with("--") => read.good.push(format!("{name}={value}")),
                Some(value) if GOOD.contains(&name) => read.good.push(format!("{name}{value}")),
                _ => read.refused.push(name.to_owned()),
            }
        }
        read
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locale_and_encoding_are_the_users_and_the_rest_is_refused_by_name() {
        let read = InitdbArgs::read("--locale='de_DE.UTF-8' --lc-messages C -E UTF8 -EUTF8 --data-checksums -k");
        assert_eq!(read.good, ["--locale=de_DE.UTF-8", "--lc-messages=C", "-EUTF8", "-EUTF8"]);
        assert_eq!(read.refused, Vec::<String>::new());
        let read = InitdbArgs::read("--icu-rules='&V << w <<< W' --icu-locale=sv");
        assert_eq!(read.good, ["--icu-rules=&V << w <<< W", "--icu-locale=sv"]);
        assert_eq!(InitdbArgs::read("--locale='C").good, ["--locale=C"]);
        let read = InitdbArgs::read("--auth-host=md5 -D /data --no-sync --wal-segsize 64 --locale=C -Upostgres");
        assert_eq!(read.good, ["--locale=C"]);
        assert_eq!(read.refused, ["--auth-host", "-D", "--no-sync", "--wal-segsize", "-U"]);
    }
}

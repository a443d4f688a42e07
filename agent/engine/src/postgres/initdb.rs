//! The `initdb` options that users may pass. All other options are refused, because Regent manages them or they are configured
//! separately.

/// The locale, encoding and text search options. Each takes a value.
const ALLOWED_OPTIONS: &[&str] = &[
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
/// Accepted and ignored, because data checksums are always on. They take no value.
const CHECKSUM_OPTIONS: &[&str] = &["--data-checksums", "-k"];

/// A user's `initdb` arguments, split into accepted and refused ones.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct InitdbArgs {
    /// The accepted options, each joined with its value into one argument.
    pub good: Vec<String>,
    /// The names of the options that are not applied.
    pub refused: Vec<String>,
}

impl InitdbArgs {
    /// Splits `text` as a shell would. If a quote is unbalanced, all quotes are ignored.
    #[must_use]
    pub fn read(text: &str) -> Self {
        let mut args = Self::default();
        let unquoted = || text.replace(['"', '\''], "").split_ascii_whitespace().map(str::to_owned).collect();
        let words: Vec<String> = shlex::split(text).unwrap_or_else(unquoted);
        let mut words = words.iter().map(String::as_str).peekable();
        while let Some(word) = words.next() {
            let is_short = !word.starts_with("--") && word.len() > 2 && word.is_char_boundary(2);
            let (name, mut value) = match word.split_once('=') {
                Some((name, value)) if word.starts_with("--") => (name, Some(value)),
                _ if is_short => (&word[..2], Some(&word[2..])),
                _ => (word, None),
            };
            if !CHECKSUM_OPTIONS.contains(&name) {
                value = value.or_else(|| words.next_if(|next| !next.starts_with('-')));
            }
            match value {
                _ if CHECKSUM_OPTIONS.contains(&name) => {}
                Some(value) if ALLOWED_OPTIONS.contains(&name) && name.starts_with("--") => {
                    args.good.push(format!("{name}={value}"))
                }
                Some(value) if ALLOWED_OPTIONS.contains(&name) => args.good.push(format!("{name}{value}")),
                _ => args.refused.push(name.to_owned()),
            }
        }
        args
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_locale_and_encoding_options_are_accepted() {
        let args = InitdbArgs::read("--locale='de_DE.UTF-8' --lc-messages C -E UTF8 -EUTF8 --data-checksums -k");
        assert_eq!(args.good, ["--locale=de_DE.UTF-8", "--lc-messages=C", "-EUTF8", "-EUTF8"]);
        assert_eq!(args.refused, Vec::<String>::new());
        let args = InitdbArgs::read("--icu-rules='&V << w <<< W' --icu-locale=sv");
        assert_eq!(args.good, ["--icu-rules=&V << w <<< W", "--icu-locale=sv"]);
        assert_eq!(InitdbArgs::read("--locale='C").good, ["--locale=C"]);
        let args = InitdbArgs::read("--auth-host=md5 -D /data --no-sync --wal-segsize 64 --locale=C -Upostgres");
        assert_eq!(args.good, ["--locale=C"]);
        assert_eq!(args.refused, ["--auth-host", "-D", "--no-sync", "--wal-segsize", "-U"]);
    }
}

//! Tokenizes `pg_hba.conf` and `pg_ident.conf` as the server does (`next_token` in its `hba.c`).

use std::iter::Peekable;
use std::str::Chars;

/// One word of a field: fields are lists, separated by commas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Word {
    pub(super) text: String,
    /// Whether the word starts with a quote. Such a word is always a name, never a keyword.
    pub(super) quoted: bool,
}

/// A logical line with at least one field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Line {
    /// The number of its first physical line, starting at 1.
    pub(super) number: usize,
    pub(super) fields: Vec<Vec<Word>>,
}

/// Splits `text` into lines of fields. Skips comments and empty lines. A trailing backslash continues a line.
pub(super) fn parse_lines(text: &str) -> Vec<Line> {
    let (mut parsed, mut rest) = (Vec::new(), text.lines().enumerate());
    while let Some((index, first)) = rest.next() {
        let (mut joined, mut segment_start) = (first.to_owned(), 0);
        while joined.len() > segment_start && joined.ends_with('\\') {
            joined.pop();
            segment_start = joined.len();
            let Some((_, next)) = rest.next() else { break };
            joined.push_str(next);
        }
        let fields = parse_fields(&joined);
        if !fields.is_empty() {
            parsed.push(Line { number: index + 1, fields });
        }
    }
    parsed
}

fn parse_fields(line: &str) -> Vec<Vec<Word>> {
    let (mut chars, mut fields) = (line.chars().peekable(), Vec::new());
    loop {
        let mut field = Vec::new();
        while let Some((word, has_comma)) = next_word(&mut chars) {
            field.push(word);
            if !has_comma {
                break;
            }
        }
        if field.is_empty() {
            return fields;
        }
        fields.push(field);
    }
}

/// The next word, and whether a comma ends it.
fn next_word(chars: &mut Peekable<Chars<'_>>) -> Option<(Word, bool)> {
    let is_blank = |letter: &char| matches!(letter, ' ' | '\t' | '\r');
    while chars.next_if(|letter| is_blank(letter) || *letter == ',').is_some() {}
    let (mut word, mut has_comma) = (Word { text: String::new(), quoted: false }, false);
    let (mut in_quotes, mut was_quote, mut has_quotes) = (false, false, false);
    while let Some(letter) = chars.next_if(|letter| in_quotes || !is_blank(letter)) {
        match letter {
            '#' if !in_quotes => {
                while chars.next().is_some() {}
                break;
            }
            ',' if !in_quotes => {
                has_comma = true;
                break;
            }
            _ => {}
        }
        // Two quotes within quotes stand for one.
        if letter != '"' || was_quote {
            word.text.push(letter);
        }
        was_quote = in_quotes && letter == '"' && !was_quote;
        if letter == '"' {
            in_quotes = !in_quotes;
            has_quotes = true;
            word.quoted |= word.text.is_empty();
        }
    }
    (has_quotes || !word.text.is_empty()).then_some((word, has_comma))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tokenize(text: &str) -> Vec<(usize, String)> {
        let word = |word: &Word| if word.quoted { format!("'{}'", word.text) } else { word.text.clone() };
        let field = |field: &Vec<Word>| field.iter().map(word).collect::<Vec<_>>().join("+");
        parse_lines(text).iter().map(|line| (line.number, line.fields.iter().map(field).collect::<Vec<_>>().join(" "))).collect()
    }

    #[test]
    fn hba_tokenizer_handles_lists_quotes_comments_and_line_continuations() {
        for (text, fields) in [
            ("host a,b , c d # e", "host a+b c d"),
            ("host a, b all", "host a+b all"),
            (r#"host "all" x"y z" ldap "ldapbinddn=cn=a, dc=b""#, "host 'all' xy z ldap 'ldapbinddn=cn=a, dc=b'"),
            (r#""a""b" "#, "'a\"b'"),
            ("ho\\\nst all", "host all"),
        ] {
            assert_eq!(tokenize(text), [(1, fields.to_owned())], "{text}");
        }
        assert_eq!(
            tokenize("# x\n\n  \nlocal all\\\n all peer\r\nhost\\"),
            [(4, "local all all peer".into()), (6, "host".into())]
        );
    }
}

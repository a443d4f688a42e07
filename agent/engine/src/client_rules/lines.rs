//! Tokenizes `pg_hba.conf` and `pg_ident.conf` as the server does (`next_token` in its `hba.c`).

use std::iter::Peekable;
use std::str::Chars;

/// One word of a field: fields are lists, separated by commas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Word {
    pub(super) text: String,
    /// It begins with a quote: a name, whatever it reads.
    pub(super) quoted: bool,
}

/// A line that says something.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Line {
    /// Its first one, from 1 on.
    pub(super) number: usize,
    pub(super) fields: Vec<Vec<Word>>,
}

/// Without comments and empty lines; one that ends in a backslash goes on in the next.
pub(super) fn lines(text: &str) -> Vec<Line> {
    let (mut all, mut rest) = (Vec::new(), text.lines().enumerate());
    while let Some((index, first)) = rest.next() {
        let (mut whole, mut begun) = (first.to_owned(), 0);
        while whole.len() > begun && whole.ends_with('\\') {
            whole.pop();
            begun = whole.len();
            let Some((_, next)) = rest.next() else { break };
            whole.push_str(next);
        }
        let fields = fields(&whole);
        if !fields.is_empty() {
            all.push(Line { number: index + 1, fields });
        }
    }
    all
}

fn fields(line: &str) -> Vec<Vec<Word>> {
    let (mut letters, mut all) = (line.chars().peekable(), Vec::new());
    loop {
        let mut field = Vec::new();
        while let Some((word, goes_on)) = word(&mut letters) {
            field.push(word);
            if !goes_on {
                break;
            }
        }
        if field.is_empty() {
            return all;
        }
        all.push(field);
    }
}

/// The next word, and whether a comma ends it.
fn word(letters: &mut Peekable<Chars<'_>>) -> Option<(Word, bool)> {
    let is_blank = |letter: &char| matches!(letter, ' ' | '\t' | '\r');
    while letters.next_if(|letter| is_blank(letter) || *letter == ',').is_some() {}
    let (mut word, mut goes_on) = (Word { text: String::new(), quoted: false }, false);
    let (mut inside, mut was_quote, mut has_quotes) = (false, false, false);
    while let Some(letter) = letters.next_if(|letter| inside || !is_blank(letter)) {
        match letter {
            '#' if !inside => {
                while letters.next().is_some() {}
                break;
            }
            ',' if !inside => {
                goes_on = true;
                break;
            }
            _ => {}
        }
        // Two quotes within quotes stand for one.
        if letter != '"' || was_quote {
            word.text.push(letter);
        }
        was_quote = inside && letter == '"' && !was_quote;
        if letter == '"' {
            inside = !inside;
            has_quotes = true;
            word.quoted |= word.text.is_empty();
        }
    }
    (has_quotes || !word.text.is_empty()).then_some((word, goes_on))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn said(text: &str) -> Vec<(usize, String)> {
        let word = |word: &Word| if word.quoted { format!("'{}'", word.text) } else { word.text.clone() };
        let field = |field: &Vec<Word>| field.iter().map(word).collect::<Vec<_>>().join("+");
        lines(text).iter().map(|line| (line.number, line.fields.iter().map(field).collect::<Vec<_>>().join(" "))).collect()
    }

    #[test]
    fn lines_are_read_as_the_server_reads_them() {
        for (text, fields) in [
            ("host a,b , c d # e", "host a+b c d"),
            ("host a, b all", "host a+b all"),
            (r#"host "all" x"y z" ldap "ldapbinddn=cn=a, dc=b""#, "host 'all' xy z ldap 'ldapbinddn=cn=a, dc=b'"),
            (r#""a""b" "#, "'a\"b'"),
            ("ho\\\nst all", "host all"),
        ] {
            assert_eq!(said(text), [(1, fields.to_owned())], "{text}");
        }
        assert_eq!(said("# x\n\n  \nlocal all\\\n all peer\r\nhost\\"), [(4, "local all all peer".into()), (6, "host".into())]);
    }
}

//! Splits SQL into tokens without allocating. The text is in the client's character set, and may be cut short.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Token<'a> {
    /// A keyword, a name or a number.
    Word(&'a [u8]),
    /// The quote character, and the text between the quotes.
    Quoted(u8, &'a [u8]),
    Symbol(u8),
}

pub(super) struct Lexer<'a> {
    rest: &'a [u8],
    backslash_escapes: bool,
    in_executable_comment: bool,
}

impl Token<'_> {
    pub(super) fn is(self, keyword: &str) -> bool {
        matches!(self, Self::Word(word) if word.eq_ignore_ascii_case(keyword.as_bytes()))
    }

    pub(super) fn is_any(self, keywords: &[&str]) -> bool {
        keywords.iter().any(|keyword| self.is(keyword))
    }

    /// The identifier without its quotes.
    pub(super) fn name(self) -> Option<Vec<u8>> {
        match self {
            Self::Word(word) => Some(word.to_vec()),
            Self::Quoted(quote, text) => Some(text.split(|byte| *byte == quote).step_by(2).collect::<Vec<_>>().join(&quote)),
            Self::Symbol(_) => None,
        }
    }
}

impl<'a> Lexer<'a> {
    pub(super) fn new(sql: &'a [u8], backslash_escapes: bool) -> Self {
        Self { rest: sql, backslash_escapes, in_executable_comment: false }
    }

    fn advance(&mut self, count: usize) -> &'a [u8] {
        let taken;
        (taken, self.rest) = self.rest.split_at(count.min(self.rest.len()));
        taken
    }

    fn advance_while(&mut self, accepts: impl Fn(u8) -> bool) -> &'a [u8] {
        self.advance(self.rest.iter().take_while(|byte| accepts(**byte)).count())
    }

    fn quoted(&mut self, quote: u8) -> Token<'a> {
        self.advance(1);
        let mut end = 0;
        while let Some(&byte) = self.rest.get(end) {
            end += match byte {
                b'\\' if self.backslash_escapes && quote != b'`' => 2,
                _ if byte != quote => 1,
                _ if self.rest.get(end + 1) == Some(&quote) => 2,
                _ => break,
            };
        }
        let text = self.advance(end);
        self.advance(1);
        Token::Quoted(quote, text)
    }
}

impl<'a> Iterator for Lexer<'a> {
    type Item = Token<'a>;

    fn next(&mut self) -> Option<Token<'a>> {
        loop {
            let _skipped = match self.rest {
                [] => return None,
                [..=b' ', ..] => self.advance(1),
                [first, ..] if is_word(*first) => return Some(Token::Word(self.advance_while(is_word))),
                [quote @ (b'\'' | b'"' | b'`'), ..] => return Some(self.quoted(*quote)),
                [b'#', ..] | [b'-', b'-', ..=b' ', ..] => self.advance_while(|byte| byte != b'\n'),
                // The server runs the text in `/*!80000 … */`.
                [b'/', b'*', b'!', rest @ ..] | [b'/', b'*', b'M', b'!', rest @ ..] => {
                    (self.rest, self.in_executable_comment) = (rest, true);
                    self.advance_while(|byte| byte.is_ascii_digit())
                }
                [b'*', b'/', ..] if self.in_executable_comment => {
                    self.in_executable_comment = false;
                    self.advance(2)
                }
                [b'/', b'*', rest @ ..] => self.advance(rest.windows(2).position(|pair| pair == b"*/").unwrap_or(rest.len()) + 4),
                [_, ..] => return Some(Token::Symbol(self.advance(1)[0])),
            };
        }
    }
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..)
}

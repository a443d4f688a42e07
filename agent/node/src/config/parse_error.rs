//! Rewrites YAML parser errors for operators.

/// Invisible or space-like characters that come from word processors and web pages.
const SPACE_LOOKALIKES: [char; 7] = ['\u{a0}', '\u{2007}', '\u{202f}', '\u{200b}', '\u{200c}', '\u{200d}', '\u{feff}'];
/// The parser names these types of Rust in its errors.
const NUMBER_TYPES: [&str; 5] = ["u8", "u16", "u32", "u64", "usize"];

/// A message for the parser's `error` at `line` (1-based) of `text`.
pub(crate) fn explain(text: &str, line: Option<usize>, error: &str) -> String {
    // The parser reports either the faulty line or the line after it, so check both.
    let near = |number: usize| line.is_none_or(|line| number <= line && line <= number + 1);
    let lookalike = text.lines().enumerate().find_map(|(index, content)| {
        let found = content.chars().find(|letter| SPACE_LOOKALIKES.contains(letter))?;
        near(index + 1).then_some((index + 1, found))
    });
    if let Some((line, found)) = lookalike {
        let code = u32::from(found);
        return format!("line {line} has a character that only looks like a space (U+{code:04X}): retype it");
    }
    let tab = text.lines().position(|line| line.trim_start_matches(' ').starts_with('\t') && !line.trim().is_empty());
    if let Some(index) = tab.filter(|index| near(index + 1)) {
        return format!("line {} begins with a tab: indent it with spaces", index + 1);
    }
    if error.contains("null")
        && let Some((line, key)) = line.and_then(|line| Some((line, key_without_value(text.lines().nth(line - 1)?)?)))
    {
        return format!("line {line}: `{key}` has no value: set one, or remove the line");
    }
    NUMBER_TYPES
        .iter()
        .fold(error.to_owned(), |text, name| text.replace(&format!("invalid {name}"), "expected a whole number in range"))
}

/// Finds a `key:` that is followed by nothing but a comment. In a flow mapping, returns the last such key.
fn key_without_value(line: &str) -> Option<&str> {
    let line = line.split(" #").next().unwrap_or(line);
    let mut pieces = line.split([',', '{', '}']).map(str::trim).filter(|piece| !piece.is_empty());
    let empty = |piece: &str| matches!(piece.split_once(':').map(|(_, value)| value.trim()), Some("" | "~" | "null"));
    let piece = pieces.rfind(|piece| empty(piece))?;
    piece.split_once(':').map(|(key, _)| key.trim().trim_start_matches("- "))
}

#[cfg(test)]
mod tests {
    use super::explain;

    #[test]
    fn lookalike_space_is_reported_with_its_line() {
        let text = "cluster: demo\nengine:\u{a0}mysql\nmember:\n";
        assert!(explain(text, Some(3), "expected mapping start").starts_with("line 2 has a character"), "{text}");
        assert_eq!(
            explain(text, Some(9), "unknown field"),
            "unknown field",
            "a lookalike space far from the error is not reported"
        );
    }

    #[test]
    fn key_without_value_is_reported() {
        let null = "cannot deserialize null into string; use Option<String>";
        for (line, key) in [("cluster:", "cluster"), ("  name:   # later", "name"), ("member: { id: 1, name: }", "name")] {
            assert!(explain(line, Some(1), null).contains(&format!("`{key}` has no value")), "{}", explain(line, Some(1), null));
        }
    }

    #[test]
    fn wrong_number_is_reported_without_the_name_of_its_type() {
        let error = serde_saphyr::from_str::<u16>("70000").unwrap_err().to_string();
        assert!(explain("70000", None, &error).contains("expected a whole number in range"), "{error}");
    }

    #[test]
    fn tab_indentation_is_reported() {
        assert!(explain("member:\n\tname: m1\n", Some(2), "bad").contains("line 2 begins with a tab"));
    }
}

//! Parses the output of `SHOW CREATE TABLE`, and edits it for a copy. No I/O.

use std::fmt;

use crate::mysql_family::session::identifier;
use crate::mysql_family::tokens::{split, unquoted};

type Tokens = Vec<String>;

/// A `CREATE TABLE` statement.
#[derive(Clone, Debug, Default)]
pub(crate) struct CreateTable {
    /// The text before the opening parenthesis.
    head: String,
    /// Columns, indexes and constraints.
    items: Vec<Tokens>,
    options: String,
}

/// A table or sequence that a definition names.
#[derive(Debug)]
pub(crate) struct Reference {
    /// `None`: the table's own database.
    pub(crate) database: Option<String>,
    pub(crate) name: String,
}

impl CreateTable {
    pub(super) fn parse(sql: &str) -> Self {
        let mut tokens = split(sql).into_iter();
        let head = tokens.by_ref().take_while(|token| *token != "(").collect();
        let (mut items, mut item, mut depth) = (Vec::new(), Tokens::new(), 0);
        for token in tokens.by_ref() {
            depth += i32::from(token == "(") - i32::from(token == ")");
            match token {
                ")" if depth < 0 => break,
                "," if depth == 0 => items.push(std::mem::take(&mut item)),
                " " | "\n" if item.is_empty() => {}
                _ => item.push(token.to_owned()),
            }
        }
        items.push(item);
        Self { head, items, options: tokens.collect() }
    }

    pub(crate) fn constraints(&self) -> impl Iterator<Item = String> {
        self.items.iter().filter_map(|item| constraint_name(item))
    }

    /// Calls `keep` for each foreign key, to edit its referenced table or to remove the key. Returns the removed keys' names.
    pub(crate) fn edit_foreign_keys(&mut self, mut keep: impl FnMut(&mut Reference) -> bool) -> Vec<String> {
        let is_removed =
            |item: &mut Tokens| token_index(item, "REFERENCES").is_some_and(|at| !edit_reference(item, at + 2, &mut keep));
        self.items.extract_if(.., is_removed).filter_map(|item| constraint_name(&item)).collect()
    }

    /// Calls `edit` for each sequence that a column default references.
    pub(crate) fn edit_sequences(&mut self, mut edit: impl FnMut(&mut Reference)) {
        for item in &mut self.items {
            for at in (2..item.len()).rev() {
                if matches!(item[at - 2].as_str(), "nextval" | "lastval" | "setval") && item[at - 1] == "(" {
                    edit_reference(item, at, &mut edit);
                }
            }
        }
    }

    /// The labels of an ENUM or SET column, as literals.
    pub(super) fn labels(&mut self, column: &str) -> Vec<&mut String> {
        let item = self.column(column).filter(|item| item.get(2).is_some_and(|kind| kind == "enum" || kind == "set"));
        let list = item.into_iter().flatten().take_while(|token| *token != ")");
        // Return no labels if the server printed binary ones in hex. Hex is exact, so `Table::correct_literals` need not fix
        // them.
        let list: Vec<&mut String> = list.collect();
        if list.iter().any(|token| *token == "x") {
            Vec::new()
        } else {
            list.into_iter().filter(|token| token.starts_with('\'')).collect()
        }
    }

    /// The default of a column, if it is a quoted or numeric literal.
    pub(super) fn literal_default(&mut self, column: &str) -> Option<&mut String> {
        let item = self.column(column)?;
        let start = token_index(item, "DEFAULT")? + 2;
        let length = item.get(start..)?.iter().take_while(|token| !token.trim().is_empty()).count();
        let value = item[start..start + length].concat();
        if !value.starts_with('\'') && value.parse::<f64>().is_err() {
            return None;
        }
        item.splice(start..start + length, [value]);
        item.get_mut(start)
    }

    fn column(&mut self, name: &str) -> Option<&mut Tokens> {
        self.items.iter_mut().find(|item| item.first() == Some(&identifier(name)))
    }
}

impl fmt::Display for CreateTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let items: Vec<String> = self.items.iter().map(|item| item.concat().trim_end().to_owned()).collect();
        write!(f, "{}(\n  {}\n){}", self.head, items.join(",\n  "), self.options)
    }
}

fn token_index(item: &[String], word: &str) -> Option<usize> {
    item.iter().position(|token| token == word)
}

fn constraint_name(item: &[String]) -> Option<String> {
    item.get(2).filter(|_| item[0] == "CONSTRAINT").map(|name| unquoted(name))
}

fn edit_reference<T>(item: &mut Tokens, at: usize, edit: impl FnOnce(&mut Reference) -> T) -> T {
    let (mut reference, length) = match item.get(at..).unwrap_or_default() {
        [database, dot, name, ..] if dot == "." => (Reference { database: Some(unquoted(database)), name: unquoted(name) }, 3),
        [name, ..] => (Reference { database: None, name: unquoted(name) }, 1),
        [] => return edit(&mut Reference { database: None, name: String::new() }),
    };
    let result = edit(&mut reference);
    let qualifier = reference.database.iter().flat_map(|database| [identifier(database), ".".to_owned()]);
    item.splice(at..at + length, qualifier.chain([identifier(&reference.name)]));
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    const SQL: &str = "CREATE TABLE `t(` (\n  `id` int DEFAULT nextval(`g`.`sq`) COMMENT 'nextval(`g`.`sq`), REFERENCES',\n  \
        `e` enum('?',')') DEFAULT '?',\n  `f` float DEFAULT -1.5e-7,\n  \
        CONSTRAINT `k` FOREIGN KEY (`id`, `e`) REFERENCES `p` (`id`, `e`)\n) ENGINE=InnoDB PARTITION BY KEY (`id`)";

    #[test]
    fn editing_references_leaves_string_literals_unchanged() {
        let mut create = CreateTable::parse(SQL);
        assert_eq!(create.labels("e"), ["'?'", "')'"]);
        assert_eq!(create.literal_default("f").cloned().as_deref(), Some("-1.5e-7"));
        assert_eq!(create.literal_default("id"), None);
        assert_eq!(create.to_string(), SQL);
        create.edit_sequences(|sequence| sequence.database = Some("copy".to_owned()));
        assert_eq!(create.to_string(), SQL.replacen("`g`", "`copy`", 1));
        assert_eq!(create.edit_foreign_keys(|parent| parent.name != "p"), ["k"]);
        assert!(create.to_string().contains("-1.5e-7\n) ENGINE"));
    }
}

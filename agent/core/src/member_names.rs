//! Replaces member IDs with member names in the messages that an agent shows to users. On Kubernetes, `m6` may be the pod
//! `shop-0`.
//!
//! Stored and peer-to-peer texts keep the IDs, because a name can pass to a replacement member.

use crate::state::Phase;
use crate::view::{ClusterView, MemberView};
use crate::{ClusterState, MemberId};

#[derive(Clone, Debug)]
pub struct MemberNames(Vec<(MemberId, String)>);

impl From<&ClusterView> for MemberNames {
    fn from(view: &ClusterView) -> Self {
        Self(view.members.iter().map(|member| (member.id, member.name.clone())).collect())
    }
}

impl From<&ClusterState> for MemberNames {
    fn from(state: &ClusterState) -> Self {
        Self(state.members.iter().map(|(id, info)| (*id, info.name.clone())).collect())
    }
}

impl MemberNames {
    /// Replaces each ID that is a word of its own, outside quotes. A `regentctl` command in backticks does not count as quoted.
    #[must_use]
    pub fn apply(&self, text: &str) -> String {
        let mut words = text.split_inclusive(char::is_whitespace).peekable();
        let (mut result, mut quote) = (String::new(), None);
        while let Some(word) = words.next() {
            let id = word.trim_end().trim_start_matches('(').trim_end_matches([',', ':', ';', '.', ')', '`']);
            let id = id.trim_end_matches("'s");
            let name_follows = |name: &str, next: &str| next.starts_with(&format!("({name})"));
            let name = parse_id(id).and_then(|id| self.unambiguous_name(id));
            match name.filter(|name| quote.is_none() && !words.peek().is_some_and(|next| name_follows(name, next))) {
                Some(name) => result.push_str(&word.replacen(id, name, 1)),
                None => result.push_str(word),
            }
            quote = open_quote_after(word, quote);
        }
        result
    }

    /// The member's name. Returns the ID if the member is unknown, or its name would be ambiguous.
    #[must_use]
    pub fn name_or_id(&self, id: MemberId) -> String {
        self.unambiguous_name(id).map_or_else(|| id.to_string(), str::to_owned)
    }

    pub fn apply_to<'a>(&self, texts: impl IntoIterator<Item = &'a mut String>) {
        texts.into_iter().for_each(|text| *text = self.apply(text));
    }

    pub fn apply_to_member(&self, member: &mut MemberView) {
        self.apply_to(member.warnings.iter_mut().chain([&mut member.why_not]));
        if let Some(verify) = member.verify.as_deref_mut() {
            self.apply_to([&mut verify.waits]);
            self.apply_to(verify.differences.iter_mut().map(|difference| &mut difference.then));
            self.apply_to(verify.unproven.iter_mut().map(|table| &mut table.why));
        }
    }

    pub fn apply_to_cluster(&self, view: &mut ClusterView) {
        self.apply_to(view.switchover.iter_mut().chain([&mut view.status]));
        self.apply_to(view.history.iter_mut().map(|entry| &mut entry.why));
        if let Some(Phase::Vacated { reason, .. }) = &mut view.phase {
            self.apply_to([reason]);
        }
        view.members.iter_mut().for_each(|member| self.apply_to_member(member));
    }

    /// `None` if `id` is unknown, is itself a member's name, or belongs to a member whose name is not unique.
    fn unambiguous_name(&self, id: MemberId) -> Option<&str> {
        let count = |wanted: &str| self.0.iter().filter(|(_, name)| name == wanted).count();
        if count(&id.to_string()) > 0 {
            return None;
        }
        if id.is_source() {
            return Some("the source");
        }
        let (_, name) = self.0.iter().find(|(member, _)| *member == id)?;
        (!name.is_empty() && !name.contains(char::is_whitespace) && count(name) == 1).then_some(name.as_str())
    }
}

fn parse_id(word: &str) -> Option<MemberId> {
    Some(MemberId(word.strip_prefix('m')?.parse().ok()?)).filter(|id| id.to_string() == word)
}

/// The quote character that is still open after `word`, given the one that was `open` before it. An apostrophe within a word
/// neither opens nor closes a quote.
fn open_quote_after(word: &str, mut open: Option<char>) -> Option<char> {
    for (at, mark) in word.char_indices().filter(|(_, mark)| matches!(mark, '\'' | '"' | '`')) {
        let (before, after) = (&word[..at], &word[at + 1..]);
        if open == Some(mark) && !before.ends_with('\\') && !after.starts_with(char::is_alphanumeric) {
            open = None;
        } else if open.is_none() && !before.ends_with(char::is_alphanumeric) && !word[at..].starts_with("`regentctl ") {
            open = Some(mark);
        }
    }
    open
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply(text: &str) -> String {
        let members = [(1, "shop-0"), (2, "shop-1"), (3, "shop-2"), (4, "shop-2"), (5, "m6"), (6, "db"), (7, "")];
        MemberNames(members.map(|(id, name)| (MemberId(id), name.to_owned())).into()).apply(text)
    }

    #[test]
    fn member_ids_are_replaced_by_names_idempotently() {
        for (text, expected) in [
            ("m1's lease (m2, m1):\nstart m2.", "shop-0's lease (shop-1, shop-0):\nstart shop-1."),
            ("'x' on m1: `regentctl reclone m2` or m1", "'x' on shop-0: `regentctl reclone shop-1` or shop-0"),
            ("replacing m0 by m5", "replacing the source by m6"),
        ] {
            assert_eq!(apply(text), expected);
            assert_eq!(apply(expected), expected);
        }
    }

    #[test]
    fn embedded_quoted_and_ambiguous_member_ids_are_not_replaced() {
        for text in [
            "/data/m1 m1.pem app.m1 regent_m1 m1-a m1:5432 m01 ém1",
            r#"'m1' `m1` `a m1` x="a \" m1 b" 'it's m1 here'"#,
            "member remove m3, not m4",
            "m6 m7 m12, add m1 (shop-0)",
        ] {
            assert_eq!(apply(text), text);
        }
    }
}

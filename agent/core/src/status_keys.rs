//! Repeats some fields of the JSON status under clearer ("standard") key names. The keys of earlier releases stay for
//! compatibility, and only those are stored or parsed.

/// A legacy key and its clearer alias.
type KeyAlias = (&'static str, &'static str);

/// Each entry lists where a JSON object appears, and then the aliases of that object's fields. A location is the object's key in
/// its parent, or the API path for a top-level object.
const KEY_ALIASES: &[(&[&str], &[KeyAlias])] = &[
    (&["/cluster", "members", "regent", "line"], &[("life", "incarnation")]),
    (&["/cluster"], &[("kept_by", "pre_restore_member")]),
    (&["sync"], &[("floor", "min_promotion_position")]),
    (&["handed_over"], &[("heir", "successor"), ("held", "position")]),
    (&["/history", "history"], &[("why", "message"), ("in_vain", "consecutive_failures")]),
    (
        &["members", "regent"],
        &[
            ("why_not", "problem"),
            ("standing", "membership"),
            ("says_writable", "reports_writable"),
            ("held_ms", "position_at_ms"),
            ("line", "lineage"),
            ("hands_over", "supports_site_switchover"),
            ("brakes", "supports_flow_control"),
        ],
    ),
    (&["certificate"], &[("believes", "trusted_cas"), ("ends", "expires_at")]),
    (&["verify"], &[("proven_at_ms", "verified_at_ms"), ("unproven", "unverified"), ("waits", "wait_reason")]),
    (&["unproven"], &[("why", "message")]),
    (&["differences"], &[("then", "action")]),
    (&["/backups", "/restore"], &[("doing", "activity"), ("kept", "has_pre_restore_data")]),
    (&["/backups"], &[("store", "repository"), ("trouble", "problem"), ("log_room", "log_free_bytes")]),
    (&["/backups"], &[("bases", "base_backups"), ("made", "completed")]),
    (&["bases", "dumps"], &[("founding", "backup_history")]),
    (&["/restore"], &[("wish", "target"), ("said", "message"), ("over", "finished")]),
    (&["/site"], &[("beginnings", "branch_points")]),
];

/// Repeats each listed field of `json` under its standard key. `root` is the API path or key that holds the document.
///
/// The function edits the JSON text directly, because parsing it into a tree of values would reorder the keys and take ten times
/// the memory.
#[must_use]
pub fn with_standard_keys(root: &str, json: &str) -> String {
    let mut output = String::with_capacity(json.len());
    // For each open object, where its current field starts in `output`. `None` for an array.
    let mut starts: Vec<Option<usize>> = Vec::new();
    let (mut in_string, mut is_escaped) = (false, false);
    for character in json.chars() {
        match character {
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = true,
            '"' => in_string = !in_string,
            _ if in_string => {}
            '{' => starts.push(Some(output.len() + 1)),
            '[' => starts.push(None),
            ',' | '}' | ']' => {
                let start = starts.pop().flatten();
                if let Some(start) = start {
                    let parent = starts.iter().rev().flatten().next().map_or(root, |outer| key_of(&output[*outer..]));
                    if let Some(copy) = field_with_standard_key(parent, &output[start..]) {
                        output.insert_str(start, &copy);
                    }
                }
                if character == ',' {
                    starts.push(start.and(Some(output.len() + 1)));
                }
            }
            _ => {}
        }
        output.push(character);
    }
    output
}

fn key_of(field: &str) -> &str {
    field.split('"').nth(1).unwrap_or_default()
}

/// `field` under its standard key, with a trailing comma.
fn field_with_standard_key(parent: &str, field: &str) -> Option<String> {
    let key = key_of(field);
    let mut aliases = KEY_ALIASES.iter().filter(|(parents, _)| parents.contains(&parent)).flat_map(|(_, keys)| *keys);
    let (_, standard) = aliases.find(|(legacy, _)| *legacy == key)?;
    Some(field.trim_end().replacen(key, standard, 1) + ",")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_str, json};

    use super::*;
    use crate::view::{ClusterView, MemberView};

    #[test]
    fn only_fields_at_listed_paths_get_alias_keys() {
        let text = "é\",\"doing\":[{\\";
        let status = json!({ "bases": [{}, { "founding": "a" }], "other": { "doing": [1, 2] }, "trouble": text });
        let bases = json!([{}, { "founding": "a", "backup_history": "a" }]);
        let expected =
            json!({ "bases": bases, "base_backups": bases, "other": status["other"], "trouble": text, "problem": text });
        for encoded in [format!("{status}"), format!("{status:#}")] {
            assert_eq!(from_str::<Value>(&with_standard_keys("/backups", &encoded)).unwrap(), expected);
        }
    }

    #[test]
    fn status_with_alias_keys_deserializes_to_the_same_view() {
        let member = MemberView { certificate: Some(Box::default()), verify: Some(Box::default()), ..MemberView::default() };
        let view = ClusterView { members: vec![member], ..ClusterView::default() };
        assert_eq!(from_str::<ClusterView>(&with_standard_keys("/cluster", &json!(view).to_string())).unwrap(), view);
    }
}

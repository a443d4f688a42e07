//! Decides what a caller without credentials may read.
//!
//! A message can quote a file, a row, the server or the backup repository, and it can come from an agent of any release. So
//! messages are not scanned for secrets. Instead, every string and label value is withheld, unless this file lists its field as
//! public. Object keys are not filtered: never use text from outside Regent as a key in a status map.

use std::collections::BTreeMap;
use std::io::{self, Write};

use prometheus::proto::MetricFamily;
use regent_access::WITHHELD;
use regent_core::compat;
use regent_core::message::PeerReply;
use regent_core::versions::DATA_TOO_NEW;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::ser::{CharEscape, CompactFormatter, Formatter, Serializer};

/// Who reads a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    Anonymous,
    /// Has at least the role `view`.
    Authenticated,
}

/// Whether the string at this path of keys is a keyword, ID, position, version, address or certificate.
fn is_public(path: &[String]) -> bool {
    let mut keys = path.iter().rev().map(String::as_str);
    let [field, object, outer] = std::array::from_fn(|_| keys.next().unwrap_or_default());
    let public = match (outer, object) {
        (_, "/cluster") => "name scope engine cluster_id phase",
        (_, "/patroni") => "state role replication_state database_system_identifier",
        (_, "/config") => "durability acknowledge",
        (_, "/backups") => "member history",
        (_, "/restore") => "id upgrade",
        (_, "/history" | "history") => "reason outcome",
        (_, "members" | "regent") => {
            "name role server state standing memory rejoin write_obstacle position version client_rules \
             host api_url api_address peer_address database_address"
        }
        (_, "held" | "position" | "stored") | ("held", _) => "mysql mariadb",
        (_, "certificate") => "signed_by believes",
        (_, "line") => "cluster",
        ("capture", "slots") => "name",
        ("health", _) => "reason",
        ("builds", _) => "version commit",
        ("servers", _) => "anchors pin database_ca",
        ("/cluster", "sync") => "mode floor",
        ("/cluster", "serving") => "reason remedy",
        ("/cluster", "handed_over") => "heir",
        ("/patroni", "patroni") => "name scope version",
        ("/patroni", "replication") => "application_name client_addr state sync_state",
        ("/backups", "bases" | "dumps") => "id member founding version",
        ("/backups", "drill") => "member base",
        _ => "",
    };
    public.split_ascii_whitespace().any(|name| name == field)
}

/// Whether a metric label is public. `database` and `slot` hold user-chosen names, but alerts must select by them.
fn is_public_label(label: &str) -> bool {
    const PUBLIC: &str = "active cluster commit database direction kind member method mode operation phase port probe reason \
                          result role slot version what";
    PUBLIC.split_ascii_whitespace().any(|name| name == label)
}

/// Reduces `text` to its reason codes, copying nothing from it. Empty text stays empty, because that means "no problem".
fn redact(text: &str) -> String {
    if text.is_empty() {
        return String::new();
    }
    // Keep these phrases, because released clients match them instead of a code.
    let prefixes = [compat::UNREACHABLE, compat::NEW_PASSWORDS].into_iter().filter(|phrase| text.starts_with(phrase));
    let phrases = [DATA_TOO_NEW, compat::WRITE_PROBE].into_iter().filter(|phrase| text.contains(phrase));
    let kept: Vec<_> = prefixes.chain(phrases).map(|phrase| phrase.trim_end_matches(": ")).chain([WITHHELD]).collect();
    let mut reasons: Vec<_> = regent_core::Reasons::parse(text).iter().collect();
    reasons.sort_by_key(|reason| text.find(reason.code()).unwrap_or(usize::MAX));
    reasons.into_iter().fold(kept.join(": "), |message, reason| reason.tag(message))
}

impl Audience {
    /// Encodes the reply for the API path `root`, without the strings that this audience may not read.
    pub(crate) fn json(self, root: &str, value: &impl Serialize) -> serde_json::Result<Vec<u8>> {
        if self == Self::Authenticated {
            return serde_json::to_vec(value);
        }
        let filter = RedactingFormatter { path: vec![root.to_owned()], is_key: false, string: Vec::new() };
        let mut serializer = Serializer::with_formatter(Vec::new(), filter);
        value.serialize(&mut serializer)?;
        Ok(serializer.into_inner())
    }

    pub(crate) fn filter_message(self, text: &str) -> String {
        if self == Self::Authenticated { text.to_owned() } else { redact(text) }
    }

    /// Replaces the label values that this audience may not read with `withheld-N`. The number keeps the series distinct.
    pub(crate) fn filter_metrics(self, mut families: Vec<MetricFamily>) -> Vec<MetricFamily> {
        if self == Self::Authenticated {
            return families;
        }
        for family in &mut families {
            let labels = family.mut_metric().iter_mut().flat_map(|metric| metric.mut_label());
            let mut by_value = BTreeMap::<_, Vec<_>>::new();
            for label in labels.filter(|label| !is_public_label(label.name())) {
                by_value.entry(label.value().to_owned()).or_default().push(label);
            }
            for (labels, number) in by_value.into_values().zip(1..) {
                labels.into_iter().for_each(|label| label.set_value(format!("withheld-{number}")));
            }
        }
        families
    }
}

/// Reduces a reply on the peer port to what the API shows an anonymous caller.
#[must_use]
pub fn without_details(reply: PeerReply) -> PeerReply {
    fn filtered<T: Serialize + DeserializeOwned>(root: &str, value: &T) -> Option<T> {
        serde_json::from_slice(&Audience::Anonymous.json(root, value).ok()?).ok()
    }
    let public = match reply {
        PeerReply::Cluster(view) => filtered("/cluster", &view).map(PeerReply::Cluster),
        PeerReply::Member(mut view) => {
            view.server_tls = None;
            filtered("members", &view).map(PeerReply::Member)
        }
        _ => None,
    };
    public.unwrap_or_else(|| PeerReply::Failed(WITHHELD.to_owned()))
}

/// Redacts strings while they are encoded. Building a JSON tree first would take ten times the memory for a long history.
struct RedactingFormatter {
    /// The keys that lead to the current value. Arrays add none.
    path: Vec<String>,
    is_key: bool,
    /// The current string, escaped.
    string: Vec<u8>,
}

impl Formatter for RedactingFormatter {
    fn begin_object_key<W: ?Sized + Write>(&mut self, writer: &mut W, first: bool) -> io::Result<()> {
        self.is_key = true;
        CompactFormatter.begin_object_key(writer, first)
    }

    fn end_object_value<W: ?Sized + Write>(&mut self, _: &mut W) -> io::Result<()> {
        self.path.pop();
        Ok(())
    }

    fn write_string_fragment<W: ?Sized + Write>(&mut self, _: &mut W, fragment: &str) -> io::Result<()> {
        self.string.write_all(fragment.as_bytes())
    }

    fn write_char_escape<W: ?Sized + Write>(&mut self, _: &mut W, escape: CharEscape) -> io::Result<()> {
        CompactFormatter.write_char_escape(&mut self.string, escape)
    }

    fn end_string<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        let mut text = String::from_utf8(std::mem::take(&mut self.string)).map_err(io::Error::other)?;
        if std::mem::take(&mut self.is_key) {
            self.path.push(text.clone());
        } else if !is_public(&self.path) {
            text = redact(&text);
        }
        write!(writer, "{text}\"")
    }

    fn write_raw_fragment<W: ?Sized + Write>(&mut self, _: &mut W, _: &str) -> io::Result<()> {
        Err(io::Error::other("raw JSON cannot be filtered"))
    }
}

#[cfg(test)]
mod tests {
    use regent_core::serving::WriteBlocker;
    use regent_core::state::{HandedOver, Phase};
    use regent_core::view::{ClusterView, MemberView};
    use serde_json::{Value, json};

    use super::*;

    fn public(root: &str, value: &impl Serialize) -> Value {
        serde_json::from_slice(&Audience::Anonymous.json(root, value).unwrap()).unwrap()
    }

    #[test]
    fn field_not_listed_as_public_is_redacted_and_keeps_its_json_type() {
        let reply = |text| json!({ "name": "a\"\n", "new": [text, "", 1, null, { "name": text }], "scope": "shop" });
        assert_eq!(public("/cluster", &reply("se\"cret")), reply(WITHHELD));
    }

    #[test]
    fn redaction_keeps_only_reason_codes_and_phrases_that_older_clients_match() {
        assert_eq!(redact("x [DiskFull] [secret] y [LoginFailed]"), "details withheld [DiskFull] [LoginFailed]");
        assert_eq!(redact("silent for 9 s; secret"), "silent: details withheld [MemberUnreachable]");
        assert_eq!(public("", &format!("secret: {DATA_TOO_NEW}")), format!("{DATA_TOO_NEW}: details withheld [DataTooNew]"));
    }

    #[test]
    fn values_of_a_non_public_metric_label_are_replaced_by_numbers() {
        let registry = prometheus::Registry::new();
        let rows = prometheus::GaugeVec::new(prometheus::Opts::new("rows", "Rows."), &["database", "table"]).unwrap();
        registry.register(Box::new(rows.clone())).unwrap();
        rows.with_label_values(&["app", "secret_a"]).set(1.0);
        rows.with_label_values(&["app", "secret_b"]).set(2.0);
        let text =
            prometheus::TextEncoder::new().encode_to_string(&Audience::Anonymous.filter_metrics(registry.gather())).unwrap();
        assert!(text.contains(r#"rows{database="app",table="withheld-2"} 2"#) && !text.contains("secret"), "{text}");
    }

    #[test]
    fn replication_positions_keyed_by_epoch_are_not_redacted() {
        let epoch_starts = BTreeMap::from([("held", BTreeMap::from([(7, json!({ "mariadb": "0-1-5" }))]))]);
        assert_eq!(public("/site", &epoch_starts), json!(epoch_starts));
    }

    #[test]
    fn redacted_peer_reply_keeps_positions_and_withholds_messages() {
        let view = |text: &str| {
            let held = serde_json::from_value(json!({ "mariadb": "0-1-5" })).ok();
            let write_obstacle = Some(WriteBlocker::NoLease);
            PeerReply::Cluster(Box::new(ClusterView {
                phase: Some(Phase::Vacated { reason: text.to_owned(), position: held.clone() }),
                handed_over: held.clone().map(|held| HandedOver { heir: "c0ffee".to_owned(), held }),
                members: vec![MemberView { why_not: text.to_owned(), held, write_obstacle, ..MemberView::default() }],
                ..ClusterView::default()
            }))
        };
        assert_eq!(json!(without_details(view("secret"))), json!(view(WITHHELD)));
    }
}

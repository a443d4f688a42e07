use super::*;
use crate::postgres::wire::write;

/// Encodes each word of `script` as a message. The word's first character is the tag, and the rest is the body.
fn messages(script: &str) -> BytesMut {
    let mut bytes = BytesMut::new();
    script.split(' ').for_each(|word| write(word.as_bytes()[0], &[&word.as_bytes()[1..]], &mut bytes));
    bytes
}

impl PostgresTracker {
    /// Returns the messages that the gate has held back.
    fn send(&mut self, script: &str, gate: Gate) -> BytesMut {
        let mut input = messages(script);
        self.forward_client_data(&mut input, &mut BytesMut::new(), gate).unwrap();
        input
    }

    fn exchange(&mut self, requests: &str, replies: &str) -> Phase {
        self.send(requests, Gate::Open);
        self.forward_server_data(&mut messages(replies), &mut BytesMut::new()).unwrap();
        self.phase()
    }
}

#[test]
fn drain_holds_a_pipeline_after_its_next_sync() {
    let mut tracker = PostgresTracker::default();
    assert_eq!(tracker.exchange("B E S B E", "2 C ZI"), Phase::Busy);
    assert_eq!(tracker.send("B E S B E S", Gate::FinishTransaction), messages("B E S"));
    assert_eq!(tracker.exchange("H", "2 C 2 C ZI"), Phase::Idle);
}

#[test]
fn drain_forwards_commit_when_finishing_transactions_but_holds_it_when_finishing_requests() {
    let mut tracker = PostgresTracker::default();
    assert_eq!(tracker.exchange("QBEGIN", "C ZT"), Phase::InTransaction);
    assert_eq!(tracker.send("QCOMMIT", Gate::FinishRequest), messages("QCOMMIT"));
    assert_eq!(tracker.send("QCOMMIT QBEGIN", Gate::FinishTransaction), messages("QBEGIN"));
}

#[test]
fn session_is_idle_after_each_variant_of_copy_from_stdin() {
    for (start, started, end, ended) in [
        ("Q", "G", "d c", "C ZI"),
        ("P B E S", "1 2 G", "d c S", "C ZI"),
        ("P B E S", "1 2 G E", "d f S", "ZI"),
        ("P B E", "1 2 G", "S d c S", "C ZI"),
        ("P B E d c S", "1 2 G", "H", "C ZI"),
    ] {
        let mut tracker = PostgresTracker::default();
        assert_eq!([tracker.exchange(start, started), tracker.exchange(end, ended)], [Phase::Busy, Phase::Idle], "{start}");
        assert_eq!(tracker.unmovable, None);
    }
}

#[test]
fn only_an_answered_preparation_gets_a_sync_whose_reply_stays_hidden() {
    let ends = |requests, replies| {
        let (mut tracker, mut sent) = (PostgresTracker::default(), BytesMut::new());
        tracker.exchange(requests, replies);
        tracker.end_preparation(&mut sent);
        (!sent.is_empty()).then_some((tracker, sent))
    };
    for (requests, replies) in [("P DS H", "1"), ("P DS H", "E"), ("P B H", "1 2"), ("B E P H", "2 C 1"), ("Q P H", "C")] {
        assert!(ends(requests, replies).is_none(), "{requests}: {replies}");
    }
    let (mut tracker, sent) = ends("P DS H", "1 t n").unwrap();
    assert_eq!(sent, messages("S"));
    tracker.send("B E S", Gate::Open);
    let mut received = BytesMut::new();
    tracker.forward_server_data(&mut messages("ZI 2 C ZI"), &mut received).unwrap();
    assert_eq!((received, tracker.phase()), (messages("2 C ZI"), Phase::Idle));
}

#[test]
fn unnamed_statement_is_retained_only_if_its_parse_succeeded() {
    let mut tracker = PostgresTracker::default();
    tracker.exchange("P\0good S", "1 ZI");
    assert_eq!(tracker.unnamed_statement(), messages("P\0good"));
    tracker.exchange("P\0bad S", "E ZI");
    assert!(tracker.unnamed_statement().is_empty());
}

#[test]
fn a_setting_at_the_end_of_a_long_statement_is_found_with_a_bounded_buffer() {
    let (mut tracker, mut input) = (PostgresTracker::default(), BytesMut::new());
    let query = messages(&format!("Q{};SET\tapp.tenant=1", "-".repeat(HEAD_MAX + 9)));
    for piece in query.chunks(7) {
        input.extend_from_slice(piece);
        tracker.forward_client_data(&mut input, &mut BytesMut::new(), Gate::Open).unwrap();
        assert!(input.len() < HEAD_MAX);
    }
    assert!(tracker.ledger.names.known.contains(&b"app.tenant"[..]));
}

use super::*;

const DONE: &[u8] = b"\0\0\0\x02\0\0\0";
const END: &[u8] = b"\xfe\0\0\x02\0";

fn packets(payloads: &[&[u8]]) -> BytesMut {
    let mut bytes = BytesMut::new();
    payloads.iter().for_each(|payload| wire::write(0, payload, &mut bytes));
    bytes
}

impl MysqlTracker {
    /// Returns what the server and the client receive.
    fn exchange(&mut self, requests: &[&[u8]], replies: &[&[u8]]) -> (BytesMut, BytesMut) {
        let (mut to_server, mut to_client) = Default::default();
        self.client_data(&mut packets(requests), &mut to_server, Gate::Open).unwrap();
        self.server_data(&mut packets(replies), &mut to_client).unwrap();
        (to_server, to_client)
    }
}

#[test]
fn a_moved_statement_gets_its_new_id_and_its_types_once() {
    let mut tracker = MysqlTracker::default();
    let (_, prepared) = tracker.exchange(&[b"\x16DO ?"], &[b"\0\x07\0\0\0\0\0\x01\0\0\0\0", b"\x03def", END]);
    assert_eq!(prepared[HEADER..][ID], [1, 0, 0, 0]);
    let execute = |id: u8, rest: &[u8]| [&[COM_STMT_EXECUTE, id, 0, 0, 0, 0, 1, 0, 0, 0, 0], rest].concat();
    let (typed, untyped) = (b"\x01\x01\0*", b"\0*");
    assert_eq!(tracker.exchange(&[&execute(1, typed)], &[DONE]).0, packets(&[&execute(7, typed)]));
    tracker.ledger.statements.get(1).unwrap().prepared_again(9);
    assert_eq!(tracker.exchange(&[&execute(1, untyped)], &[DONE]).0, packets(&[&execute(9, typed)]));
    assert_eq!(tracker.exchange(&[&execute(1, untyped)], &[DONE]).0, packets(&[&execute(9, untyped)]));
    assert_eq!(tracker.exchange(&[&execute(9, untyped)], &[DONE]).0, packets(&[&execute(0, untyped)]));
}

#[test]
fn an_error_without_autocommit_counts_as_an_open_transaction() {
    let mut tracker = MysqlTracker::default();
    tracker.exchange(&[b"\x03SET autocommit = 0"], &[&[0; 7]]);
    assert_eq!(tracker.phase(), Phase::Idle);
    tracker.exchange(&[b"\x03INSERT"], &[b"\xff\x26\x04#23000"]);
    assert_eq!(tracker.phase(), Phase::InTransaction);
}

#[test]
fn a_huge_row_that_looks_like_the_end_does_not_end_the_reply() {
    let mut tracker = MysqlTracker::default();
    tracker.exchange(&[b"\x03SELECT"], &[b"\x01", b"\x03def", END, &vec![wire::EOF; MAX_PAYLOAD_LEN], END]);
    assert_eq!(tracker.phase(), Phase::Busy);
    tracker.exchange(&[], &[END]);
    assert_eq!(tracker.phase(), Phase::Idle);
}

#[test]
fn a_lock_that_was_not_granted_is_no_obstacle() {
    for (row, obstacle) in [(b"\x010", None), (b"\x011", Some(Cause::Lock))] {
        let mut tracker = MysqlTracker::default();
        tracker.exchange(&[b"\x03SELECT GET_LOCK('a', 0)"], &[b"\x01", b"\x03def", END, row, END]);
        assert_eq!(tracker.obstacle(), obstacle);
    }
}

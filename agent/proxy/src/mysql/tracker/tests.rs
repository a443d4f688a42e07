use super::*;

const OK_PACKET: &[u8] = b"\0\0\0\x02\0\0\0";
const EOF_PACKET: &[u8] = b"\xfe\0\0\x02\0";

fn packets(payloads: &[&[u8]]) -> BytesMut {
    let mut bytes = BytesMut::new();
    payloads.iter().for_each(|payload| wire::write(0, payload, &mut bytes));
    bytes
}

impl MysqlTracker {
    /// Returns what the server and the client receive.
    fn exchange(&mut self, requests: &[&[u8]], replies: &[&[u8]]) -> (BytesMut, BytesMut) {
        let (mut to_server, mut to_client) = Default::default();
        self.forward_client_data(&mut packets(requests), &mut to_server, Gate::Open).unwrap();
        self.forward_server_data(&mut packets(replies), &mut to_client).unwrap();
        (to_server, to_client)
    }
}

#[test]
fn reprepared_statement_uses_its_new_server_id_and_resends_parameter_types_once() {
    let mut tracker = MysqlTracker::default();
    let (_, prepared) = tracker.exchange(&[b"\x16DO ?"], &[b"\0\x07\0\0\0\0\0\x01\0\0\0\0", b"\x03def", EOF_PACKET]);
    assert_eq!(prepared[HEADER_LEN..][ID_RANGE], [1, 0, 0, 0]);
    let execute = |id: u8, rest: &[u8]| [&[COM_STMT_EXECUTE, id, 0, 0, 0, 0, 1, 0, 0, 0, 0], rest].concat();
    let (typed, untyped) = (b"\x01\x01\0*", b"\0*");
    assert_eq!(tracker.exchange(&[&execute(1, typed)], &[OK_PACKET]).0, packets(&[&execute(7, typed)]));
    tracker.ledger.statements.get(1).unwrap().mark_reprepared(9);
    assert_eq!(tracker.exchange(&[&execute(1, untyped)], &[OK_PACKET]).0, packets(&[&execute(9, typed)]));
    assert_eq!(tracker.exchange(&[&execute(1, untyped)], &[OK_PACKET]).0, packets(&[&execute(9, untyped)]));
    assert_eq!(tracker.exchange(&[&execute(9, untyped)], &[OK_PACKET]).0, packets(&[&execute(0, untyped)]));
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
fn huge_row_starting_with_the_eof_byte_does_not_end_the_reply() {
    let mut tracker = MysqlTracker::default();
    tracker.exchange(&[b"\x03SELECT"], &[b"\x01", b"\x03def", EOF_PACKET, &vec![wire::EOF; MAX_PAYLOAD_LEN], EOF_PACKET]);
    assert_eq!(tracker.phase(), Phase::Busy);
    tracker.exchange(&[], &[EOF_PACKET]);
    assert_eq!(tracker.phase(), Phase::Idle);
}

#[test]
fn get_lock_pins_the_session_to_its_server_only_if_the_lock_was_granted() {
    for (row, blocker) in [(b"\x010", None), (b"\x011", Some(Cause::Lock))] {
        let mut tracker = MysqlTracker::default();
        tracker.exchange(&[b"\x03SELECT GET_LOCK('a', 0)"], &[b"\x01", b"\x03def", EOF_PACKET, row, EOF_PACKET]);
        assert_eq!(tracker.session_move_blocker(), blocker);
    }
}

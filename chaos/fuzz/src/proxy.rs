//! The parsers of `regent proxy`. An input is a conversation: client and server take turns at each `|`.

use bytes::{Bytes, BytesMut};
use regent_proxy::fuzzing::{Gate, HandshakeResponse, MysqlTracker, Phase, PostgresTracker, ScramServer, Startup, Tracker};

/// Feeds the turns to `tracker` until an error. Returns the bytes forwarded in each direction, and the protocol phase after each
/// turn.
fn replay_conversation(
    mut tracker: impl Tracker,
    turns: &[Vec<u8>],
    gate: Gate,
    chunk_size: usize,
) -> ([BytesMut; 2], Vec<Phase>) {
    let (mut inputs, mut outputs, mut phases): ([BytesMut; 2], [BytesMut; 2], _) =
        (Default::default(), Default::default(), Vec::new());
    for (turn, side) in turns.iter().zip([0, 1].into_iter().cycle()) {
        for chunk in turn.chunks(chunk_size) {
            let (input, output) = (&mut inputs[side], &mut outputs[side]);
            input.extend_from_slice(chunk);
            let gate = if phases.is_empty() { Gate::Open } else { gate };
            let result = if side == 0 {
                tracker.forward_client_data(input, output, gate)
            } else {
                tracker.forward_server_data(input, output)
            };
            if result.is_err() {
                return (outputs, phases);
            }
        }
        phases.push(tracker.phase());
    }
    (outputs, phases)
}

/// Fragmenting the bytes must not change the result. Each input runs raw, and with each line framed as one message.
fn check_fragmentation<T: Tracker + Default>(bytes: &[u8], frame: fn(&[u8]) -> Vec<u8>) {
    let raw: Vec<_> = bytes.split(|byte| *byte == b'|').map(<[u8]>::to_vec).collect();
    let framed = raw.iter().map(|turn| turn.split(|byte| *byte == b'\n').flat_map(frame).collect()).collect();
    for turns in [raw, framed] {
        for gate in [Gate::Open, Gate::FinishTransaction] {
            assert_eq!(
                replay_conversation(T::default(), &turns, gate, 3),
                replay_conversation(T::default(), &turns, gate, usize::MAX)
            );
        }
    }
}

pub(crate) fn postgres(bytes: &[u8]) {
    check_fragmentation::<PostgresTracker>(bytes, |line| {
        let (tag, body) = line.split_at(line.len().min(1));
        [tag, &(body.len() as u32 + 4).to_be_bytes(), body].concat()
    });
}

pub(crate) fn mysql(bytes: &[u8]) {
    check_fragmentation::<MysqlTracker>(bytes, |line| [&(line.len() as u32).to_le_bytes(), line].concat());
}

/// Fuzzes the messages before authentication. A re-encoded handshake must parse the same, so proxy and server agree.
pub(crate) fn login(bytes: &[u8]) {
    drop(Startup::parse(Bytes::copy_from_slice(bytes)));
    if let Some(exchange) = ScramServer::new(bytes, None, "nonce", "s=AA==,i=1") {
        assert!(exchange.proof(bytes).is_none());
    }
    if let Some(encoded) = HandshakeResponse::parse(bytes).map(|response| response.encode()) {
        assert_eq!(HandshakeResponse::parse(&encoded).expect("a valid response").encode(), encoded);
    }
}

pub(crate) fn postgres_seeds() -> Vec<Vec<u8>> {
    crate::text_seeds([
        "QBEGIN; SET app.tenant = 1\0|CSET\0\nSTimeZone\0UTC\0\nZT|QCOMMIT\0\nQSELECT lastval()\0|ZI|X",
        "Ps\0SELECT set_config($1, 'x', false)\0\0\0\nB\0s\0\0\0\0\x01\0\0\0\x03a.b\0\0\nE\nS|1\n2\nD\nC\nZI|CSs\0\nS|3\nZI",
        "P\0COPY t FROM STDIN\0\0\0\nB\0\0\nE\nS|1\n2\nG|drow\nc\nS|E\nZI",
    ])
}

pub(crate) fn mysql_seeds() -> Vec<Vec<u8>> {
    let seeds: [&[u8]; 4] = [
        b"\x03SELECT GET_LOCK('a\\'', 0); /*!1 SET @@session.sql_mode = '' */|\x01\ndef\n\xfe\0\0\x02\0\n\x011\n\xfe\0\0\x03\0|\x03KILL 7|\xff\x01\x04",
        b"\x16DO ?|\0\x07\0\0\0\0\0\x01\0\0\0\0\ndef\n\xfe\0\0\x02\0|\x17\x01\0\0\0\0\x01\0\0\0\0\x01\x01\0*|\0\0\0\x02\0\0\0|\x19\x01\0\0\0",
        b"\x03LOAD DATA|\xfbfile|row\n|\0\0\0\x02\0\0\0|\x11app\0\0db\0|\xfeplugin\0|proof|\0\0\0\x02\0\0\0|\x01",
        b"\x03CREATE TEMPORARY TABLE a.`t` (a int); PREPARE s FROM 'DO 1'; DROP TABLE t, u|\0\0\0\x02\0\0\0|\x1f|\0\0\0\x02\0\0\0",
    ];
    seeds.map(<[u8]>::to_vec).into()
}

pub(crate) fn login_seeds() -> Vec<Vec<u8>> {
    let mut seeds = crate::text_seeds(["\0\x03\0\0user\0app\0database\0app\0\0", "SCRAM-SHA-256\0\0\0\0\x0bn,,n=,r=abc"]);
    seeds.push([&b"\x08\x82\x28\0"[..], &[0; 28], b"app\0\x02pwapp\0mysql_native_password\0"].concat());
    seeds
}

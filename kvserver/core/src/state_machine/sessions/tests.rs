//! Retries, eviction, and the round trip of the table through a snapshot.

use bytes::Bytes;
use squall_resp::Reply;

use super::*;
use crate::Admission;

const LIMITS: SessionLimits =
    SessionLimits { sessions_max: 3, idle_ms_max: 100, reply_bytes_max: 1000 };

fn request(
    sessions: &mut Sessions,
    client_id: u128,
    seq: u64,
    now_ms: u64,
) -> Result<bool, SessionError> {
    let reply = || vec![Reply::Integer(seq as i64)];
    match sessions.admit(client_id, seq, now_ms)? {
        Admission::Execute => {
            sessions.record(client_id, seq, now_ms, &reply());
            Ok(true)
        }
        Admission::Repeat(replies) => {
            assert_eq!(replies, reply());
            Ok(false)
        }
    }
}

#[test]
fn a_request_runs_once() {
    let mut sessions = Sessions::new(LIMITS);
    assert_eq!(request(&mut sessions, 1, 1, 0), Ok(true));
    assert_eq!(request(&mut sessions, 1, 1, 1), Ok(false));
    assert_eq!(request(&mut sessions, 1, 2, 2), Ok(true));
    assert_eq!(request(&mut sessions, 1, 1, 3), Err(SessionError::Stale { seq: 1, last_seq: 2 }));
    assert_eq!(request(&mut sessions, 1, 9, 4), Ok(true), "numbers may skip");
    assert_eq!(request(&mut sessions, 2, 1, 5), Ok(true), "clients are independent");
    assert_eq!(request(&mut sessions, 3, 2, 6), Err(SessionError::Expired { seq: 2 }));
}

#[test]
fn long_replies_are_not_kept_and_the_repetition_says_so() {
    let mut sessions = Sessions::new(SessionLimits::DEFAULT);
    let long = Reply::Bulk(Bytes::from(vec![0; KEPT_BYTES_MAX as usize / 2]));
    let replies = [Reply::OK, long.clone(), long.clone(), Reply::Integer(1), long.clone()];
    sessions.record(1, 1, 0, &replies);
    let repeated = sessions.admit(1, 1, 0);
    assert_eq!(
        repeated,
        Ok(Admission::Repeat(vec![
            Reply::OK,
            long,
            NOT_KEPT.into(),
            Reply::Integer(1),
            NOT_KEPT.into()
        ]))
    );
}

#[test]
fn the_least_recently_active_session_is_forgotten_first() {
    let mut sessions = Sessions::new(LIMITS);
    for client_id in 1..=3 {
        assert_eq!(request(&mut sessions, client_id, 1, 0), Ok(true));
    }
    // A repetition counts as activity.
    assert_eq!(request(&mut sessions, 1, 1, 0), Ok(false));
    assert_eq!(request(&mut sessions, 4, 1, 0), Ok(true));
    assert_eq!(sessions.len(), 3);
    assert_eq!(request(&mut sessions, 2, 2, 0), Err(SessionError::Expired { seq: 2 }));
    assert_eq!(request(&mut sessions, 1, 2, 0), Ok(true));
}

#[test]
fn an_idle_session_is_forgotten() {
    let mut sessions = Sessions::new(LIMITS);
    request(&mut sessions, 1, 1, 0).unwrap();
    assert_eq!(request(&mut sessions, 1, 2, 100), Ok(true));
    assert_eq!(request(&mut sessions, 1, 3, 201), Err(SessionError::Expired { seq: 3 }));
    assert!(sessions.is_empty());
    assert_eq!(sessions.reply_bytes, 0);
}

#[test]
fn large_replies_push_old_sessions_out_but_never_their_own() {
    let mut sessions = Sessions::new(LIMITS);
    request(&mut sessions, 1, 1, 0).unwrap();
    let large = [Reply::bulk([0; 2000])];
    sessions.record(2, 1, 0, &large);
    assert_eq!(sessions.len(), 1);
    assert_eq!(sessions.admit(2, 1, 0), Ok(Admission::Repeat(large.to_vec())));
    request(&mut sessions, 3, 1, 0).unwrap();
    assert_eq!(sessions.len(), 1);
    assert_eq!(sessions.reply_bytes, REPLY_OVERHEAD_BYTES);
}

#[test]
fn the_table_round_trips_with_its_order() {
    let mut sessions = Sessions::new(LIMITS);
    for client_id in [3, 1, 2, 1] {
        let seq = sessions.by_client.get(&client_id).map_or(1, |session| session.seq + 1);
        request(&mut sessions, client_id, seq, seq * 10).unwrap();
    }
    let mut bytes = Vec::new();
    sessions.view().write(&mut bytes).unwrap();
    let mut input = &bytes[..];
    let mut restored = Sessions::read(LIMITS, &mut input).unwrap();
    assert!(input.is_empty());
    let mut again = Vec::new();
    restored.view().write(&mut again).unwrap();
    assert_eq!(again, bytes);
    for sessions in [&mut sessions, &mut restored] {
        request(sessions, 9, 1, 20).unwrap();
        assert_eq!(request(sessions, 3, 2, 20), Err(SessionError::Expired { seq: 2 }));
        assert_eq!(request(sessions, 1, 2, 20), Ok(false));
    }
}

//! Replies and calls as in Redis.

use squall_resp::{Frame, Protocol, array};

use crate::Replica;

/// `replies.txt` has pairs of lines: a script, and the escaped reply of redis-server 8.8.
#[test]
fn replies_equal_those_of_redis() {
    let mut replica = Replica::new();
    let lines: Vec<_> = include_str!("replies.txt").lines().collect();
    for pair in lines.chunks(2) {
        let mut reply = Vec::new();
        replica.eval(pair[0]).encode(Protocol::Resp2, &mut reply);
        assert_eq!(
            reply.escape_ascii().to_string().replace("\\r\\n", " ").trim_end(),
            pair[1],
            "{}",
            pair[0]
        );
    }
}

#[test]
fn setresp_chooses_the_types_that_a_script_sees() {
    let mut replica = Replica::new();
    assert_eq!(
        replica.eval("redis.setresp(3) return redis.call('map')"),
        Frame::fields([("score", Frame::Double(1.5))])
    );
    assert_eq!(replica.eval("return redis.call('map')"), array!["score", "1.5"]);
}

#[test]
fn flags_reach_the_host_and_errors_name_the_line() {
    let mut replica = Replica::new();
    replica.fails("#!lua flags=no-writes\n\nreturn redis.call('set')", "on @user_script:3.");
    replica.host.is_full = true;
    replica.fails("#!lua\nreturn 1", "OOM");
    assert_eq!(replica.eval("#!lua flags=allow-oom\nreturn redis.call('set')"), Frame::OK);
}

#[test]
fn command_takes_as_many_strings_as_unpack_returns() {
    let script =
        "local t = {} for i = 1, 7999 do t[i] = 'k' .. i end return #redis.call('echo', unpack(t))";
    assert_eq!(Replica::new().eval(script), Frame::Integer(7999));
}

#[test]
fn cyclic_reply_ends_at_depth_48() {
    let expected =
        (0..48).fold(Frame::error("ERR reached lua stack limit"), |inner, _| array![inner]);
    assert_eq!(Replica::new().eval("local t = {} t[1] = t return t"), expected);
}

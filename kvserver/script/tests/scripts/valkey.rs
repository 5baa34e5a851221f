//! Libraries and payloads of later servers, with and without safeguards.

use squall_resp::Frame;

use crate::Replica;

const LIBRARY: &str = "#!lua name=l\nlocal version = server.VALKEY_VERSION
server.register_function('f', function() return server.call('echo', version)[1] end)";

fn payload(body: &[u8], version: u16) -> Vec<u8> {
    let summed = [body, &version.to_le_bytes()].concat();
    let checksum = crc::Crc::<u64>::new(&crc::CRC_64_REDIS).checksum(&summed);
    [&summed[..], &checksum.to_le_bytes()].concat()
}

fn restore(replica: &mut Replica, body: &[u8], version: u16) -> Frame {
    replica.execute(&[&b"FUNCTION"[..], b"RESTORE", &payload(body, version), b"REPLACE"])
}

#[test]
fn names_and_payloads_of_valkey_need_safeguards() {
    let body = [&[245, 0x40, LIBRARY.len() as u8], LIBRARY.as_bytes()].concat();
    let mut replica = Replica::new();
    replica.host.has_safeguards = false;
    replica.fails("return server", "nonexistent global variable 'server'");
    assert_eq!(replica.eval("return redis.SERVER_NAME"), Frame::Nil);
    assert!(restore(&mut replica, &body, 12).is_error());
    assert_eq!(restore(&mut replica, b"", 12), Frame::OK);
    assert!(restore(&mut replica, b"", 13).is_error());

    replica.host.has_safeguards = true;
    assert_eq!(replica.eval("return server == redis and redis.SERVER_NAME"), "squall".into());
    for version in [10, 14, 80] {
        assert_eq!(restore(&mut replica, &body, version), Frame::OK);
    }
    assert_eq!(replica.execute(&["FCALL", "f", "0"]), "7.2.4".into());
}

#[test]
fn damaged_payloads_keep_their_replies() {
    let unreadable = "ERR Failed loading library payload";
    for (body, reply) in [
        (&b"\x00\x01a"[..], "ERR given type is not a function"),
        (b"\xf5\x02a", unreadable),
        (b"\xf5\xc0\x07", unreadable),
        (b"\xf5\xc3\x02\x02\x00a", unreadable),
        (b"\xf5\xc3\x02\x01\x00a", "ERR Missing library metadata"),
    ] {
        let mut replica = Replica::new();
        replica.host.has_safeguards = false;
        assert_eq!(restore(&mut replica, body, 10), Frame::error(reply));
    }
}

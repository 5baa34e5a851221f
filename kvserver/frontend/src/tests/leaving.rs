//! A subscriber leaves while the clients of other workers run.

use std::io::{self, Write};

use super::Fixture;

/// Output that lets other clients run at each write.
struct Interleaved<F> {
    written: Vec<u8>,
    others: F,
}

impl<F: FnMut()> Write for Interleaved<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (self.others)();
        self.written.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn talk_beside(fixture: &Fixture, input: &str, others: impl FnMut()) -> String {
    let address = "127.0.0.1:1000".parse().unwrap();
    let mut output = Interleaved { written: Vec::new(), others };
    fixture.front.serve(&mut input.as_bytes(), &mut output, address, address).unwrap();
    String::from_utf8(output.written).unwrap()
}

#[test]
fn each_message_that_counts_a_subscriber_precedes_its_last_reply() {
    // So many that they need several writes, during which further messages arrive.
    const OWN: usize = 3_000;
    let publish = format!("PUBLISH news {}\n", "x".repeat(100));
    for (command, reply) in [("UNSUBSCRIBE", "unsubscribe"), ("RESET", "+RESET"), ("QUIT", "+OK")] {
        let (fixture, mut counted) = (Fixture::new(), 0);
        let input = format!("HELLO 3\nSUBSCRIBE news\n{}{command}\n", publish.repeat(OWN));
        let output = talk_beside(&fixture, &input, || {
            counted += fixture.talk(&publish).matches(":1").count();
        });
        let (before, _) = output.split_once(reply).unwrap();
        assert_eq!(before.matches("message").count(), OWN + counted, "{command}");
    }
}

#[test]
fn client_that_has_its_last_reply_receives_nothing_more() {
    for (end, is_gone) in [("", false), ("QUIT\n", true), ("*1\r\n$x\r\n", true)] {
        let (fixture, mut seen) = (Fixture::new(), String::new());
        talk_beside(&fixture, &format!("SUBSCRIBE news\n{end}"), || {
            let id = fixture.front.clients().all()[0].id;
            let redirect = format!("CLIENT TRACKING on REDIRECT {id}\nCLIENT TRACKINGINFO");
            seen = fixture.talk(&format!("PUBLISH news 1\n{redirect}\n"));
        });
        assert_eq!([seen.starts_with(":0"), seen.contains("broken")], [is_gone; 2], "{seen}");
    }
}

#[test]
fn killed_subscriber_counts_no_longer() {
    let (fixture, mut seen) = (Fixture::new(), String::new());
    talk_beside(&fixture, "SUBSCRIBE news\n", || {
        let counts = "PUBLISH news 1\nPUBSUB NUMSUB news\nPUBSUB CHANNELS";
        seen = fixture.talk(&format!("CLIENT KILL TYPE pubsub\n{counts}\n"));
    });
    assert_eq!(seen.replace("\r\n", " "), ":1 :0 *2 $4 news :0 *0 ");
}

#[test]
fn reset_leaves_no_line_of_a_monitor_behind() {
    let output = Fixture::new().talk("MONITOR\nECHO secret\nRESET\nSUBSCRIBE news\nPING\n");
    let (_, after) = output.split_once("+RESET").unwrap();
    assert!(after.contains("pong") && !after.contains("secret"), "{output}");
}

//! Scenarios that use the released names of renamed methods still work.

#![allow(deprecated)]

use squall_sim::{Counted, Exit, Simulation};
use std::io::ErrorKind::{ConnectionRefused, TimedOut};
use std::net::TcpStream;

#[test]
fn separate_cuts_and_mend_restores_links() {
    let outcome = Simulation::new(1).run(|world| {
        let (here, there) = (world.host("outside"), world.add_host("there"));
        let connect = || TcpStream::connect("there:1").unwrap_err().kind();
        world.separate(&[&here], &[&there]);
        assert_eq!(connect(), TimedOut);
        world.mend(&here, &there);
        assert_eq!(connect(), TimedOut);
        world.mend(&there, &here);
        assert_eq!(connect(), ConnectionRefused);
        world.partition(&[&here], &[&there]);
        world.mend_all();
        assert_eq!(connect(), ConnectionRefused);
    });
    outcome.expect();
}

#[test]
fn unplug_after_powers_off_the_host() {
    let outcome = Simulation::new(1).run(|world| {
        let host = world.add_host("node");
        let process = host.start("write", || std::fs::write("/file", "x").unwrap());
        process.unplug_after(0, Counted::DiskCalls);
        (process.wait(), host.is_up())
    });
    assert_eq!(outcome.expect(), (Exit::Killed, false));
}

//! A blocking service that moves money between two hosts over a lossy link.
//!
//! Alice debits her account and retries the credit until Bob responds. Bob remembers the number of
//! the last transfer, so that a retry does not credit twice. `cargo run -p squall-sim --example
//! two_accounts` runs 200 seeds. With the argument `forgetful` Bob forgets the number, and the
//! total is wrong.

#![forbid(unsafe_code)]

use squall_sim::{Simulation, World};
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const TRANSFERS: u8 = 20;

/// Serves Bob's account. A request is a number and an amount, and the response is one byte.
fn serve(balance: &Arc<AtomicI64>, forgetful: bool) -> io::Result<()> {
    let taken = Arc::new(Mutex::new(0));
    for stream in TcpListener::bind("0.0.0.0:700")?.incoming() {
        let (mut stream, balance, taken) = (stream?, Arc::clone(balance), Arc::clone(&taken));
        squall_hook::spawn(move || -> io::Result<()> {
            let mut request = [0; 2];
            stream.read_exact(&mut request)?;
            let mut last = taken.lock().expect("no holder of the lock panics");
            if request[0] > *last || forgetful {
                *last = request[0];
                balance.fetch_add(request[1].into(), Ordering::Relaxed);
            }
            stream.write_all(&[1])
        });
    }
    Ok(())
}

/// Makes one attempt at a transfer.
fn transfer(number: u8, amount: u8) -> io::Result<()> {
    let mut stream = TcpStream::connect("bob:700")?;
    stream.set_read_timeout(Some(Duration::from_millis(100)))?;
    stream.write_all(&[number, amount])?;
    stream.read_exact(&mut [0])
}

fn scenario(world: &World, forgetful: bool) -> i64 {
    let (alices, bobs) = (Arc::new(AtomicI64::new(100)), Arc::new(AtomicI64::new(100)));
    let (alice, bob) = (world.add_host("alice"), world.add_host("bob"));
    world.set_link(&bob, &alice, Duration::from_millis(40), 0.3);
    let balance = Arc::clone(&bobs);
    bob.start("serve", move || serve(&balance, forgetful).expect("the port is free"));
    let balance = Arc::clone(&alices);
    let paying = alice.start("pay", move || {
        std::thread::sleep(Duration::from_millis(1));
        for number in 1..=TRANSFERS {
            balance.fetch_sub(5, Ordering::Relaxed);
            while transfer(number, 5).is_err() {}
        }
    });
    paying.wait();
    alices.load(Ordering::Relaxed) + bobs.load(Ordering::Relaxed)
}

fn main() {
    let forgetful = std::env::args().nth(1).as_deref() == Some("forgetful");
    for seed in 1..=200 {
        let sum = Simulation::new(seed).run(move |world| scenario(world, forgetful)).expect();
        if sum != 200 {
            println!("seed {seed}: the total is {sum} instead of 200");
            std::process::exit(1);
        }
    }
    println!("200 seeds, and not a coin was lost or made");
}

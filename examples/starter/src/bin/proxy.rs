//! A thread-per-connection server: a TCP proxy with a fiber for each direction of each connection.
//!
//! `cargo run --bin proxy -- 127.0.0.1:6379 127.0.0.1:7379`

use std::io;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

fn forward(mut from: &TcpStream, mut to: &TcpStream) {
    // After a clean end the other direction continues. After an error it must end too.
    let how = if io::copy(&mut from, &mut to).is_ok() { Shutdown::Write } else { Shutdown::Both };
    let _ = to.shutdown(how);
}

fn serve(client: &TcpStream, upstream: &str) -> io::Result<()> {
    let server = squall::with_deadline(CONNECT_TIMEOUT, || TcpStream::connect(upstream))?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    squall::scope(|scope| {
        scope.spawn(|| forward(client, &server));
        forward(&server, client);
    });
    Ok(())
}

fn main() -> anyhow::Result<()> {
    let [_, address, upstream] = &std::env::args().collect::<Vec<_>>()[..] else {
        anyhow::bail!("usage: proxy ADDRESS UPSTREAM_ADDRESS");
    };
    let listener = TcpListener::bind(address)?;
    println!("listening on {}", listener.local_addr()?);
    loop {
        let accepted = listener.accept().inspect_err(|error| eprintln!("accept: {error}"));
        let Ok((client, peer)) = accepted else {
            // Probably out of descriptors, until a connection ends.
            std::thread::sleep(Duration::from_millis(100));
            continue;
        };
        let upstream = upstream.clone();
        squall::spawn(move || {
            if let Err(error) = serve(&client, &upstream) {
                eprintln!("{peer}: {upstream}: {error}");
            }
        });
    }
}

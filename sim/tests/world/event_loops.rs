//! Unmodified tokio on the simulated epoll, with one runtime per host.

use squall_sim::Simulation;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

fn block_on<F: Future>(future: F) -> F::Output {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

async fn serve() {
    let listener = TcpListener::bind("0.0.0.0:7").await.unwrap();
    loop {
        let (mut stream, _) = listener.accept().await.unwrap();
        tokio::spawn(async move {
            let mut word = [0; 1000];
            while let Ok(count @ 1..) = stream.read(&mut word).await {
                tokio::time::sleep(Duration::from_secs(60)).await;
                stream.write_all(&word[..count]).await.unwrap();
            }
        });
    }
}

async fn ask(server: SocketAddr, number: u32) {
    let mut stream = TcpStream::connect(server).await.unwrap();
    for round in 0..10 {
        let (word, mut echo) = (format!("{number} {round}").into_bytes(), [0; 100]);
        stream.write_all(&word).await.unwrap();
        let count = stream.read(&mut echo).await.unwrap();
        assert_eq!(echo[..count], word);
    }
}

#[test]
fn tokio_runs_on_simulated_machines() {
    let run = || {
        Simulation::new(5).run(|world| {
            let server = world.add_host("server");
            server.start("serve", || block_on(serve()));
            let address = SocketAddr::from((server.address(), 7));
            let client = world.add_host("client").start("ask", move || {
                block_on(async {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    let clients: Vec<_> =
                        (0..50).map(|number| tokio::spawn(ask(address, number))).collect();
                    for client in clients {
                        client.await.unwrap();
                    }
                });
            });
            client.wait();
            world.now().as_secs()
        })
    };
    let began = Instant::now();
    let (first, again) = (run(), run());
    assert_eq!(first.digest, again.digest);
    // The ten-minute waits run concurrently.
    assert_eq!(first.expect(), 601);
    assert!(began.elapsed() < Duration::from_secs(60));
}

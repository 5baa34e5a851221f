//! Writes keys with redis-rs. failover.py describes the variables and the output.

use std::time::{Duration, UNIX_EPOCH};

use redis::cluster::ClusterClient;
use redis::sentinel::{SentinelClient, SentinelNodeConnectionInfo, SentinelServerType};
use redis::{Client, ConnectionLike, IntoConnectionInfo, RedisResult};

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_default()
}

fn main() -> RedisResult<()> {
    let scheme = if variable("TLS").is_empty() { "redis" } else { "rediss" };
    let (username, password) = (variable("REDIS_USER"), variable("REDIS_PASSWORD"));
    let url = |address| format!("{scheme}://{username}:{password}@{address}");
    let addresses = variable("ADDRESSES");
    let urls: Vec<String> = addresses.split(',').map(url).collect();
    match &*variable("MODE") {
        "sentinel" => {
            let login = urls[0].as_str().into_connection_info()?.redis_settings().clone();
            let node = SentinelNodeConnectionInfo::default().set_redis_connection_info(login);
            let node = match scheme {
                "rediss" => node.set_tls_mode(redis::TlsMode::Secure),
                _ => node,
            };
            let master = SentinelServerType::Master;
            let mut client = SentinelClient::build(urls, "mymaster", Some(node), master)?;
            write_keys(|| client.get_connection())
        }
        "cluster" => {
            let client = ClusterClient::new(urls)?;
            write_keys(|| client.get_connection())
        }
        _ => {
            let client = Client::open(urls[0].as_str())?;
            write_keys(|| client.get_connection())
        }
    }
}

/// As a pool would, it replaces a connection that has failed.
fn write_keys<C: ConnectionLike>(mut connect: impl FnMut() -> RedisResult<C>) -> RedisResult<()> {
    let prefix = variable("PREFIX");
    let mut kept = None;
    for number in 0_u64.. {
        let written = kept.take().map_or_else(&mut connect, Ok).and_then(|mut connection| {
            redis::cmd("SET").arg(format!("{prefix}{number}")).arg(number).exec(&mut connection)?;
            Ok(connection)
        });
        match written {
            Ok(connection) => {
                kept = Some(connection);
                println!("ok {number} {}", UNIX_EPOCH.elapsed().unwrap_or_default().as_millis());
            }
            Err(error) => println!("error {error}"),
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

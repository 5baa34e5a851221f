//! Uses each client once, on the cluster of a configuration file. It writes the key `tour`.
//!
//! ```text
//! cargo run -p squall-client --no-default-features --example tour -- squall-data/cluster.conf
//! ```

use std::path::PathBuf;
use std::time::Duration;

use squall_client::{
    AdminClient, CacheOptions, CachingClient, ClusterConfig, IdSupply, KvClient, RespClient, config,
};

const TIMEOUT: Duration = Duration::from_secs(10);

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let file = std::env::args_os().nth(1).map_or_else(config::default_file, PathBuf::from);
    let mut config = ClusterConfig::load(&file)?;
    config.adopt_running_id();

    let client = KvClient::new(&config)?;
    client.put("tour", "hello")?;
    let cache = CachingClient::new(&config, CacheOptions::default());
    for _ in 0..100 {
        assert_eq!(cache.get("tour")?.unwrap(), "hello");
    }
    client.append("tour", " world")?;
    cache.sync()?;
    assert_eq!(cache.get("tour")?.unwrap(), "hello world");
    println!("cache hits: {}", cache.stats().hits);

    let ids = IdSupply::new(client);
    println!("unique numbers: {} and {}", ids.next_id()?, ids.next_id()?);

    for member in AdminClient::new(&config, TIMEOUT).members()? {
        println!("node {}: {}", member.id, if member.leads { "leader" } else { &member.part });
    }

    let address = config.nodes[0].redis_address();
    let password = config.settings.password.as_ref().map(|password| password.expose());
    let mut redis = RespClient::connect(address, config.settings.tls.as_ref(), password, TIMEOUT)?;
    println!("DEL tour: {:?}", redis.call(&[b"DEL", b"tour"])?);
    Ok(())
}

//! Real S3 servers on loopback, which check signatures. `compat/redis/s3_servers.py` installs them.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};
use std::{env, thread};

/// The bucket that every server has.
pub const BUCKET: &str = "archive";
/// The id of a key that may read, write and list, but cannot create a bucket in SeaweedFS.
pub const KEY_ID: &str = "AKIATESTOPERATOR";
/// The secret of [`KEY_ID`].
pub const SECRET: &str = "test/secret+of/the+operator";

const ADMIN: &str = "admin";
/// Each has a port for HTTP and one for gRPC.
const SEAWEEDFS_PARTS: [&str; 4] = ["s3", "master", "volume", "filer"];
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Another test may take a free port before the server binds it.
const STARTS_MAX: usize = 3;

/// A server, which is killed when this is dropped.
pub struct Server {
    child: Child,
    /// The first is that of S3.
    ports: [u16; 8],
    folder: PathBuf,
}

impl Server {
    /// Starts SeaweedFS in an empty folder, or skips the test.
    pub fn seaweedfs(folder: &Path) -> Option<Self> {
        let identity = |name: &str, id: &str, secret: &str, actions: &str| {
            let keys = format!(r#"[{{"accessKey": "{id}", "secretKey": "{secret}"}}]"#);
            format!(r#"{{"name": "{name}", "credentials": {keys}, "actions": [{actions}]}}"#)
        };
        let admin = identity(ADMIN, ADMIN, ADMIN, r#""Admin""#);
        let operator = identity("operator", KEY_ID, SECRET, r#""Read", "Write", "List""#);
        let identities = format!(r#"{{"identities": [{admin}, {operator}]}}"#);
        fs::write(folder.join("s3.json"), identities).expect("the folder is writable");
        Self::start("weed", folder, Self::stores_an_object, |ports| {
            let fixed = "server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false \
                -master.peers=none -master.volumeSizeLimitMB=100 -volume.max=100 \
                -volume.minFreeSpace=0 -filer -filer.localSocket=filer.sock -s3 -s3.config=s3.json \
                -s3.localSocket=s3.sock -s3.port.iceberg=0";
            let mut arguments: Vec<_> = fixed.split(' ').map(String::from).collect();
            for (part, ports) in SEAWEEDFS_PARTS.iter().zip(ports.chunks(2)) {
                arguments.push(format!("-{part}.port={}", ports[0]));
                arguments.push(format!("-{part}.port.grpc={}", ports[1]));
            }
            arguments
        })
    }

    /// Starts `rclone serve s3` with more `flags` in an empty folder, or skips the test.
    pub fn rclone(folder: &Path, flags: &[&str]) -> Option<Self> {
        fs::create_dir_all(folder.join("data").join(BUCKET)).expect("the folder is writable");
        Self::start(
            "rclone",
            folder,
            |server| server.has_logged("Starting s3 server"),
            |ports| {
                let address = format!("--addr=127.0.0.1:{}", ports[0]);
                let key = format!("--auth-key={KEY_ID},{SECRET}");
                let fixed =
                    ["serve", "s3", "data", "--config=", "--cache-dir=cache", &address, &key];
                fixed.iter().chain(flags).map(|word| word.to_string()).collect()
            },
        )
    }

    fn start(
        name: &str,
        folder: &Path,
        is_ready: fn(&Self) -> bool,
        arguments: impl Fn(&[u16]) -> Vec<String>,
    ) -> Option<Self> {
        let paths = env::var_os("PATH").unwrap_or_default();
        let Some(program) = env::split_paths(&paths).map(|at| at.join(name)).find(|p| p.exists())
        else {
            crate::skip!("{name} is missing: PATH=$(compat/redis/s3_servers.py):$PATH");
            return None;
        };
        let keys =
            format!("[default]\naws_access_key_id={KEY_ID}\naws_secret_access_key={SECRET}\n");
        fs::write(folder.join("credentials"), keys).expect("the folder is writable");
        for _ in 0..STARTS_MAX {
            let ports = free_ports();
            let log = File::create(folder.join("log")).expect("the folder is writable");
            // The developer's own configuration must not make the server call out.
            let mut command = Command::new(&program);
            command.args(arguments(&ports)).current_dir(folder).env_clear().env("HOME", folder);
            command.stdout(log.try_clone().expect("a descriptor is free")).stderr(log);
            let child = command.spawn().expect("the program starts");
            let mut server = Self { child, ports, folder: folder.into() };
            if server.wait_until(is_ready) {
                return Some(server);
            }
        }
        panic!(
            "{name} does not start: {}",
            fs::read_to_string(folder.join("log")).unwrap_or_default()
        )
    }

    fn wait_until(&mut self, is_ready: fn(&Self) -> bool) -> bool {
        let deadline = Instant::now() + START_TIMEOUT;
        while Instant::now() < deadline && matches!(self.child.try_wait(), Ok(None)) {
            if is_ready(self) {
                return true;
            }
            thread::sleep(Duration::from_millis(100));
        }
        false
    }

    fn has_logged(&self, text: &str) -> bool {
        fs::read_to_string(self.folder.join("log")).is_ok_and(|log| log.contains(text))
    }

    /// The administrator's first object creates the bucket and its volumes.
    fn stores_an_object(&self) -> bool {
        let flags = "-q --silent --fail --noproxy * --max-time 10 --request PUT --data x \
            --aws-sigv4 aws:amz:us-east-1:s3 --header x-amz-content-sha256:UNSIGNED-PAYLOAD --user";
        let mut curl = Command::new("curl");
        curl.args(flags.split(' ')).arg(format!("{ADMIN}:{ADMIN}"));
        let url = format!("http://127.0.0.1:{}/{BUCKET}/ready", self.port());
        self.has_logged("Start Seaweed S3 API Server")
            && curl.arg(url).output().expect("curl is installed").status.success()
    }

    /// Returns the process's id, for a signal.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the port of S3, at 127.0.0.1.
    pub fn port(&self) -> u16 {
        self.ports[0]
    }

    /// Returns the address of a prefix in [`BUCKET`].
    pub fn url(&self, prefix: &str) -> String {
        format!("s3://{BUCKET}/{prefix}?endpoint=http://127.0.0.1:{}", self.port())
    }

    /// Returns a file with [`KEY_ID`] and [`SECRET`].
    pub fn credentials_file(&self) -> PathBuf {
        self.folder.join("credentials")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        // No flag of SeaweedFS moves these.
        for (part, ports) in SEAWEEDFS_PARTS.iter().zip(self.ports.chunks(2)) {
            let _ = fs::remove_file(format!("/tmp/seaweedfs-{part}-grpc-{}.sock", ports[1]));
        }
    }
}

fn free_ports() -> [u16; 8] {
    let listeners = [(); 8].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port is free"));
    listeners.each_ref().map(|listener| listener.local_addr().expect("it is bound").port())
}

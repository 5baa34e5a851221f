//! What a session connects to, and the options that choose it.

use std::env;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use squall_client::resp_client::open_stream;

use crate::cli::Cluster;
use crate::cli::remote::{
    Address, Connection, Login, LoginRefused, RedisUrl, Remote, Socket, TlsOptions,
};

/// The first of these that is set has the password. redis-cli reads the second.
const PASSWORD_VARIABLES: [&str; 2] = ["KVCTL_PASSWORD", "REDISCLI_AUTH"];

#[derive(clap::Args)]
#[command(next_help_heading = "Connection")]
pub struct TargetOptions {
    /// Connect to this server instead of using the configuration file:
    /// redis://USER:PASSWORD@HOST:PORT/DB, rediss://… for TLS, or unix:///PATH. Only the host is
    /// required.
    #[arg(short, long, value_name = "URL", global = true, conflicts_with = "file")]
    pub url: Option<String>,
    /// Log in as this user.
    #[arg(long, value_name = "NAME", global = true)]
    pub user: Option<String>,
    /// A file with the password for --url or --user; by default it is read from the environment
    /// variable KVCTL_PASSWORD or REDISCLI_AUTH. `import --from` and `export --to` ignore
    /// KVCTL_PASSWORD.
    #[arg(long, value_name = "FILE", global = true)]
    pub password_file: Option<PathBuf>,
    /// Use this database instead of 0.
    #[arg(long, value_name = "INDEX", global = true)]
    pub db: Option<u64>,
    #[command(flatten)]
    pub tls: TlsOptions,
}

impl TargetOptions {
    /// Returns the server of `--url`. The other options override the parts of the URL.
    pub fn remote(&self) -> Result<Option<Remote>> {
        let Some(url) = &self.url else { return Ok(None) };
        let mut url = RedisUrl::parse(url)?;
        let is_encrypted = matches!(url.address, Address::Tls(_));
        ensure!(is_encrypted || self.tls.is_empty(), "--cacert and --cert need a rediss:// URL");
        url.login = self.complete(url.login)?;
        Ok(Some(Remote { url, tls: self.tls.clone() }))
    }

    /// Returns the server of `import --from` or `export --to`, to which the options then apply.
    pub fn other_server(&self, url: &str) -> Result<Remote> {
        let mut url = RedisUrl::parse(url)?;
        let is_encrypted = matches!(url.address, Address::Tls(_));
        ensure!(is_encrypted || self.tls.is_empty(), "--cacert and --cert need a rediss:// URL");
        ensure!(
            url.login.database.unwrap_or(0) == 0,
            "all databases are migrated, so the URL must not name one"
        );
        // `KVCTL_PASSWORD` is the cluster's, which the other server must not receive.
        let from_environment = || Some(env::var_os("REDISCLI_AUTH")?.into_vec().into());
        let Login { user, password, .. } = url.login;
        url.login = Login {
            user: self.user.clone().map(Bytes::from).or(user),
            password: self.password_in_file()?.or(password).or_else(from_environment),
            database: None,
        };
        Ok(Remote { url, tls: self.tls.clone() })
    }

    /// Returns the login at the nodes of the file, whose password is that of the default user.
    pub fn login_at(&self, cluster: &Cluster) -> Result<Login> {
        ensure!(
            self.tls.is_empty(),
            "--cacert and --cert need --url; the configuration file has its own TLS settings"
        );
        if self.user.is_some() || self.password_file.is_some() {
            return self.complete(Login::default());
        }
        let password = cluster.password().map(Bytes::copy_from_slice);
        Ok(Login { user: None, password, database: self.db })
    }

    fn complete(&self, login: Login) -> Result<Login> {
        let from_environment = || {
            let mut values = PASSWORD_VARIABLES.into_iter().filter_map(env::var_os);
            values.find(|value| !value.is_empty()).map(|value| value.into_vec().into())
        };
        Ok(Login {
            user: self.user.clone().map(Bytes::from).or(login.user),
            password: self.password_in_file()?.or(login.password).or_else(from_environment),
            database: self.db.or(login.database),
        })
    }

    fn password_in_file(&self) -> Result<Option<Bytes>> {
        let Some(path) = &self.password_file else { return Ok(None) };
        let text = std::fs::read_to_string(path)
            .with_context(|| format!("cannot read the password from {}", path.display()))?;
        Ok(Some(text.trim_end_matches(['\r', '\n']).to_owned().into()))
    }
}

pub enum Target {
    /// The nodes of the file.
    Cluster {
        cluster: Box<Cluster>,
        /// The index of the node to try first.
        next: usize,
    },
    Server(Remote),
}

impl Target {
    /// Connects to the server, or to the next node that is reachable.
    pub fn connect(&mut self, login: &Login, timeout: Duration) -> Result<Connection> {
        let (config, next) = match self {
            Self::Server(remote) => return remote.connect_as(login, timeout),
            Self::Cluster { cluster, next } => (&cluster.config, next),
        };
        let mut last_error = anyhow!("the cluster has no nodes");
        for _ in 0..config.nodes.len() {
            let address = config.nodes[*next % config.nodes.len()].redis_address();
            let connection = open_stream(address, config.settings.tls.as_ref(), timeout)
                .map_err(anyhow::Error::from)
                .and_then(|stream| Connection::open(Socket::Tcp(stream), login, timeout));
            match connection.with_context(|| format!("cannot use {address}")) {
                Err(error) if !error.is::<LoginRefused>() => last_error = error,
                result => return result,
            }
            *next += 1;
        }
        Err(last_error)
    }

    /// Makes the next connection try another node first.
    pub fn advance(&mut self) {
        if let Self::Cluster { next, .. } = self {
            *next += 1;
        }
    }
}

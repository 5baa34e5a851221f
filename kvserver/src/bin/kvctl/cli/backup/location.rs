//! The options that name an archive and its keys. Keys are never arguments, which others can see.
//!
//! The configuration file may have all three. Its keys serve only for its own archive.

use std::path::PathBuf;

use anyhow::{Result, bail};
use squall_archive::envelope::Key;
use squall_archive::{Archive, Lineage, bucket};
use squall_client::config::ConfigFile;

const URL_VARIABLE: &str = "SQUALL_BACKUP_URL";

/// The configuration file, which most subcommands for archives can do without.
pub type ConfigResult = Result<ConfigFile>;

#[derive(clap::Args)]
#[command(next_help_heading = "Credentials")]
pub struct Keys {
    /// A file with the archive's encryption key, as `openssl rand -hex 32` writes it. By default
    /// the setting backup_key_file, or the key in the environment variable SQUALL_BACKUP_KEY;
    /// without any, there is no encryption.
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// A file with S3 credentials, in the format of ~/.aws/credentials. By default the setting
    /// backup_credentials_file, or the environment variables AWS_ACCESS_KEY_ID,
    /// AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN.
    #[arg(long, value_name = "FILE")]
    credentials_file: Option<PathBuf>,
}

/// An archive's address, with all that opens it.
pub struct Access {
    url: String,
    /// Its file is read once, because it may be a pipe: `--key-file <(pass show backup)`.
    key: Option<Key>,
    credentials_file: Option<PathBuf>,
}

impl Keys {
    pub fn has_default_archive(file: &ConfigResult) -> bool {
        default_url(file).is_some()
    }

    /// `url` is the one of the command line.
    pub fn access(&self, url: Option<&str>, file: &ConfigResult) -> Result<Access> {
        let Some(url) = url.map(str::to_owned).or_else(|| default_url(file)) else {
            let cause = file.as_ref().err().map(|error| format!(" ({error})")).unwrap_or_default();
            bail!(
                "name the archive: on the command line, in {URL_VARIABLE}, or as backup_url in the \
                 configuration file{cause}"
            );
        };
        let settings = file.as_ref().ok().map(|file| &file.server);
        let is_same = |own: &String| identity(own) == identity(&url);
        let own = settings.filter(|settings| settings.backup_url.as_ref().is_none_or(is_same));
        let key = match self.key_file.as_ref().or(own.and_then(|it| it.backup_key_file.as_ref())) {
            Some(file) => Some(Key::from_file(file)?),
            None => Key::from_environment()?,
        };
        let of_file = own.and_then(|settings| settings.backup_credentials_file.clone());
        Ok(Access { url, key, credentials_file: self.credentials_file.clone().or(of_file) })
    }
}

/// Returns a URL without the options that leave it the same archive.
fn identity(url: &str) -> (&str, Option<&str>) {
    let (path, options) = url.split_once('?').unwrap_or((url, ""));
    (path.trim_end_matches('/'), options.split('&').find(|it| it.starts_with("endpoint=")))
}

fn default_url(file: &ConfigResult) -> Option<String> {
    let of_file = || file.as_ref().ok()?.server.backup_url.clone();
    std::env::var(URL_VARIABLE).ok().filter(|url| !url.is_empty()).or_else(of_file)
}

impl Access {
    /// Refuses to write plain text where the file asks for encryption.
    pub fn check_encryption(&self, file: &ConfigResult) -> Result<()> {
        let of_file = file.as_ref().ok().and_then(|file| file.server.backup_key_file.as_ref());
        match of_file.filter(|_| self.key.is_none()) {
            Some(path) => bail!(
                "this archive is not the file's backup_url, so it would not be encrypted; add \
                 --key-file {}",
                path.display()
            ),
            None => Ok(()),
        }
    }

    /// Makes no request.
    pub fn open(&self) -> Result<Archive> {
        let bucket = bucket::open(&self.url, self.credentials_file.as_deref())?;
        Ok(Archive::new(bucket, self.key.clone()))
    }
}

#[derive(clap::Args)]
#[command(next_help_heading = "Archive")]
pub struct Location {
    /// The archive: s3://BUCKET/PREFIX or file:///PATH. By default the environment variable
    /// SQUALL_BACKUP_URL, or the setting backup_url.
    #[arg(long, value_name = "URL")]
    pub from: Option<String>,
    /// The id of the cluster, if the archive holds backups of several clusters.
    #[arg(long, value_name = "ID", value_parser = |id: &str| u128::from_str_radix(id, 16))]
    cluster: Option<u128>,
    #[command(flatten)]
    keys: Keys,
}

impl Location {
    /// Lists the archive.
    pub fn open(&self, file: &ConfigResult) -> Result<(Archive, Lineage)> {
        let archive = self.keys.access(self.from.as_deref(), file)?.open()?;
        let lineage = archive.lineage(self.cluster)?;
        Ok((archive, lineage))
    }
}

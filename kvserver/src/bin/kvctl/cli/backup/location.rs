//! The options that name an archive and its keys. Keys are never arguments, which others can see.

use std::path::PathBuf;
use std::sync::OnceLock;

use anyhow::Result;
use squall_archive::envelope::Key;
use squall_archive::{Archive, Lineage, bucket};

#[derive(clap::Args)]
#[command(next_help_heading = "Credentials")]
pub struct Keys {
    /// A file with the archive's encryption key, as `openssl rand -hex 32` writes it. By default
    /// the key is read from the environment variable SQUALL_BACKUP_KEY; without either, there is no
    /// encryption.
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// A file with S3 credentials, in the format of ~/.aws/credentials. By default they are read
    /// from the environment variables AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and
    /// AWS_SESSION_TOKEN.
    #[arg(long, value_name = "FILE")]
    credentials_file: Option<PathBuf>,
    /// The key file is read once, because it may be a pipe: `--key-file <(pass show backup)`.
    #[arg(skip)]
    key_of_file: OnceLock<Key>,
}

impl Keys {
    /// Makes no request.
    pub fn open(&self, url: &str) -> Result<Archive> {
        let key = match (self.key_of_file.get(), &self.key_file) {
            (Some(key), _) => Some(key.clone()),
            (None, Some(file)) => {
                let key = Key::from_file(file)?;
                Some(self.key_of_file.get_or_init(|| key).clone())
            }
            (None, None) => Key::from_environment()?,
        };
        Ok(Archive::new(bucket::open(url, self.credentials_file.as_deref())?, key))
    }
}

#[derive(clap::Args)]
#[command(next_help_heading = "Archive")]
pub struct Location {
    /// The archive: s3://BUCKET/PREFIX or file:///PATH.
    #[arg(long, value_name = "URL")]
    from: String,
    /// The id of the cluster, if the archive holds backups of several clusters.
    #[arg(long, value_name = "ID", value_parser = |id: &str| u128::from_str_radix(id, 16))]
    cluster: Option<u128>,
    #[command(flatten)]
    keys: Keys,
}

impl Location {
    /// Lists the archive.
    pub fn open(&self) -> Result<(Archive, Lineage)> {
        let archive = self.keys.open(&self.from)?;
        let lineage = archive.lineage(self.cluster)?;
        Ok((archive, lineage))
    }
}

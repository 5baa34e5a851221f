//! The access keys: from a file in AWS's format, or from the environment, and from nowhere else.

use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rusty_s3::Credentials;

use super::Environment;
use crate::bucket::BucketError;
use crate::text;

/// The current keys, and where they come from.
pub(super) struct Keys {
    /// `None` for the environment.
    profile: Option<Profile>,
    last: Mutex<Credentials>,
}

impl Keys {
    /// Prefers `file`, then the keys in the environment, then AWS's usual file.
    pub(super) fn find(file: Option<&Path>, environment: Environment) -> Result<Self, BucketError> {
        Self::find_source(file, environment).map_err(|reason| BucketError::Credentials { reason })
    }

    fn find_source(file: Option<&Path>, environment: Environment) -> Result<Self, String> {
        let (id, secret) = (environment("AWS_ACCESS_KEY_ID"), environment("AWS_SECRET_ACCESS_KEY"));
        if file.is_none() && (id.is_some() || secret.is_some()) {
            let keys = assemble(id, secret, environment("AWS_SESSION_TOKEN"))
                .ok_or("set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")?;
            return Ok(Self { profile: None, last: Mutex::new(keys) });
        }
        let in_home = || Some(Path::new(&environment("HOME")?).join(".aws/credentials"));
        let path = file
            .map(PathBuf::from)
            .or_else(|| environment("AWS_SHARED_CREDENTIALS_FILE").map(PathBuf::from))
            .or_else(|| in_home().filter(|path| path.exists()))
            .ok_or("set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or name a credentials file")?;
        let name = environment("AWS_PROFILE").unwrap_or_else(|| "default".into());
        let profile = Profile { path, name };
        Ok(Self { last: Mutex::new(profile.read()?), profile: Some(profile) })
    }

    /// Reads the file again, because temporary keys rotate. That costs far less than a request.
    pub(super) fn current(&self) -> Credentials {
        match self.profile.as_ref().map(Profile::read) {
            Some(Ok(keys)) => *self.last.lock() = keys,
            // A program may be rewriting the file.
            Some(Err(reason)) => log::warn!("the previous S3 credentials stay in use: {reason}"),
            None => {}
        }
        self.last.lock().clone()
    }
}

/// A section of a credentials file.
struct Profile {
    path: PathBuf,
    name: String,
}

impl Profile {
    fn read(&self) -> Result<Credentials, String> {
        let (path, name) = (self.path.display(), &self.name);
        // A second read of a pipe finds nothing, or waits for ever.
        if self.path.metadata().is_ok_and(|metadata| !metadata.is_file()) {
            return Err(format!(
                "{path} must be a regular file, because it is read for each request; a program \
                 can pass keys in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
            ));
        }
        let text =
            text::read(&self.path).map_err(|error| format!("cannot read {path}: {error}"))?;
        parse(&text, name).ok_or_else(|| {
            format!("{path} lacks aws_access_key_id or aws_secret_access_key below [{name}]")
        })
    }
}

/// Lines before any section count as `[default]`, so a file of environment variables works, too.
fn parse(text: &str, profile: &str) -> Option<Credentials> {
    let (mut section, mut id, mut secret, mut token) = ("default", None, None, None);
    for line in text.split(['\r', '\n']).map(without_comment) {
        if let Some(name) = line.strip_prefix('[').and_then(|line| line.strip_suffix(']')) {
            section = name.strip_prefix("profile ").unwrap_or(name).trim();
        } else if let Some((name, value)) = line.split_once('=').filter(|_| section == profile) {
            let slot = match name.trim_start_matches("export ").trim().to_lowercase().as_str() {
                "aws_access_key_id" => &mut id,
                "aws_secret_access_key" => &mut secret,
                "aws_session_token" => &mut token,
                _ => continue,
            };
            *slot = Some(text::unquote(value).to_owned()).filter(|value| !value.is_empty());
        }
    }
    assemble(id, secret, token)
}

/// A comment starts with `#` or `;`, at the start of a line or after white space.
fn without_comment(line: &str) -> &str {
    let starts_word = |at: &usize| line[..*at].chars().last().is_none_or(char::is_whitespace);
    let start = line.match_indices(['#', ';']).map(|(at, _)| at).find(starts_word);
    line[..start.unwrap_or(line.len())].trim()
}

fn assemble(
    id: Option<String>,
    secret: Option<String>,
    token: Option<String>,
) -> Option<Credentials> {
    Some(match token {
        Some(token) => Credentials::new_with_token(id?, secret?, token),
        None => Credentials::new(id?, secret?),
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn file_has_profiles_comments_and_tokens() {
        let text = "; a\r\n[default]\r\naws_access_key_id=a # b\r\naws_secret_access_key = s#/+\r\n\
            [profile b] # c\nAWS_ACCESS_KEY_ID = \"b\"\naws_secret_access_key=t\n\
            aws_session_token = u==\n[half]\naws_access_key_id=c\naws_secret_access_key=\n";
        assert_eq!(parse(text, "default"), Some(Credentials::new("a", "s#/+")));
        assert_eq!(parse(text, "b"), Some(Credentials::new_with_token("b", "t", "u==")));
        assert_eq!((parse(text, "half"), parse(text, "other")), (None, None));
        let text = "export AWS_ACCESS_KEY_ID=a\rAWS_SECRET_ACCESS_KEY='s'";
        assert_eq!(parse(text, "default"), Some(Credentials::new("a", "s")));
    }

    #[test]
    fn file_that_cannot_be_read_again_is_refused() {
        let profile = Profile { path: "/dev/null".into(), name: "default".into() };
        assert!(profile.read().is_err_and(|reason| reason.contains("must be a regular file")));
    }

    #[test]
    fn sources_have_an_order() {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir(home.path().join(".aws")).unwrap();
        let [usual, shared, named] = [".aws/credentials", "shared", "named"].map(|name| {
            let text = format!("[p]\naws_access_key_id={name}\naws_secret_access_key=s");
            fs::write(home.path().join(name), text).unwrap();
            home.path().join(name)
        });
        let variables = [
            ("HOME", home.path().to_str().unwrap()),
            ("AWS_PROFILE", "p"),
            ("AWS_SHARED_CREDENTIALS_FILE", shared.to_str().unwrap()),
            ("AWS_ACCESS_KEY_ID", "variable"),
            ("AWS_SECRET_ACCESS_KEY", "s"),
        ];
        let id = |file, count: usize| {
            let get = |name: &str| Some(variables[..count].iter().find(|v| v.0 == name)?.1.into());
            Keys::find_source(file, &get).map(|keys| keys.current().key().to_owned())
        };
        assert!(id(None, 0).unwrap_err().contains("name a credentials file"));
        assert!(id(None, 1).unwrap_err().starts_with(usual.to_str().unwrap()));
        assert_eq!(id(None, 2).unwrap(), ".aws/credentials");
        assert_eq!(id(None, 3).unwrap(), "shared");
        assert!(id(None, 4).unwrap_err().contains("set both"));
        assert_eq!(id(None, 5).unwrap(), "variable");
        assert_eq!(id(Some(&named), 5).unwrap(), "named");
    }
}

//! The keys of passwords and certificates, and the files that they name. `validate.rs` calls it.
//!
//! Credentials change in three rolling restarts: the nodes accept the new form, then send it, then
//! refuse the old one. [`Settings`] has what a node or client sends, and [`Transition`] what else
//! a node accepts. `Tls` has its own mode, which holds for every port.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use squall_rpc::tls::{Demand, Mode, NameField, Tls, UserAuth};

use super::given::Given;
use super::problem::{Problem, Problems};
use super::raw::RawSetting;
use super::{Password, Settings};

pub(super) const KEYS: [&str; 12] = [
    "password",
    "password_file",
    "second_password",
    "second_password_file",
    "password_mode",
    "tls_certificate",
    "tls_key",
    "tls_ca_certificate",
    "tls_mode",
    "tls_auth_clients",
    "tls_auth_clients_user",
    "tls_client_ca_certificate",
];
/// These can only be loaded together.
const TLS_FILES: [&str; 3] = ["tls_certificate", "tls_key", "tls_ca_certificate"];
/// Leaves room for a byte order mark and line ends.
const PASSWORD_FILE_BYTES_MAX: u64 = 2 * Password::BYTES_MAX as u64;

/// What a node accepts besides the credentials that it sends. By default nothing.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Transition {
    /// They grant what the password of [`Settings`] grants.
    pub passwords: Vec<Password>,
    /// Whether the node also admits those that a node without a password admits.
    pub is_password_optional: bool,
    /// The keys that make the node less strict.
    pub keys: Vec<String>,
}

impl Transition {
    /// Returns whether a password is being set, changed or removed.
    pub fn changes_password(&self) -> bool {
        self.is_password_optional || !self.passwords.is_empty()
    }

    /// Returns the further ids that the RPC handshake accepts.
    pub fn handshake_ids(&self, settings: &Settings) -> Vec<[u8; 16]> {
        let accepted = self.passwords.iter().map(Some);
        let accepted = accepted.chain(self.is_password_optional.then_some(None));
        accepted.map(|password| settings.handshake_id_with(password)).collect()
    }
}

/// Reads the credentials of one file.
pub(super) struct Reader<'a> {
    pub given: &'a Given,
    /// Paths are relative to it.
    pub folder: &'a Path,
    pub problems: &'a mut Problems,
}

impl Reader<'_> {
    /// Stores the password and the certificates in `settings`.
    pub fn read(&mut self, settings: &mut Settings) -> Transition {
        let mut transition = Transition::default();
        settings.password = self.password("password", "password_file");
        transition.passwords.extend(self.password("second_password", "second_password_file"));
        let password_mode = self.mode("password_mode");
        transition.is_password_optional = password_mode != Mode::Require;
        if password_mode == Mode::Allow {
            transition.passwords.extend(settings.password.take());
        }
        let tls_mode = self.mode("tls_mode");
        let user_auth = self.user_auth();
        let user_auth = self.problems.keep(user_auth).unwrap_or_default();
        let tls = self.load_tls();
        let tls = self.problems.keep(tls).flatten();
        settings.tls = tls.map(|tls| tls.with_mode(tls_mode).with_user_auth(user_auth));

        let passwords = &["password", "password_file"][..];
        for (name, is_lenient, needed) in [
            ("second_password", true, passwords),
            ("second_password_file", true, passwords),
            ("password_mode", password_mode != Mode::Require, passwords),
            ("tls_mode", tls_mode != Mode::Require, &TLS_FILES),
            ("tls_auth_clients", false, &TLS_FILES),
            ("tls_auth_clients_user", false, &TLS_FILES),
            ("tls_client_ca_certificate", false, &TLS_FILES),
        ] {
            let Some(setting) = self.given.of_cluster(name) else { continue };
            if !needed.iter().any(|name| self.given.of_cluster(name).is_some()) {
                self.problems.add(setting.problem(format!("needs {}; set it too", needed[0])));
            } else if is_lenient {
                transition.keys.push(name.to_owned());
            }
        }
        transition
    }

    /// Returns the password that one of the two keys gives.
    fn password(&mut self, key: &str, file_key: &str) -> Option<Password> {
        let length = format!("a password has 1 to {} bytes", Password::BYTES_MAX);
        let password = match (self.given.of_cluster(key), self.given.of_cluster(file_key)) {
            (None, None) => return None,
            (Some(setting), None) => Password::new(&setting.value)
                .ok_or_else(|| setting.problem(format!("{length}; remove the line to have none"))),
            (None, Some(file)) => self.read_line(file).and_then(|line| {
                Password::new(&line)
                    .ok_or_else(|| file.problem(format!("{length}; write one into the file")))
            }),
            (Some(setting), Some(file)) => {
                Err(file.problem(format!("line {} sets {key} too; remove one", setting.line)))
            }
        };
        self.problems.keep(password)
    }

    /// Reads the only line of a file. No message has its name, which may be the password itself.
    fn read_line(&mut self, file: &RawSetting) -> Result<String, Problem> {
        let mut text = String::new();
        File::open(self.folder.join(&file.value))
            .and_then(|opened| opened.take(PASSWORD_FILE_BYTES_MAX).read_to_string(&mut text))
            .map_err(|error| {
                file.problem(format!(
                    "cannot read the file: {error}; it must be UTF-8, and a relative path starts \
                     in the configuration's directory{}",
                    file.invisible_cause()
                ))
            })?;
        let line = text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
        if line.contains(['\r', '\n', '\0']) {
            return Err(file.problem("the file must have only the password, on one line in UTF-8"));
        }
        if line.trim() != line {
            let doubt = "the spaces at the start or end of the file are part of the password";
            self.problems.warnings.push(file.problem(doubt));
        }
        Ok(line.to_owned())
    }

    /// The password has the modes of TLS: a node accepts peers with and without it, and sends it
    /// from `prefer` on.
    fn mode(&mut self, key: &str) -> Mode {
        let Some(setting) = self.given.of_cluster(key) else { return Mode::Require };
        match setting.value.to_ascii_lowercase().as_str() {
            "allow" => Mode::Allow,
            "prefer" => Mode::Prefer,
            "require" => Mode::Require,
            _ => {
                self.problems.add(setting.malformed("write `allow`, `prefer` or `require`"));
                Mode::Require
            }
        }
    }

    /// Reads what the Redis ports request of a client's certificate. The values are Redis's.
    fn user_auth(&self) -> Result<UserAuth, Problem> {
        let name = match self.given.of_cluster("tls_auth_clients_user") {
            None => None,
            Some(setting) => match setting.value.to_ascii_lowercase().as_str() {
                "off" => None,
                "cn" => Some(NameField::CommonName),
                "uri" => Some(NameField::Uri),
                _ => return Err(setting.malformed("write `CN`, `URI` or `off`")),
            },
        };
        let certificate = match self.given.of_cluster("tls_auth_clients") {
            None if name.is_some() => Demand::Optional,
            None => Demand::No,
            Some(setting) => match setting.value.to_ascii_lowercase().as_str() {
                "no" if name.is_some() => {
                    return Err(setting.problem(
                        "tls_auth_clients_user needs a certificate; write `optional` or `yes`",
                    ));
                }
                "no" => Demand::No,
                "optional" => Demand::Optional,
                "yes" => Demand::Yes,
                _ => return Err(setting.malformed("write `no`, `optional` or `yes`")),
            },
        };
        match self.given.of_cluster("tls_client_ca_certificate") {
            Some(setting) if certificate == Demand::No => Err(setting.problem(
                "no client is asked for a certificate; set tls_auth_clients or \
                 tls_auth_clients_user",
            )),
            _ => Ok(UserAuth { certificate, name }),
        }
    }

    /// Loads the certificates, if the file names them.
    fn load_tls(&self) -> Result<Option<Tls>, Problem> {
        let files = TLS_FILES.map(|name| self.given.of_cluster(name));
        let Some(first) = files.into_iter().flatten().next() else { return Ok(None) };
        let [Some(certificate), Some(key), Some(authority)] = files else {
            let keys = TLS_FILES.join(", ");
            return Err(first.problem(format!("encryption needs all three of {keys}")));
        };
        let path = |file: &RawSetting| self.folder.join(&file.value);
        let of_clients = self.given.of_cluster("tls_client_ca_certificate");
        let loaded = Tls::load_with_client_authority(
            &path(certificate),
            &path(key),
            &path(authority),
            of_clients.map(path).as_deref(),
        );
        let tls = loaded.map_err(|error| {
            let mut files = [key, authority].into_iter().chain(of_clients);
            let at_fault = files.find(|file| path(file) == error.path());
            at_fault.unwrap_or(certificate).malformed(error.to_string())
        })?;
        Ok(Some(tls))
    }
}

//! Logs a client in by a name in its TLS certificate, as `tls-auth-clients-user` does in Redis.
//!
//! The first name of an enabled user counts, whatever that user's passwords are. Without one, the
//! client is like any other. The node may need a leader to tell: until then the client has no user,
//! and each of its commands tries again.

use squall_kvserver_core::store::users::DEFAULT_USER;
use squall_resp::Frame;

use super::Connection;
use crate::clients::Proof;
use crate::shared::audit::Outcome;

impl Connection<'_> {
    /// Follows the TLS handshake.
    #[inline(never)] // Its frame would deepen the stack of every connection.
    pub fn present_certificate(&mut self) {
        let field = self.front.options().tls.as_ref().and_then(|tls| tls.user_auth().name);
        let (Some(field), Some(stream)) = (field, &self.client.stream) else { return };
        let names = stream.peer_names(field);
        if names.is_empty() {
            return;
        }
        self.end_login();
        self.certificate_names = names.into();
        // Without a leader this would wait, and delay an `AUTH` that needs none.
        if self.certified_user().is_some() || self.front.cluster.status.has_leader() {
            // The first command gets the error.
            _ = self.log_in_by_certificate();
        }
    }

    /// Makes the login that the certificate is still owed, if there is one.
    #[cold]
    pub fn log_in_by_certificate(&mut self) -> Result<(), Frame> {
        let Some(last_name) = self.certificate_names.last().cloned() else { return Ok(()) };
        let access = &self.front.shared.access;
        // This node's copy may lack a new user, or still have a deleted one.
        if self.certified_user().is_none() {
            self.load_users()?;
        } else if !access.is_confirmed(self.session.received) {
            self.try_fetch_users();
        }
        let Some(name) = self.certified_user() else {
            self.certificate_names = Box::default();
            // `kvctl` presents a node's certificate, and then logs in with a password.
            if !self.has_node_certificate() {
                access.log_refused_certificate(&self.client, &last_name);
                self.audit_certificate(&last_name, Outcome::Refused("NOUSER".into()));
            }
            _ = self.log_in(DEFAULT_USER, Proof::Nothing);
            return Ok(());
        };
        let result = self.log_in(&name, Proof::Certificate);
        self.audit_certificate(&name, result.as_ref().map_or_else(Outcome::of, |()| Outcome::Ok));
        result
    }

    fn has_node_certificate(&self) -> bool {
        let encrypted = self.client.stream.as_ref().zip(self.front.options().tls.as_ref());
        encrypted.is_some_and(|(stream, tls)| stream.has_node_certificate(tls))
    }

    fn certified_user(&self) -> Option<Vec<u8>> {
        let users = self.front.shared.access.users();
        let is_enabled = |name: &&Vec<u8>| users.get(name).is_some_and(|user| user.is_enabled());
        self.certificate_names.iter().find(is_enabled).cloned()
    }
}

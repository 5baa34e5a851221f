//! The password of a cluster.

use std::fmt;
use std::hint::black_box;

/// A password that `Debug` hides and that is compared in constant time.
#[derive(Clone)]
pub struct Password(Box<[u8]>);

impl Password {
    /// The maximum length: the most that an unauthenticated client may send.
    pub const BYTES_MAX: usize = 16 * 1024;

    /// Returns `None` if `password` is empty or longer than 16 KiB.
    pub fn new(password: &str) -> Option<Self> {
        (1..=Self::BYTES_MAX).contains(&password.len()).then(|| Self(password.as_bytes().into()))
    }

    /// Compares with `guess`, in a time that depends only on the length of `guess`.
    pub fn matches(&self, guess: &[u8]) -> bool {
        let mut difference = u8::from(guess.len() != self.0.len());
        for (index, byte) in guess.iter().enumerate() {
            // Without this the compiler may stop at the first difference.
            difference = black_box(difference | (byte ^ self.0[index % self.0.len()]));
        }
        difference == 0
    }

    /// Returns the bytes, for a client that must send them.
    pub fn expose(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Password(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_password_matches() {
        let password = Password::new("secret").unwrap();
        assert!(password.matches(b"secret"));
        for guess in ["", "s", "secre", "secreT", "secret1", "secretsecret", "Secret"] {
            assert!(!password.matches(guess.as_bytes()), "{guess:?}");
        }
        assert!(Password::new("").is_none());
        assert!(Password::new(&"x".repeat(Password::BYTES_MAX + 1)).is_none());
    }

    #[test]
    fn it_is_not_shown() {
        assert_eq!(format!("{:?}", Password::new("secret")), "Some(Password(…))");
    }
}

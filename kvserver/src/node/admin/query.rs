//! The parameters after the `?` of a request's path. They are not percent-decoded.

#[derive(Clone, Copy)]
pub(super) struct Query<'a>(&'a str);

impl<'a> Query<'a> {
    /// Splits a path into the page and its parameters.
    pub fn split(path: &'a str) -> (&'a str, Self) {
        let (page, query) = path.split_once('?').unwrap_or((path, ""));
        (page, Self(query))
    }

    /// Returns the value of a parameter; empty if it has no `=`.
    pub fn value(self, key: &str) -> Option<&'a str> {
        self.values(key).next()
    }

    /// Returns the items of a parameter that may be repeated, or have a list with commas.
    pub fn list(self, key: &str) -> impl Iterator<Item = &'a str> {
        self.values(key).flat_map(|value| value.split(','))
    }

    fn values(self, key: &str) -> impl Iterator<Item = &'a str> {
        let pairs = self.0.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        pairs.filter(move |(name, _)| *name == key).map(|(_, value)| value)
    }

    /// Whether a parameter is present and not 0.
    pub fn has(self, key: &str) -> bool {
        self.value(key).is_some_and(|value| value != "0")
    }

    /// Parses a parameter from 1 to `max`. The error is the response's body.
    pub fn number(self, key: &str, default: u64, max: u64) -> Result<u64, String> {
        let Some(text) = self.value(key) else { return Ok(default) };
        let number = text.parse().ok().filter(|number| (1..=max).contains(number));
        number.ok_or_else(|| {
            format!("{key} is a number from 1 to {max}, not \"{}\"\n", text.escape_debug())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_a_query_are_found() {
        for (path, wanted) in [
            ("/fibers", false),
            ("/fibers?backtraces", true),
            ("/fibers?backtraces=1", true),
            ("/fibers?x=1&backtraces=yes", true),
            ("/fibers?backtraces=0", false),
            ("/fibers?nobacktraces=1", false),
        ] {
            assert_eq!(Query::split(path).1.has("backtraces"), wanted, "{path}");
        }
    }

    #[test]
    fn numbers_of_a_query_are_checked() {
        let seconds = |query: &str| {
            Query::split(&format!("/debug/profile{query}")).1.number("seconds", 10, 600)
        };
        assert_eq!(seconds(""), Ok(10));
        assert_eq!(seconds("?folded=1&seconds=600"), Ok(600));
        for wrong in ["?seconds=0", "?seconds=601", "?seconds", "?seconds=-1", "?seconds=1e3"] {
            assert!(
                seconds(wrong).is_err_and(|problem| problem.contains("from 1 to 600")),
                "{wrong}"
            );
        }
    }
}

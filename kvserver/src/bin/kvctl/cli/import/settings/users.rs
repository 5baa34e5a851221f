//! Plans the directives that decide who may do what. Each user becomes one `ACL SETUSER`, with
//! hashes in place of its passwords.

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use ring::digest::{SHA256, digest};

use super::directives::{Directive, last};
use super::plan::{Outcome, Plan};
use crate::cli::import::DEFAULT_DATABASE;
use crate::cli::{Command, ScratchStore};

/// The keys that this file handles.
pub const KEYS: [&str; 5] =
    ["acl-pubsub-default", "aclfile", "rename-command", "requirepass", "user"];

const DEFAULT_USER: &str = "default";
const LOCKED_OUT: &str = "`kvctl watch`, `slowlog` and `bench` log in as the user default";

/// A rule of `ACL SETUSER`.
type Rule = Vec<u8>;

/// `password` is the one in the nodes' file.
pub fn plan(
    directives: &[Directive],
    password: Option<&[u8]>,
    store: &mut dyn ScratchStore,
    plan: &mut Plan,
) -> Result<()> {
    let with_key = |key| directives.iter().filter(move |directive| directive.key == key);
    let channels = last(directives, "acl-pubsub-default");
    let has_all_channels = channels.is_some_and(|d| d.text().eq_ignore_ascii_case("allchannels"));
    let mut planner = Planner { store, plan, password, has_all_channels, denials: Vec::new() };
    if let Some(directive) = channels.filter(|_| has_all_channels) {
        let text = "the imported users have all channels; a later one needs `allchannels`";
        planner.plan.add(directive, Outcome::Open, text);
    }
    for directive in with_key("rename-command") {
        planner.deny_renamed(directive)?;
    }
    let mut names = BTreeSet::new();
    for directive in with_key("user") {
        let name = &directive.arguments[0];
        ensure!(names.insert(&name[..]), "{}: an earlier line has this user", directive.place);
        planner.set_user(directive)?;
    }
    let has_default = names.contains(DEFAULT_USER.as_bytes());
    match last(directives, "requirepass") {
        Some(directive) if has_default => {
            planner.plan.add(directive, Outcome::Needless, "the line of the user default decides");
        }
        Some(directive) => planner.require_password(directive)?,
        None => {}
    }
    if !has_default && !planner.denials.is_empty() {
        planner.plan.commands.push(set_user(DEFAULT_USER.as_bytes(), &planner.denials));
    }
    Ok(())
}

struct Planner<'a> {
    store: &'a mut dyn ScratchStore,
    plan: &'a mut Plan,
    password: Option<&'a [u8]>,
    /// Users and selectors start with all channels, as before Redis 7.
    has_all_channels: bool,
    /// A rule against each renamed command.
    denials: Vec<Rule>,
}

impl Planner<'_> {
    /// The new name is a secret, so no message has it.
    fn deny_renamed(&mut self, directive: &Directive) -> Result<()> {
        let [name, new_name] = &directive.arguments[..] else {
            bail!("{}: rename-command takes two names", directive.place)
        };
        let name = String::from_utf8_lossy(name).to_ascii_lowercase();
        let rule = format!("-{name}").into_bytes();
        if self.lacks_command(&rule) {
            self.plan.add(directive, Outcome::Needless, format!("there is no command {name}"));
            return Ok(());
        }
        self.denials.push(rule);
        let text = format!("{name}: denied to the user default and the imported users");
        self.plan.add(directive, Outcome::Cluster, text);
        if name == "config" {
            let text = "`kvctl log-level` and `kvctl export --to` need CONFIG; to allow it, run \
                        `kvctl exec ACL SETUSER default +config`";
            self.plan.add(directive, Outcome::Open, text);
        }
        if !new_name.is_empty() {
            let text = format!("{name} has no second name; give a user +{name} instead");
            self.plan.add(directive, Outcome::Open, text);
        }
        Ok(())
    }

    fn require_password(&mut self, directive: &Directive) -> Result<()> {
        let password = directive.value()?;
        if password.is_empty() {
            self.plan.add(directive, Outcome::Needless, "it is turned off");
            return Ok(());
        }
        let rules = self.default_passwords(directive, vec![hash_rule(b'#', password)]);
        if !rules.is_empty() {
            self.plan.commands.push(set_user(DEFAULT_USER.as_bytes(), &rules));
        }
        self.plan.add(directive, Outcome::Cluster, "for the user default");
        Ok(())
    }

    fn set_user(&mut self, directive: &Directive) -> Result<()> {
        let (name, place) = (&directive.arguments[0], &directive.place);
        let mut rules = self.start("reset");
        let words = join_selectors(&directive.arguments[1..]);
        let words = words.with_context(|| format!("{place}: a parenthesis is not closed"))?;
        // Each rule is tried by itself, because the store's error would repeat a mistyped password.
        self.try_rules(name, &rules).map_err(|cause| anyhow::anyhow!("{place}: {cause}"))?;
        for (number, word) in (1..).zip(words) {
            let translated = self.translate(directive, word);
            if let Err(cause) = self.try_rules(name, &translated) {
                bail!("{place}: rule {number}: {cause}");
            }
            rules.extend(translated);
        }
        rules.extend(self.denials.iter().cloned());
        if name == DEFAULT_USER {
            rules = self.keep_access(directive, rules);
        }
        self.plan.commands.push(set_user(name, &rules));
        self.plan.add(directive, Outcome::Cluster, String::from_utf8_lossy(name));
        Ok(())
    }

    /// Returns the rules with which a user or a selector begins.
    fn start(&self, first: &str) -> Vec<Rule> {
        let channels = self.has_all_channels.then_some("allchannels");
        [first].into_iter().chain(channels).map(Rule::from).collect()
    }

    /// Returns the cluster's rules for one of Redis.
    fn translate(&mut self, directive: &Directive, rule: Rule) -> Vec<Rule> {
        match &rule[..] {
            [b'>', password @ ..] => vec![hash_rule(b'#', password)],
            [b'<', password @ ..] => vec![hash_rule(b'!', password)],
            [b'(', words @ .., b')'] => {
                let mut inner = self.start("-@all");
                for word in words.split(|byte| *byte == b' ') {
                    inner.extend(self.translate(directive, word.to_vec()));
                }
                inner.extend(self.denials.iter().cloned());
                vec![[b"(", &inner.join(&b' ')[..], b")"].concat()]
            }
            [b'+' | b'-', ..] if self.lacks_command(&rule) => {
                let rule = String::from_utf8_lossy(&rule);
                let text = format!("the rule {rule} is omitted: the cluster has no such command");
                self.plan.add(directive, Outcome::Open, text);
                Vec::new()
            }
            // Valkey's users have this for all databases, as every user has here.
            _ if rule.eq_ignore_ascii_case(b"alldbs") => Vec::new(),
            _ if rule.eq_ignore_ascii_case(b"reset") => self.start("reset"),
            _ => vec![rule],
        }
    }

    /// Rewrites the default user's rules so that they neither remove the cluster's password, nor
    /// open the cluster to clients without one.
    fn keep_access(&mut self, directive: &Directive, rules: Vec<Rule>) -> Vec<Rule> {
        let (mut kept, mut hashes, mut is_on, mut is_open) = (Vec::new(), Vec::new(), false, false);
        for rule in rules {
            match &rule.to_ascii_lowercase()[..] {
                [b'#', ..] => {
                    hashes.push(rule);
                    is_open = false;
                }
                [b'!', hash @ ..] => hashes.retain(|added: &Rule| added[1..] != *hash),
                word @ (b"nopass" | b"resetpass") => {
                    (hashes, is_open) = (Vec::new(), word == b"nopass");
                }
                b"reset" => {
                    (hashes, is_on, is_open) = (Vec::new(), false, false);
                    let all_but_passwords = "off resetkeys resetchannels clearselectors -@all";
                    kept = all_but_passwords.split(' ').map(Rule::from).collect();
                }
                word => {
                    is_on = word == b"on" || (is_on && word != b"off");
                    kept.push(rule);
                }
            }
        }
        if !is_on {
            self.plan.add(directive, Outcome::Open, format!("{LOCKED_OUT}, which is off"));
        } else if is_open && self.password.is_some() {
            let text = "nopass is omitted: the user default keeps the password in the \
                configuration file";
            self.plan.add(directive, Outcome::Open, text);
        }
        if !is_open {
            kept.extend(self.default_passwords(directive, hashes));
        }
        kept
    }

    /// Returns the rules that give the default user these passwords, and that of the nodes' file.
    /// There are none if it has only the latter, so that it follows a change of the file.
    fn default_passwords(&mut self, directive: &Directive, hashes: Vec<Rule>) -> Vec<Rule> {
        let own = self.password.map(|password| hash_rule(b'#', password));
        match &own {
            Some(own) if hashes.iter().all(|hash| hash == own) => return Vec::new(),
            Some(_) => {
                let text = "the user default also keeps the current password in the configuration \
                    file";
                self.plan.add(directive, Outcome::Open, text);
            }
            None => {
                let place = &directive.place;
                let line = format!("# guards the RPC port, too: password=(see {place})");
                self.plan.add(directive, Outcome::File, line);
            }
        }
        [Rule::from("resetpass")].into_iter().chain(hashes).chain(own).collect()
    }

    /// Applies rules in the scratch store. The error is the cause, without the rule.
    fn try_rules(&mut self, name: &[u8], rules: &[Rule]) -> Result<(), String> {
        self.store.execute(DEFAULT_DATABASE, &set_user(name, rules)).map_err(|error| {
            let cause = error.rsplit_once("': ").map_or(&*error, |(_, cause)| cause);
            cause.trim_start_matches("ERR ").to_owned()
        })
    }

    /// Whether a rule names a command or category that the cluster lacks, as those of modules.
    fn lacks_command(&mut self, rule: &[u8]) -> bool {
        let tried = self.try_rules(b"\x7ftrial", &["reset".into(), rule.to_vec()]);
        tried.is_err_and(|cause| cause.starts_with("Unknown command"))
    }
}

fn set_user(name: &[u8], rules: &[Rule]) -> Command {
    let mut command = command!["ACL", "SETUSER", name];
    command.extend(rules.iter().cloned().map(Bytes::from));
    command
}

fn hash_rule(sign: u8, password: &[u8]) -> Rule {
    let hash = digest(&SHA256, password);
    let digits = hash.as_ref().iter().flat_map(|byte| format!("{byte:02x}").into_bytes());
    [sign].into_iter().chain(digits).collect()
}

/// Joins the words of each `( … )` into one rule. Returns `None` if one is not closed.
fn join_selectors(mut words: &[Bytes]) -> Option<Vec<Rule>> {
    let mut rules = Vec::new();
    while let Some(first) = words.first() {
        let is_last = |word: &Bytes| !first.starts_with(b"(") || word.ends_with(b")");
        let (rule, rest) = words.split_at(words.iter().position(is_last)? + 1);
        rules.push(rule.join(&b' '));
        words = rest;
    }
    Some(rules)
}

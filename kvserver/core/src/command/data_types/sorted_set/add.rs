//! Sets and increments scores, for `ZADD`, `ZINCRBY` and `GEOADD`.

use crate::command::prelude::*;
use crate::store::types::SortedSet;

/// What the number before a member is.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Mode {
    /// Its new score.
    #[default]
    Add,
    /// An increment of its score.
    Increment,
}

/// The options of `ZADD`.
#[derive(Clone, Copy, Default)]
pub struct AddOptions {
    /// `NX`
    only_new: bool,
    /// `XX`
    only_existing: bool,
    /// `GT`. Like `LT`, it does not keep a new member from being added.
    only_greater: bool,
    /// `LT`
    only_less: bool,
    /// `CH`: the reply counts changed scores, too.
    counts_changed: bool,
    mode: Mode,
}

impl AddOptions {
    /// Takes the leading options that are in `known`.
    pub fn take(options: &mut Options, known: &[&str]) -> Self {
        let mut add = Self::default();
        while let Some(option) = options.any_flag(known) {
            match option {
                "NX" => add.only_new = true,
                "XX" => add.only_existing = true,
                "GT" => add.only_greater = true,
                "LT" => add.only_less = true,
                "CH" => add.counts_changed = true,
                "INCR" => add.mode = Mode::Increment,
                _ => unreachable!("`known` has only options of ZADD"),
            }
        }
        add
    }

    pub fn has_nx_and_xx(self) -> bool {
        self.only_new && self.only_existing
    }

    /// Makes the command that adds these scores and members.
    pub fn command(self, key: &[u8], members: Vec<(f64, &Bytes)>) -> impl Update {
        let event = match self.mode {
            Mode::Add => "zadd",
            Mode::Increment => "zincr",
        };
        move |db: &mut Writer| db.edit(key, event, |set| self.add_all(set, members))?
    }

    fn add_all(self, set: &mut SortedSet, members: Vec<(f64, &Bytes)>) -> Outcome {
        let mut counted = 0_usize;
        let mut last_score = None;
        for (number, member) in members {
            let old = set.score(member);
            let Some(score) = self.new_score(old, number)? else { continue };
            if old.is_none_or(|old| self.counts_changed && old != score) {
                counted += 1;
            }
            set.set(member, old, score);
            last_score = Some(score);
        }
        Ok(match self.mode {
            Mode::Add => counted.into(),
            Mode::Increment => last_score.into(),
        })
    }

    /// Returns `None` if a condition leaves the member as it is.
    fn new_score(self, old: Option<f64>, number: f64) -> Parsed<Option<f64>> {
        let Some(old) = old else { return Ok((!self.only_existing).then_some(number)) };
        if self.only_new {
            return Ok(None);
        }
        // Adding 0 turns -0 into 0.
        let score = number + if self.mode == Mode::Increment { old } else { 0.0 };
        ensure!(!score.is_nan(), "ERR resulting score is not a number (NaN)");
        let is_refused = (self.only_greater && score <= old) || (self.only_less && score >= old);
        Ok((!is_refused).then_some(score))
    }
}

/// `ZADD key [NX|XX] [GT|LT] [CH] [INCR] <score member> ...` and `ZINCRBY key increment member`
pub fn zadd(args: &[Bytes], mode: Mode) -> Parsed<impl Update> {
    let mut options = Options(&args[2..]);
    let mut add = AddOptions::take(&mut options, &["NX", "XX", "GT", "LT", "CH", "INCR"]);
    if mode == Mode::Increment {
        add.mode = mode;
    }
    let (pairs, odd) = options.rest().as_chunks();
    ensure!(!pairs.is_empty() && odd.is_empty(), SYNTAX_ERROR);
    ensure!(!add.has_nx_and_xx(), "ERR XX and NX options at the same time are not compatible");
    ensure!(
        u8::from(add.only_new) + u8::from(add.only_greater) + u8::from(add.only_less) <= 1,
        "ERR GT, LT, and/or NX options at the same time are not compatible"
    );
    ensure!(
        add.mode == Mode::Add || pairs.len() == 1,
        "ERR INCR option supports a single increment-element pair"
    );
    let members = pairs.iter().map(|[score, member]| Ok((double(score)?, member)));
    Ok(add.command(&args[1], members.collect::<Parsed<_>>()?))
}

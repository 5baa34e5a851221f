//! The model of a key for the linearizability check. Called by `mod.rs`.
//!
//! A write with an unknown outcome may take effect at any later time, so a plain model makes the
//! search try all orders of such writes. This model omits orders, but keeps one of each history
//! that has any:
//!
//! - A token that a client has read is written only after the tokens that preceded it in the read.
//! - Of any other token only the length matters. Unknown writes that differ in nothing else take
//!   effect in the order of their calls.
//! - An unknown write takes effect only just before an operation that needs it.

use super::{Operation, Token, encode};
use squall_sim::linearizability::{self, Entry, Model, Verdict};
use std::collections::BTreeMap;

/// Step limit of the search.
const STEPS_MAX: u64 = 30_000_000;

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct Text {
    /// The start of a value that a client has read.
    read: Vec<Token>,
    /// The length of the tokens after it, which no client has read.
    unread_bytes: usize,
}

impl Text {
    fn is(&self, tokens: &[Token]) -> bool {
        self.unread_bytes == 0 && self.read == tokens
    }

    fn bytes(&self) -> usize {
        self.read.iter().map(|token| encode(*token).len()).sum::<usize>() + self.unread_bytes
    }
}

/// `None` for an absent key.
type Value = Option<Text>;

#[derive(Clone, PartialEq, Eq, Hash)]
struct State {
    value: Value,
    /// The value before the last operation, if the outcome of that one is unknown.
    before_unknown: Option<Value>,
    /// How many writes of each class have taken effect.
    turns: Vec<usize>,
}

/// The place of an unknown write in its *class*: the writes with the same effect.
#[derive(Clone, Copy)]
struct Turn {
    class: usize,
    position: usize,
}

struct Key<'a> {
    /// For each token that a client has read, the tokens before it.
    predecessors: BTreeMap<Token, &'a [Token]>,
    classes: usize,
}

impl Key<'_> {
    /// Returns `None` if the result of the operation is impossible, or contradicts a read.
    fn apply(&self, value: &Value, operation: &Operation) -> Option<Value> {
        let append = |mut text: Text, token: &Token| {
            match self.predecessors.get(token) {
                Some(tokens) if text.is(tokens) => text.read.push(*token),
                Some(_) => return None,
                None => text.unread_bytes += encode(*token).len(),
            }
            Some(text)
        };
        let set_if = |sets: bool, token, received: &Option<bool>| match sets {
            _ if *received == Some(!sets) => None,
            true => append(Text::default(), token).map(Some),
            false => Some(value.clone()),
        };
        let is = |tokens: &[Token]| value.as_ref().is_some_and(|text| text.is(tokens));
        match operation {
            Operation::Get(seen) => {
                seen.as_deref().map_or(value.is_none(), is).then(|| value.clone())
            }
            Operation::Set(token) => set_if(true, token, &None),
            Operation::SetIfAbsent(token, received) => set_if(value.is_none(), token, received),
            Operation::Swap(seen, token, received) => set_if(is(seen), token, received),
            Operation::Append(token, received) => append(value.clone().unwrap_or_default(), token)
                .filter(|text| received.is_none_or(|received| received == text.bytes() as u64))
                .map(Some),
            Operation::Delete(received) => {
                received.is_none_or(|received| received == value.is_some()).then_some(None)
            }
        }
    }

    /// Returns an operation without the token that no client has read, and that token's length.
    fn class_of(&self, operation: &Operation) -> (Operation, usize) {
        use Operation::{Append, Set, SetIfAbsent, Swap};
        let (mut operation, mut bytes) = (operation.clone(), 0);
        if let Set(token) | SetIfAbsent(token, _) | Append(token, _) | Swap(_, token, _) =
            &mut operation
            && !self.predecessors.contains_key(token)
        {
            bytes = encode(std::mem::take(token)).len();
        }
        (operation, bytes)
    }
}

impl<'a> Model for Key<'a> {
    type State = State;
    /// With its turn, if its outcome is unknown.
    type Operation = (&'a Operation, Option<Turn>);

    fn initial(&self) -> State {
        State { value: None, before_unknown: None, turns: vec![0; self.classes] }
    }

    fn step(&self, state: &State, &(operation, turn): &Self::Operation) -> Option<State> {
        if turn.is_some_and(|turn| state.turns[turn.class] != turn.position) {
            return None;
        }
        let value = self.apply(&state.value, operation)?;
        let is_unchanged = value == state.value;
        if let Some(before) = &state.before_unknown
            && let Some(without) = self.apply(before, operation)
        {
            // The unknown write has left no trace, or can as well follow this operation.
            if without == value || is_unchanged && without == *before {
                return None;
            }
        }
        let mut next = State { value, before_unknown: None, turns: state.turns.clone() };
        match turn {
            Some(_) if is_unchanged => return None,
            Some(turn) => {
                next.before_unknown = Some(state.value.clone());
                next.turns[turn.class] += 1;
            }
            None => {}
        }
        Some(next)
    }
}

/// Checks the operations of one key, of which each has a token of its own.
pub(super) fn check(history: &[Entry<Operation>]) -> Verdict {
    let mut key = Key { predecessors: BTreeMap::new(), classes: 0 };
    for entry in history {
        // A client swaps only a value that it has read.
        if let Operation::Get(Some(tokens)) | Operation::Swap(tokens, ..) = &entry.operation {
            for (position, token) in tokens.iter().enumerate() {
                key.predecessors.entry(*token).or_insert(&tokens[..position]);
            }
        }
    }
    let mut entries = Vec::from_iter(history.iter().map(|entry| Entry {
        operation: (&entry.operation, None),
        called: entry.called,
        returned: entry.returned,
    }));
    let mut unknown = Vec::from_iter(entries.iter_mut().filter(|entry| entry.returned.is_none()));
    unknown.sort_by_key(|entry| entry.called);
    let classes = Vec::from_iter(unknown.iter().map(|entry| key.class_of(entry.operation.0)));
    for (index, entry) in unknown.into_iter().enumerate() {
        let mut earlier = (0..index).filter(|other| classes[*other] == classes[index]);
        let position = earlier.clone().count();
        entry.operation.1 = Some(Turn { class: earlier.next().unwrap_or(index), position });
    }
    key.classes = classes.len();
    linearizability::check(&key, &entries, STEPS_MAX)
}

#[cfg(test)]
mod tests {
    use super::super::LONG;
    use super::*;
    use squall_sim::Random;

    /// The specification, without any shortcut.
    struct Plain;

    impl Model for Plain {
        type State = Option<Vec<Token>>;
        type Operation = Operation;

        fn initial(&self) -> Self::State {
            None
        }

        fn step(&self, state: &Self::State, operation: &Operation) -> Option<Self::State> {
            match operation {
                Operation::Get(seen) => (seen == state).then(|| state.clone()),
                Operation::Set(token) => Some(Some(vec![*token])),
                Operation::SetIfAbsent(token, received) => {
                    let sets = state.is_none();
                    let next = if sets { Some(vec![*token]) } else { state.clone() };
                    received.is_none_or(|received| received == sets).then_some(next)
                }
                Operation::Append(token, received) => {
                    let mut tokens = state.clone().unwrap_or_default();
                    tokens.push(*token);
                    let length: usize = tokens.iter().map(|token| encode(*token).len()).sum();
                    received
                        .is_none_or(|received| received == length as u64)
                        .then_some(Some(tokens))
                }
                Operation::Swap(seen, token, received) => {
                    let swaps = state.as_ref() == Some(seen);
                    let next = if swaps { Some(vec![*token]) } else { state.clone() };
                    received.is_none_or(|received| received == swaps).then_some(next)
                }
                Operation::Delete(received) => {
                    received.is_none_or(|received| received == state.is_some()).then_some(None)
                }
            }
        }
    }

    /// Draws a linearizable history of overlapping operations. Half of the unknown writes run.
    fn draw(random: &mut Random, length: u32, unknown_share: f64) -> Vec<Entry<Operation>> {
        let (mut history, mut value, mut seen) = (Vec::new(), Plain.initial(), None);
        for number in 1..=length {
            let is_known = !random.chance(unknown_share);
            let token = if random.chance(0.3) { number | LONG } else { number };
            let appended = value.iter().flatten().chain([&number]);
            let bytes: u64 = appended.map(|token| encode(*token).len() as u64).sum();
            let operation = match (random.below(7), seen.clone()) {
                (0, _) => Operation::Set(token),
                (1, _) => Operation::SetIfAbsent(token, is_known.then_some(value.is_none())),
                (2, _) => Operation::Delete(is_known.then_some(value.is_some())),
                (3, Some(tokens)) => {
                    Operation::Swap(tokens, token, is_known.then_some(value == seen))
                }
                (4, _) if is_known => {
                    seen = value.clone();
                    Operation::Get(value.clone())
                }
                _ => Operation::Append(number, is_known.then_some(bytes)),
            };
            if is_known || random.chance(0.5) {
                value = Plain.step(&value, &operation).unwrap();
            }
            let now = 10 * u64::from(number);
            let called = now.saturating_sub(random.below(if is_known { 30 } else { 100 }));
            let returned = is_known.then(|| now + random.below(30));
            history.push(Entry { operation, called, returned });
        }
        history
    }

    #[test]
    fn verdicts_equal_those_of_the_plain_model() {
        const HISTORIES: u64 = 3_000;
        let mut illegal = 0;
        for seed in 0..HISTORIES {
            let random = &mut Random::new(seed, "history");
            let mut history = draw(random, 12, 0.4);
            assert_eq!(check(&history), Verdict::Linearizable, "{history:#?}");
            let entry = random.index(history.len());
            match history[entry].operation {
                Operation::Get(_) => history[entry].returned = Some(history[entry].called),
                _ => _ = history.remove(entry),
            }
            let [plain, short] =
                [linearizability::check(&Plain, &history, u64::MAX), check(&history)]
                    .map(|verdict| verdict == Verdict::Linearizable);
            assert_eq!(plain, short, "{history:#?}");
            illegal += u64::from(!plain);
        }
        assert!(illegal > HISTORIES / 10, "only {illegal} histories are illegal");
    }

    #[test]
    fn history_with_many_unknown_writes_is_decided() {
        for seed in 0..20 {
            let history = draw(&mut Random::new(seed, "history"), 200, 0.15);
            assert_eq!(check(&history), Verdict::Linearizable, "seed {seed}");
        }
    }

    /// The plain model tries every order of the appends before the first read.
    #[test]
    fn many_appends_that_never_ran_hide_no_lost_write() {
        let unknown =
            |token| Entry { operation: Operation::Append(token, None), called: 0, returned: None };
        let known = |operation, at| Entry { operation, called: at, returned: Some(at) };
        let mut history = Vec::from_iter((10..40).map(unknown));
        history.push(known(Operation::Append(1, Some(5)), 1));
        history.push(known(Operation::Get(Some(vec![39, 1])), 2));
        assert_eq!(linearizability::check(&Plain, &history, 10_000), Verdict::Undecided);
        assert_eq!(check(&history), Verdict::Linearizable);
        history.push(known(Operation::Get(Some(vec![39])), 3));
        assert!(matches!(check(&history), Verdict::Illegal { .. }));
    }
}

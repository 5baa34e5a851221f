//! The rules for a history, and for a *cut*: the lists in a backup, an export or a restored store.
//! It knows nothing of Redis.

use super::Verdict;
use super::graph::Graph;
use super::history::{History, Lists, Moment, Operation, Outcome, Source, Transaction};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

impl History {
    /// Checks that the transactions are strictly serializable. Only a history with a final read
    /// shows every lost write.
    ///
    /// # Errors
    /// Describes the first violation.
    pub fn check(&self) -> Verdict {
        Orders::of(&self.0)?.check_cycles()
    }

    /// Checks that a cut has a prefix of each key, and each transaction wholly or not at all.
    ///
    /// # Errors
    /// Describes the first violation.
    pub fn check_cut(&self, cut: &Lists) -> Verdict {
        Orders::of(&self.with_cut(cut, Moment(0)..Moment(u64::MAX)).0).map(drop)
    }

    /// Checks a cut, which must also be the state of all keys at one moment within `time`.
    ///
    /// # Errors
    /// Describes the first violation.
    pub fn check_cut_within(&self, cut: &Lists, time: Range<Moment>) -> Verdict {
        self.with_cut(cut, time).check()
    }

    fn with_cut(&self, cut: &Lists, time: Range<Moment>) -> Self {
        let mut history = self.clone();
        history.add_state(Source::Cut, cut, time);
        history
    }
}

/// Why one transaction precedes another.
#[derive(Clone, Copy)]
enum Edge<'a> {
    WriteWrite(&'a str),
    WriteRead(&'a str),
    ReadWrite(&'a str),
    RealTime,
}

impl fmt::Display for Edge<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WriteWrite(key) => write!(f, "write-write: appends to {key} before"),
            Self::WriteRead(key) => write!(f, "write-read: its append to {key} is seen by"),
            Self::ReadWrite(key) => write!(f, "read-write: reads {key} without the append of"),
            Self::RealTime => f.write_str("real time: ends before the start of"),
        }
    }
}

/// The order of the appends to each key, as far as reads have shown it.
#[derive(Default)]
struct Orders<'a> {
    transactions: &'a [Transaction],
    /// The index of each append's transaction.
    writers: BTreeMap<(&'a str, u64), usize>,
    /// The longest read of each key. All other reads are prefixes of it.
    longest: BTreeMap<&'a str, (&'a [u64], &'a Transaction)>,
    /// The index of each number in `longest`. Each of these numbers has a writer.
    positions: BTreeMap<(&'a str, u64), usize>,
}

impl<'a> Orders<'a> {
    /// Applies all rules that need no graph.
    fn of(transactions: &'a [Transaction]) -> Verdict<Self> {
        let mut orders = Self { transactions, ..Self::default() };
        for (index, transaction) in transactions.iter().enumerate() {
            orders.writers.extend(transaction.appends().map(|append| (append, index)));
        }
        for reader in transactions {
            reader.reads().try_for_each(|(key, list)| orders.add_read(reader, key, list))?;
        }
        for transaction in transactions {
            match transaction.source {
                Source::Client(_) => orders.check_own_appends(transaction)?,
                Source::Cut | Source::FinalRead => orders.check_state(transaction)?,
            }
        }
        Ok(orders)
    }

    fn add_read(&mut self, reader: &'a Transaction, key: &'a str, list: &'a [u64]) -> Verdict {
        let (known, other) = self.longest.get(key).copied().unwrap_or((&[], reader));
        if !known.starts_with(list) && !list.starts_with(known) {
            return Err(format!("two orders of {key}: {known:?} in {other}, {list:?} in {reader}"));
        }
        for (position, &number) in list.iter().enumerate().skip(known.len()) {
            let Some(&index) = self.writers.get(&(key, number)) else {
                return Err(format!("invented: {reader} has {number} in {key}"));
            };
            let writer = &self.transactions[index];
            if writer.outcome == Outcome::Refused {
                return Err(format!("refused: {reader} has {number} of {writer}"));
            }
            if self.positions.insert((key, number), position).is_some() {
                return Err(format!("repeated: {reader} has {number} of {writer} twice"));
            }
            self.longest.insert(key, (list, reader));
        }
        Ok(())
    }

    /// Checks the order within a transaction, which the graph cannot show.
    fn check_own_appends(&self, transaction: &Transaction) -> Verdict {
        let mut appended = BTreeMap::<_, Vec<u64>>::new();
        for operation in &transaction.operations {
            let key = operation.key();
            let earlier = appended.entry(key).or_default();
            let is_own = |number: &&u64| transaction.appends().any(|own| own == (key, **number));
            let seen = match operation {
                Operation::Read(_, list) if transaction.outcome == Outcome::Done => &list[..],
                Operation::Read(..) => continue,
                Operation::Append(_, number) => {
                    earlier.push(*number);
                    let Some(&position) = self.positions.get(&(key, *number)) else { continue };
                    &self.longest[key].0[..=position]
                }
            };
            if !seen.iter().filter(is_own).eq(earlier.iter()) {
                return Err(format!("own appends: {key} is {seen:?} within {transaction}"));
            }
        }
        Ok(())
    }

    /// Checks a read of all keys.
    fn check_state(&self, state: &Transaction) -> Verdict {
        let numbers = state.reads().flat_map(|(key, list)| list.iter().map(move |n| (key, *n)));
        let present = BTreeSet::from_iter(numbers);
        for writer in self.transactions {
            let absent = writer.appends().find(|append| !present.contains(append));
            let Some((_, number)) = absent else { continue };
            if writer.appends().any(|append| present.contains(&append)) {
                return Err(format!("torn: {state} has a part of {writer}, without {number}"));
            }
            if state.source == Source::FinalRead && self.has_run(writer) {
                return Err(format!("lost: {state} lacks {number} of {writer}"));
            }
        }
        Ok(())
    }

    fn has_run(&self, transaction: &Transaction) -> bool {
        transaction.outcome == Outcome::Done
            || transaction.appends().any(|append| self.positions.contains_key(&append))
    }

    fn check_cycles(&self) -> Verdict {
        let mut graph = real_time_graph(self.transactions);
        self.add_dependencies(&mut graph);
        let Some(cycle) = graph.short_cycle() else { return Ok(()) };
        let show = |&(index, edge): &(usize, Edge<'_>)| {
            format!("\n  {}\n    {edge}", self.transactions[index])
        };
        let steps = String::from_iter(cycle.iter().map(show));
        Err(format!("cycle of {} transactions:{steps} the first", cycle.len()))
    }

    fn add_dependencies(&self, graph: &mut Graph<Edge<'a>>) {
        // An append that no read has seen follows all that were seen.
        let mut unseen = BTreeMap::<_, Vec<usize>>::new();
        for (append, &writer) in &self.writers {
            if !self.positions.contains_key(append) && self.has_run(&self.transactions[writer]) {
                unseen.entry(append.0).or_default().push(writer);
            }
        }
        let next_writers = |key: &'a str, length: usize| match self
            .longest
            .get(key)
            .and_then(|(order, _)| order.get(length))
        {
            Some(&number) => std::slice::from_ref(&self.writers[&(key, number)]),
            None => unseen.get(key).map_or(&[][..], Vec::as_slice),
        };
        for (&(key, number), position) in &self.positions {
            for &next in next_writers(key, position + 1) {
                graph.join(self.writers[&(key, number)], next, Some(Edge::WriteWrite(key)));
            }
        }
        for (reader, transaction) in self.transactions.iter().enumerate() {
            for (key, list) in transaction.reads() {
                if let Some(&last) = list.last() {
                    graph.join(self.writers[&(key, last)], reader, Some(Edge::WriteRead(key)));
                }
                for &next in next_writers(key, list.len()) {
                    graph.join(reader, next, Some(Edge::ReadWrite(key)));
                }
            }
        }
    }
}

/// Joins each reply to all later requests, with three edges for each transaction. The first nodes
/// are the transactions, and the others form a chain of their starts.
fn real_time_graph<'a>(transactions: &[Transaction]) -> Graph<Edge<'a>> {
    let count = transactions.len();
    let mut starts = Vec::from_iter(transactions.iter().map(|each| each.time.start).zip(0..));
    starts.sort();
    let mut graph = Graph::new(2 * count + 1);
    for (link, &(_, index)) in (count..).zip(&starts) {
        graph.join(link, index, None);
        graph.join(link, link + 1, None);
        if let Transaction { outcome: Outcome::Done, time, .. } = &transactions[index] {
            let first_later = starts.partition_point(|(start, _)| *start <= time.end);
            graph.join(index, count + first_later, Some(Edge::RealTime));
        }
    }
    graph
}

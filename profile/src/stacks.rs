//! A profile as weighted stacks, in the form in which it is drawn.
//!
//! Every sampler's stacks pass through this file. It folds the frames of the runtime and the
//! kernel, and ranks the functions. `frame.rs` names the frames.

use crate::flame::{Error, Subject};
pub use crate::frame::Kind;
use crate::frame::{CLOSURE, Call, Frame, KERNEL_MARK, UNKNOWN};
use crate::source::Sources;
use std::collections::{BTreeMap, HashMap};
use std::fmt;

/// The frames to show one by one. By default, each call into the runtime or kernel is one frame.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Expand {
    /// The frames of the scheduler, the hooks, std and libc.
    pub runtime: bool,
    /// The frames of Linux.
    pub kernel: bool,
}

impl Expand {
    /// Sets whether to show the runtime's frames.
    #[must_use]
    pub fn with_runtime(self, runtime: bool) -> Self {
        Self { runtime, ..self }
    }

    /// Sets whether to show the kernel's frames.
    #[must_use]
    pub fn with_kernel(self, kernel: bool) -> Self {
        Self { kernel, ..self }
    }
}

/// Stacks and their weights. `Display` writes them in the folded format.
///
/// ```
/// use squall_profile::stacks::{Expand, Stacks};
///
/// let folded = "client;app::reply;std::io::Write::write_all;squall_hook::send 30\n";
/// let stacks = Stacks::parse(folded, Expand::default()).unwrap();
/// assert_eq!(stacks.to_string(), "client;app::reply;std::io::Write::write_all_[r] 30\n");
/// assert_eq!(stacks.by_self_time()[0].label, "Write::write_all");
/// ```
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Stacks(pub(crate) BTreeMap<Vec<Frame>, f64>);

/// The time that a function spends outside its callees.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct SelfTime {
    /// The full name.
    pub function: String,
    /// The name in the graph: `Type::function`.
    pub label: String,
    /// Its owner.
    pub kind: Kind,
    /// The share of the whole profile. From [`Stacks::changes_since`], the change of that share.
    pub percent: f64,
    /// The label of the program's function, or else the fiber, that causes most of this time.
    pub caller: Option<String>,
}

/// Frames between the processor's trap and the function that shows its reason.
const KERNEL_ENTRIES: &str = "entry_SYSCALL do_syscall_ x64_sys_call asm_ \
    el0 el1 do_el0_svc invoke_syscall ret_from_fork";

impl Stacks {
    /// Reads folded stacks from the runtime, `squall-profile` or `stackcollapse-perf.pl`.
    ///
    /// # Errors
    /// The text has no samples or is not in the folded format.
    ///
    /// # Blocking
    /// Reads the Rust files that the frames name, if they exist.
    pub fn parse(folded: &str, expand: Expand) -> Result<Self, Error> {
        let (mut stacks, mut sources) = (Self::default(), Sources::default());
        let mut known: HashMap<&str, Call> = HashMap::new();
        for (line, number) in folded.trim_start_matches('\u{feff}').lines().zip(1..) {
            let line = line.trim();
            let is_comment = line.starts_with("# ") && split_weight(line).is_none();
            if line.is_empty() || is_comment {
                continue;
            }
            let (stack, weight) = split_weight(line).ok_or_else(|| Error::NotFolded {
                number,
                line: line.chars().take(100).collect(),
            })?;
            let mut elements = stack.split(';');
            let root = elements.next().unwrap_or(stack);
            let calls = elements.map(|text| {
                known.entry(text).or_insert_with(|| Call::parse(text, &mut sources)).clone()
            });
            stacks.add(root, &calls.collect::<Vec<_>>(), weight, expand);
        }
        if stacks.0.is_empty() { Err(Error::Empty) } else { Ok(stacks) }
    }

    /// Adds a stack whose `calls` are outermost first.
    pub(crate) fn add(&mut self, root: &str, calls: &[Call], weight: f64, expand: Expand) {
        let mut stack = vec![Frame::new(root, Kind::Fiber)];
        let last_of_program = calls.iter().rposition(|call| call.frame.kind == Kind::Program);
        let mut end = 0;
        for run in calls.chunk_by(|a, b| a.frame.kind == b.frame.kind) {
            end += run.len();
            // Inlined parts of std, such as `Option::map`, count as the caller's own time.
            let mut functions = run.iter().filter(|call| !call.is_inlined);
            let shown: Vec<&Call> = match run[0].frame.kind {
                Kind::Runtime if expand.runtime => run.iter().collect(),
                // The runtime only passes control back to the program.
                Kind::Runtime if last_of_program.is_some_and(|last| last >= end) => Vec::new(),
                // Without a caller in the program, the outermost function is only startup code.
                Kind::Runtime if stack.len() == 1 => functions.next_back().into_iter().collect(),
                Kind::Runtime => functions.take(1).collect(),
                Kind::Kernel if !expand.kernel => vec![kernel_entry(run)],
                _ => run.iter().collect(),
            };
            for call in shown {
                if !stack.last().is_some_and(|caller| is_part_of(&call.frame, caller)) {
                    stack.push(call.frame.clone());
                }
            }
        }
        if weight > 0.0 {
            *self.0.entry(stack).or_default() += weight;
        }
    }

    /// Counts the different stacks.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn total(&self) -> f64 {
        self.0.values().sum()
    }

    /// Ranks the functions, most expensive first. A wait counts for the function that waits.
    pub fn by_self_time(&self) -> Vec<SelfTime> {
        let mut functions: BTreeMap<&Frame, BTreeMap<Option<&Frame>, f64>> = BTreeMap::new();
        for (stack, weight) in &self.0 {
            let mut outwards = stack.iter().rev().peekable();
            let is_own = |frame: &&Frame| {
                frame.kind == Kind::Fiber || (frame.kind == Kind::Program && frame.name != UNKNOWN)
            };
            let waits = outwards.next_if(|frame| frame.kind == Kind::Wait).is_some();
            let function = if waits { outwards.find(is_own) } else { outwards.next() };
            let Some(function) = function else { continue };
            *functions.entry(function).or_default().entry(outwards.find(is_own)).or_default() +=
                weight;
        }
        let total = self.total();
        let times = functions.into_iter().map(|(function, callers)| SelfTime {
            function: function.name.clone(),
            label: function.label(),
            kind: function.kind,
            percent: 100.0 * callers.values().sum::<f64>() / total,
            caller: callers
                .into_iter()
                .max_by(|a, b| a.1.total_cmp(&b.1))
                .and_then(|(caller, _)| Some(caller?.label())),
        });
        ranked(times)
    }

    /// Ranks the functions by how much their share of self time has changed, in either direction.
    pub fn changes_since(&self, before: &Self) -> Vec<SelfTime> {
        let lost = before.by_self_time().into_iter();
        let lost = lost.map(|time| SelfTime { percent: -time.percent, ..time });
        let mut changes: BTreeMap<(String, Kind), SelfTime> = BTreeMap::new();
        for time in self.by_self_time().into_iter().chain(lost) {
            changes
                .entry((time.function.clone(), time.kind))
                .and_modify(|change| change.percent += time.percent)
                .or_insert(time);
        }
        ranked(changes.into_values().filter(|change| change.percent.abs() >= 0.005))
    }

    /// Writes folded stacks with the short labels of the graph, for tools such as `flamegraph.pl`.
    pub fn to_labels(&self) -> String {
        let label = |frame: &Frame| match frame.kind {
            Kind::Kernel => frame.label() + KERNEL_MARK,
            _ => frame.label(),
        };
        self.lines(label)
    }

    /// Writes the file format of <https://www.speedscope.app>.
    pub fn to_speedscope(&self, subject: Subject, title: &str) -> String {
        crate::speedscope::file(self, subject, title).to_string()
    }

    fn lines(&self, element: impl Fn(&Frame) -> String) -> String {
        let lines = self.0.iter().map(|(stack, weight)| {
            format!("{} {weight}\n", stack.iter().map(&element).collect::<Vec<_>>().join(";"))
        });
        lines.collect()
    }
}

impl fmt::Display for Stacks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.lines(Frame::to_string))
    }
}

fn split_weight(line: &str) -> Option<(&str, f64)> {
    let (stack, weight) = line.rsplit_once([' ', '\t'])?;
    // The bound keeps sums finite.
    let weight = weight.parse().ok().filter(|weight| (0.0..1e30).contains(weight))?;
    Some((stack.trim_end(), weight))
}

/// Returns the system call, fault or interrupt of a run of kernel frames, which is not empty.
fn kernel_entry(run: &[Call]) -> &Call {
    let is_entry = |name: &str| KERNEL_ENTRIES.split(' ').any(|start| name.starts_with(start));
    run.iter().find(|call| !is_entry(&call.frame.name)).unwrap_or(&run[0])
}

/// Whether a frame adds nothing to its caller's. Code without frame pointers can make perf report
/// a hundred bogus addresses, which would make the graph tall and nearly empty.
fn is_part_of(frame: &Frame, caller: &Frame) -> bool {
    (frame.name.ends_with(CLOSURE) && frame.function() == caller.function())
        || (frame.name.starts_with('[') && frame == caller)
}

fn ranked(times: impl Iterator<Item = SelfTime>) -> Vec<SelfTime> {
    let mut times: Vec<SelfTime> = times.collect();
    times.sort_by(|a, b| b.percent.abs().total_cmp(&a.percent.abs()));
    times
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(folded: &str) -> Stacks {
        Stacks::parse(folded, Expand::default()).expect("folded stacks")
    }

    const SEND: &str = "client;squall_fiber_root;app::serve;core::iter::fold;\
        app::serve::{{closure}};app::reply;std::io::write_all_[i];std::net::TcpStream::write;\
        squall_hook::send;el0t_64_sync_[k];invoke_syscall_[k];\
        __arm64_sys_sendto_[k];tcp_push_[k] 3";

    #[test]
    fn each_call_into_the_runtime_or_kernel_is_one_frame() {
        let folded = parse(SEND).to_string();
        assert_eq!(
            folded,
            "client;app::serve;app::reply;std::Descriptor::write_[r];\
             __arm64_sys_sendto_[k] 3\n"
        );
        assert_eq!(parse(&folded).to_string(), folded);
        assert_eq!(
            parse(SEND).to_labels(),
            "client;app::serve;app::reply;Descriptor::write;__arm64_sys_sendto_[k] 3\n"
        );
        assert_eq!(parse("a;app::sum;core::ops::add_[i] 1").to_string(), "a;app::sum 1\n");
        assert_eq!(parse("a;[unknown];[unknown];sort 1").to_string(), "a;[unknown];sort 1\n");
        assert_eq!(parse("a;[app];[app];sort 1").to_string(), "a;[app];sort 1\n");
    }

    #[test]
    fn runtime_and_kernel_expand_separately() {
        for (runtime, kernel) in [(true, false), (false, true)] {
            let stacks = Stacks::parse(SEND, Expand { runtime, kernel }).expect("one stack");
            let has = |name| stacks.to_string().contains(name);
            assert_eq!((has("iter::fold"), has("squall_hook::send")), (runtime, runtime));
            assert_eq!(has("tcp_push"), kernel);
        }
    }

    #[test]
    fn self_time_adds_up_over_stacks_and_names_the_main_caller() {
        let stacks =
            parse("a;x;std::copy 10\nb;y;[unknown];std::copy 35\nb;y 15\nb;z;std::recv;[read] 40");
        let times = stacks.by_self_time();
        let times: Vec<_> =
            times.iter().map(|time| (&*time.label, time.percent, time.caller.as_deref())).collect();
        let expected = [("std::copy", 45.0, "y"), ("z", 40.0, "b"), ("y", 15.0, "b")];
        assert_eq!(times, expected.map(|(label, percent, caller)| (label, percent, Some(caller))));
    }

    #[test]
    fn changes_include_functions_that_have_vanished() {
        let changes = parse("a;new 1\na;same 1\na;grown 2")
            .changes_since(&parse("a;old 4\na;same 2\na;grown 2"));
        let changes: Vec<_> = changes.iter().map(|time| (&*time.label, time.percent)).collect();
        assert_eq!(changes, [("old", -50.0), ("grown", 25.0), ("new", 25.0)]);
    }

    #[test]
    fn files_from_editors_are_read() {
        let saved = "\u{feff}# from node one\r\na;b 1 \r\n\r\na;b\t1.5\r\n";
        assert_eq!(parse(saved).to_string(), "a;b 2.5\n");
    }
}

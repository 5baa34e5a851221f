//! The commands that set, merge, delete and clear values of any type.

use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;

use super::draft::{Draft, check_depth, copy, keep_outermost, store};
use super::path::{Ending, Match, PathText};
use super::{NO_DOCUMENT, find, parse_value, query, update};
use crate::command::prelude::*;
use crate::store::types::json::{Node, Number, Precision, Shape, Step, Value, Work};

/// The steps for merging one member, besides one for each byte of its name.
const MEMBER_STEPS: usize = 8;

const NOT_AT_ROOT: Frame = Frame::error("ERR new objects must be created at the root");

/// Which places a command sets.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Places {
    Any,
    New,
    Existing,
}

/// What happens to a value that exists.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Overwrite {
    Replace,
    /// As in RFC 7386.
    Merge,
}

/// Puts a value at a path.
struct Put<'a> {
    path: PathText<'a>,
    value: Value,
    places: Places,
    overwrite: Overwrite,
}

impl Put<'_> {
    /// Changes `draft` at the places that the path has in `stored`, the root of the key's document.
    fn apply(&self, stored: Option<&Value>, draft: &mut Draft, work: &mut Work) -> Parsed<()> {
        work.allow_for(self.value.size().memory_bytes());
        let Some(stored) = stored else {
            if self.places != Places::Existing {
                ensure!(self.path.is_root(), NOT_AT_ROOT);
                draft.change(&[], work, |root, _| replace(root, self.value.clone()))?;
            }
            return Ok(());
        };
        let path = self.path.parse()?;
        if self.places != Places::New {
            let matches = path.locate(stored.node(), work)?;
            if !matches.is_empty() || self.places == Places::Existing {
                return self.overwrite_all(matches, draft, work);
            }
        }
        if self.path.is_root() {
            return Ok(());
        }
        match path.into_ending().ok_or(Frame::error("Err wrong static path"))? {
            Ending::Member(parent, name) => match &parent.locate(stored.node(), work)?[..] {
                [Match { steps, .. }] => self.add(steps, &name, draft, work),
                _ => Ok(()),
            },
            Ending::Index(path) => {
                let exists = !path.select(stored.node(), work)?.is_empty();
                ensure!(exists, "ERR array index out of range");
                Ok(())
            }
        }
    }

    fn overwrite_all(&self, mut all: Vec<Match>, draft: &mut Draft, work: &mut Work) -> Parsed<()> {
        if self.overwrite == Overwrite::Replace {
            keep_outermost(&mut all);
        }
        let levels_max = all.iter().map(|found| found.steps.len()).max();
        self.check_depth(levels_max.unwrap_or(0), work)?;
        for Match { steps, .. } in &all {
            draft.change(steps, work, |old, work| match self.overwrite {
                Overwrite::Replace => replace(old, copy(&self.value, work)?),
                Overwrite::Merge => merge_into(old, self.value.node(), work).map(Some),
            })?;
        }
        Ok(())
    }

    /// Adds a member to the value at `steps`, if that is an object without one of that name.
    fn add(&self, steps: &[Step], name: &[u8], draft: &mut Draft, work: &mut Work) -> Parsed<()> {
        self.check_depth(steps.len() + 1, work)?;
        draft.change(steps, work, |object, _| {
            let is_free =
                matches!(object.node(), Node::Object(it) if it.get(Step::Name(name)).is_none());
            Ok(is_free.then(|| object.edit(|members| members.push(name, self.value.clone()))))
        })?;
        Ok(())
    }

    fn check_depth(&self, levels: usize, work: &mut Work) -> Parsed<()> {
        // The parser has checked a value for the root.
        if levels == 0 { Ok(()) } else { check_depth(levels, self.value.node().depth(work)?) }
    }

    fn run(
        self,
        db: &mut Writer,
        (key, stored): (&[u8], Option<Value>),
        event: &'static str,
        work: &mut Work,
    ) -> Outcome {
        let mut draft = Draft::new(stored.as_ref().unwrap_or(&Value::NULL), db.value_bytes_max);
        self.apply(stored.as_ref(), &mut draft, work)?;
        drop(stored);
        Ok(if draft.commit(db, key, event)? { Frame::OK } else { Frame::Nil })
    }
}

/// A change for [`Draft::change`].
#[allow(clippy::unnecessary_wraps, reason = "it has the type of a change")]
fn replace(old: &mut Value, new: Value) -> Parsed<Option<()>> {
    *old = new;
    Ok(Some(()))
}

fn merge_into(target: &mut Value, patch: Node, work: &mut Work) -> Parsed<()> {
    let Node::Object(changes) = patch else {
        *target = copy(&patch.into(), work)?;
        return Ok(());
    };
    if !matches!(target.node(), Node::Object(_)) {
        *target = Value::empty(Shape::Object);
    }
    let merged = target.edit(|members| {
        for (step, change) in changes.iter() {
            work.spend(MEMBER_STEPS + step.name().len())?;
            if matches!(change, Node::Null) {
                members.remove(step);
                continue;
            }
            if members.get(step).is_none() {
                members.push(step.name(), Value::NULL);
            }
            members.edit(step, |member| merge_into(member, change, work)).transpose()?;
        }
        Ok(())
    });
    merged.expect("the target is an object")
}

/// Checks the option `FORMAT` of a value.
fn check_format(options: &mut Options, args: &[Bytes]) -> Parsed<()> {
    match &options.value().map_err(|_| wrong_arity(&name(args)))?[..] {
        b"JSON" | b"STRING" => Ok(()),
        b"BSON" => Err(Frame::error("ERR BSON is not supported; send the value as JSON")),
        _ => Err(Frame::error("ERR wrong format")),
    }
}

/// `JSON.SET key path value [NX | XX] [FPHA type]`
pub fn set(args: &[Bytes]) -> Parsed<impl Update> {
    let (mut places, mut precision) = (Places::Any, None);
    let mut options = Options(&args[4..]);
    while let Some(option) = options.keyword() {
        match &*option {
            "NX" if places == Places::Any => places = Places::New,
            "XX" if places == Places::Any => places = Places::Existing,
            "FORMAT" => check_format(&mut options, args)?,
            "FPHA" => {
                let name = options.keyword().ok_or_else(|| wrong_arity("json.set"))?;
                precision = Some(match &*name {
                    "FP16" => Precision::F16,
                    "BF16" => Precision::BF16,
                    "FP32" => Precision::F32,
                    "FP64" => Precision::F64,
                    _ => return Err(Frame::error("ERR invalid FPHA type")),
                });
            }
            _ => return Err(SYNTAX_ERROR),
        }
    }
    update(move |db, work| {
        let stored = root_of(db.read(), &args[1], work)?;
        let (path, value) = (PathText(&args[2]), parse_value(&args[3], precision)?);
        let put = Put { path, value, places, overwrite: Overwrite::Replace };
        put.run(db, (&args[1], stored), "json.set", work)
    })
}

/// `JSON.MERGE key path value`
pub fn merge(args: &[Bytes]) -> Parsed<impl Update> {
    let mut options = Options(&args[4..]);
    while options.flag("FORMAT") {
        check_format(&mut options, args)?;
    }
    options.end()?;
    update(move |db, work| {
        let stored = root_of(db.read(), &args[1], work)?;
        let (path, value) = (PathText(&args[2]), parse_value(&args[3], None)?);
        let put = Put { path, value, places: Places::Any, overwrite: Overwrite::Merge };
        put.run(db, (&args[1], stored), "json.merge", work)
    })
}

/// Returns the root of a key's document, which outlives a change to the key.
fn root_of(db: Reader, key: &[u8], work: &mut Work) -> Parsed<Option<Value>> {
    Ok(find(db, key, work)?.map(|document| document.root().clone()))
}

/// Returns each key that a triple of `JSON.MSET` changes, with its root after all triples.
///
/// As in Redis, each path selects its places in the document as it was before the command.
fn plan_all<'a>(
    db: Reader,
    triples: &'a [Bytes],
    value_bytes_max: u64,
    work: &mut Work,
) -> Parsed<Vec<(&'a Bytes, Value)>> {
    let (mut drafts, mut changed) = (BTreeMap::new(), Vec::new());
    for triple in triples.chunks(3) {
        let [key, path, value] = triple else { return Err(wrong_arity("json.mset")) };
        let (stored, draft) = match drafts.entry(key) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => {
                let stored = root_of(db, key, work)?;
                let draft = Draft::new(stored.as_ref().unwrap_or(&Value::NULL), value_bytes_max);
                place.insert((stored, draft))
            }
        };
        let path = PathText(path);
        ensure!(stored.is_some() || path.is_root(), NOT_AT_ROOT);
        work.allow_for(path.0.len() + value.len());
        work.spend(path.0.len() + value.len())?;
        let value = parse_value(value, None)?;
        let put = Put { path, value, places: Places::Any, overwrite: Overwrite::Replace };
        put.apply(stored.as_ref(), draft, work)?;
        changed.extend(draft.take_change().then_some(key));
    }
    Ok(changed.into_iter().map(|key| (key, drafts[key].1.root().clone())).collect())
}

/// `JSON.MSET key path value ...`
pub fn mset(args: &[Bytes]) -> Parsed<impl Update> {
    ensure!(args.len() % 3 == 1, wrong_arity("json.mset"));
    update(move |db, work| {
        for (key, root) in paced(plan_all(db.read(), &args[1..], db.value_bytes_max, work)?) {
            store(db, key, "json.mset", root)?;
        }
        Ok(Frame::OK)
    })
}

/// `trymset value-bytes-max key path value ...` has the reply of `JSON.MSET`, and no effect. It
/// lets that command fail in all of its partitions, or in none.
pub fn try_mset(args: &[Bytes]) -> Parsed<impl Query> {
    let value_bytes_max = count(&args[1])? as u64;
    query(move |db, work| plan_all(db, &args[2..], value_bytes_max, work).map(|_| Frame::OK))
}

/// `JSON.DEL key [path]` and `JSON.FORGET`. As in Redis, a root without items goes, too.
pub fn delete(args: &[Bytes]) -> Parsed<impl Update> {
    const EVENT: &str = "json.del";
    update(move |db, work| {
        let Some(stored) = root_of(db.read(), &args[1], work)? else {
            return Ok(Frame::Integer(0));
        };
        let path = PathText::or_default(args.get(2)).parse()?;
        let mut matches = path.locate(stored.node(), work)?;
        keep_outermost(&mut matches);
        let mut draft = Draft::new(&stored, db.value_bytes_max);
        let mut removes_key = false;
        for Match { steps, .. } in &matches {
            let Some((last, parent)) = steps.split_last() else {
                removes_key = true;
                break;
            };
            draft.change(parent, work, |items, _| Ok(items.edit(|items| items.remove(*last))))?;
            removes_key = draft.root().node().items().is_some_and(|items| items.len() == 0);
        }
        let count = matches.len();
        drop(stored);
        if removes_key {
            drop(draft);
            db.store.delete(&args[1], db.now_ms, Event::of(Type::Json, EVENT));
        } else {
            draft.commit(db, &args[1], EVENT)?;
        }
        Ok(count.into())
    })
}

/// `JSON.CLEAR key [path]` empties arrays and objects, and sets numbers to 0.
pub fn clear(args: &[Bytes]) -> Parsed<impl Update> {
    ensure!(args.len() <= 3, wrong_arity("json.clear"));
    let cleared = |node: Node| match node {
        Node::Number(number) if number.to_f64() != 0.0 => {
            Some(Node::Number(Number::Integer(0)).into())
        }
        Node::Array(items) | Node::Object(items) if items.len() > 0 => {
            Some(Value::empty(items.shape()))
        }
        _ => None,
    };
    update(move |db, work| {
        let stored = root_of(db.read(), &args[1], work)?.ok_or(NO_DOCUMENT)?;
        let path = PathText::or_default(args.get(2)).parse()?;
        let mut draft = Draft::new(&stored, db.value_bytes_max);
        let mut count = 0_usize;
        for Match { steps, node } in path.locate(stored.node(), work)? {
            let Some(new) = cleared(node) else { continue };
            let changed = draft.change(&steps, work, |old, _| replace(old, new))?;
            count += usize::from(changed.is_some());
        }
        drop(stored);
        draft.commit(db, &args[1], "json.clear")?;
        Ok(count.into())
    })
}

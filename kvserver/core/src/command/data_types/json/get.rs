//! `JSON.GET`, `JSON.MGET` and `JSON.RESP`: the commands that return values.

use alloc::collections::BTreeSet;

use super::path::{Path, PathText};
use super::reply::{self, Format};
use super::{NO_VALUE, find, query};
use crate::command::prelude::*;
use crate::store::types::json::{Excess, Json, Node, Printer, Shape, Spacing, Step, Work};

struct GetOptions<'a> {
    spacing: Spacing<'a>,
    format: Format,
    /// Invariant: at least one.
    paths: Vec<PathText<'a>>,
}

impl<'a> GetOptions<'a> {
    /// Any word that is no option is a path.
    fn parse(args: &'a [Bytes], protocol: Protocol) -> Parsed<Self> {
        let mut get =
            Self { spacing: Spacing::default(), format: Format::String, paths: Vec::new() };
        let mut words = paced(args);
        while let Some(word) = words.next() {
            let mut value = || words.next().ok_or_else(|| wrong_arity("json.get"));
            match &*keyword(word) {
                "INDENT" => get.spacing.indent = value()?,
                "NEWLINE" => get.spacing.newline = value()?,
                "SPACE" => get.spacing.space = value()?,
                "NOESCAPE" => {}
                "FORMAT" => {
                    let is_resp_3 = protocol == Protocol::Resp3;
                    // Redis ignores it after a path.
                    ensure!(is_resp_3 || !get.paths.is_empty(), Format::NEEDS_RESP_3);
                    let format = Format::parse(value()?, Format::Strings)?;
                    get.format = if is_resp_3 { format } else { Format::String };
                }
                _ => get.paths.push(PathText(word)),
            }
        }
        if get.paths.is_empty() {
            get.paths.push(PathText::DEFAULT);
        }
        Ok(get)
    }
}

/// `JSON.GET key [INDENT indent] [NEWLINE newline] [SPACE space] [FORMAT format] [path ...]`
pub fn get(args: &[Bytes]) -> Parsed<impl Query> {
    query(move |db, work| {
        let GetOptions { spacing, format, paths } = GetOptions::parse(&args[2..], db.protocol)?;
        let Some(document) = find(db, &args[1], work)? else { return Ok(Frame::Nil) };
        let root = document.root().node();
        match paths[..] {
            _ if format != Format::String => {
                let expand = |path: &PathText| expanded(root, *path, (format, spacing), work);
                paths.iter().map(expand).collect::<Parsed<_>>().map(Frame::Array)
            }
            [path] => text_of(root, (path, &path.parse()?), spacing, work)?.ok_or(NO_VALUE),
            _ => text_by_path(root, &paths, spacing, work),
        }
    })
}

/// Parses one of several paths. Redis treats an invalid one as absent.
fn parse_among<'a>(path: PathText<'a>, work: &mut Work) -> Parsed<Option<Path<'a>>> {
    work.allow_for(path.0.len());
    work.spend(path.0.len())?;
    Ok(path.parse().ok())
}

fn print(
    spacing: Spacing,
    work: &mut Work,
    write: impl FnOnce(&mut Printer) -> Result<(), Excess>,
) -> Outcome {
    let mut printer = Printer::new(spacing, work);
    write(&mut printer)?;
    Ok(Frame::Bulk(printer.finish()?.into()))
}

/// Returns the text for one path; `None` if that has the older syntax, and selects nothing.
fn text_of(
    root: Node,
    (text, path): (PathText, &Path),
    spacing: Spacing,
    work: &mut Work,
) -> Parsed<Option<Frame>> {
    let nodes = path.select(root, work)?;
    match nodes.first() {
        _ if !text.is_legacy() => print(spacing, work, |out| out.array(&nodes)).map(Some),
        Some(first) => print(spacing, work, |out| out.value(*first)).map(Some),
        None => Ok(None),
    }
}

/// Returns the text of an object with a member for each path.
fn text_by_path(root: Node, texts: &[PathText], spacing: Spacing, work: &mut Work) -> Outcome {
    let is_legacy = texts.iter().all(|text| text.is_legacy());
    let (mut paths, mut seen) = (Vec::new(), BTreeSet::new());
    for text in texts.iter().filter(|text| seen.insert(text.0)) {
        paths.extend(parse_among(*text, work)?.map(|path| (Step::Name(text.0), path)));
    }
    let mut members = Vec::new();
    for (name, path) in &paths {
        let nodes = path.select(root, work)?;
        ensure!(!(is_legacy && nodes.is_empty()), NO_VALUE);
        work.count_output(size_of_val(&nodes[..]))?;
        members.push((*name, nodes));
    }
    print(spacing, work, |out| {
        out.container(Shape::Object, members.into_iter(), |out, nodes| match is_legacy {
            true => out.value(nodes[0]),
            false => out.array(&nodes),
        })
    })
}

/// Returns an array with the values of one path.
fn expanded(
    root: Node,
    text: PathText,
    (format, spacing): (Format, Spacing),
    work: &mut Work,
) -> Outcome {
    let Some(path) = parse_among(text, work)? else { return Ok(Frame::EMPTY) };
    let nodes = path.select(root, work)?.into_iter();
    let replies = nodes
        .map(|node| format.reply(node, work, |work| print(spacing, work, |it| it.value(node))));
    replies.collect::<Parsed<_>>().map(Frame::Array)
}

/// `JSON.MGET key ... path`
pub fn mget(args: &[Bytes]) -> Parsed<impl Query> {
    query(move |db, work| {
        let (keys, text) = (&args[1..args.len() - 1], PathText(&args[args.len() - 1]));
        let path = text.parse().ok();
        // A key that is repeated allows no further work.
        for key in BTreeSet::from_iter(paced(keys)) {
            work.allow_for(db.record(key).map_or(0, Record::bytes) as usize);
        }
        let reply = |key: &Bytes| match (db.find::<Json>(key), &path) {
            (Ok(Some(document)), Some(path)) => {
                Ok(text_of(document.root().node(), (text, path), Spacing::default(), work)?.into())
            }
            _ => Ok(Frame::Nil),
        };
        paced(keys).map(reply).collect::<Parsed<_>>().map(Frame::Array)
    })
}

/// `JSON.RESP key [path]`
pub fn resp(args: &[Bytes]) -> Parsed<impl Query> {
    query(move |db, work| {
        let Some(document) = find(db, &args[1], work)? else { return Ok(Frame::Nil) };
        let text = PathText::or_default(args.get(2));
        let path = text.parse()?;
        let nodes = path.select(document.root().node(), work)?;
        let mut replies = nodes.into_iter().map(|node| reply::marked(node, work));
        match text.is_legacy() {
            true => replies.next().ok_or(NO_VALUE)?,
            false => replies.collect::<Parsed<_>>().map(Frame::Array),
        }
    })
}

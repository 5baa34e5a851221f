//! The commands that treat a sorted set as points on Earth.

mod geohash;
mod polygon;
mod search;
mod values;

use geohash::Point;
pub use search::{Form, names_polygon, search, store};
use values::{coordinates_reply, distance_reply, parse_point, parse_unit_m};

use super::sorted_set::AddOptions;
use crate::command::prelude::*;
use crate::store::types::SortedSet;

/// `GEOADD key [NX|XX] [CH] <longitude latitude member> ...`
pub fn geoadd(args: &[Bytes]) -> Parsed<impl Update> {
    let mut options = Options(&args[2..]);
    let add = AddOptions::take(&mut options, &["NX", "XX", "CH"]);
    let (triples, incomplete) = options.rest().as_chunks();
    ensure!(!triples.is_empty() && incomplete.is_empty() && !add.has_nx_and_xx(), SYNTAX_ERROR);
    let members = triples.iter().map(|[longitude, latitude, member]| {
        Ok((parse_point(longitude, latitude)?.score(), member))
    });
    Ok(add.command(&args[1], members.collect::<Parsed<_>>()?))
}

fn point_of(set: &SortedSet, member: &[u8]) -> Option<Point> {
    set.score(member).map(Point::of_score)
}

/// `GEOPOS key member ...`
pub fn geopos(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let set = db.get::<SortedSet>(&args[1])?;
        Ok(Frame::array(args[2..].iter().map(|member| match point_of(&set, member) {
            Some(point) => coordinates_reply(db, point),
            None => Frame::NilArray,
        })))
    })
}

/// `GEOHASH key member ...`
pub fn geohash(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let set = db.get::<SortedSet>(&args[1])?;
        Ok(Frame::array(args[2..].iter().map(|member| point_of(&set, member).map(Point::text))))
    })
}

/// `GEODIST key member1 member2 [M|KM|FT|MI]`
pub fn geodist(args: &[Bytes]) -> Parsed<impl Query> {
    ensure!(args.len() <= 5, SYNTAX_ERROR);
    let unit_m = args.get(4).map_or(Ok(1.0), |unit| parse_unit_m(unit))?;
    Ok(move |db: Reader| {
        let set = db.get::<SortedSet>(&args[1])?;
        Ok(match (point_of(&set, &args[2]), point_of(&set, &args[3])) {
            (Some(from), Some(to)) => distance_reply(from.distance_m(to) / unit_m),
            _ => Frame::Nil,
        })
    })
}

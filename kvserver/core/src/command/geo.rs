//! The commands that treat a sorted set as points on Earth.

use super::geohash::{LATITUDE_MAX, Point, Shape};
use super::prelude::*;
use super::sorted_set::{self, Add};
use crate::store::types::Direction;
use crate::store::types::SortedSet;

fn point(args: &[Bytes]) -> Parsed<Point> {
    let (longitude, latitude) = (double(&args[0])?, double(&args[1])?);
    ensure!(
        longitude.abs() <= 180.0 && latitude.abs() <= LATITUDE_MAX,
        "ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"
    );
    Ok(Point { longitude, latitude })
}

fn unit_m(argument: &[u8]) -> Parsed<f64> {
    match &*keyword(argument) {
        "M" => Ok(1.0),
        "KM" => Ok(1000.0),
        "FT" => Ok(0.3048),
        "MI" => Ok(1609.34),
        _ => Err(Frame::error("ERR unsupported unit provided. please use M, KM, FT, MI")),
    }
}

/// Parses a radius, or a width and a height, then a unit. Returns the unit in metres, too.
fn shape(args: &[Bytes]) -> Parsed<(Shape, f64)> {
    let length =
        |at: usize, name| parse_double(&args[at]).ok_or_else(|| error!("ERR need numeric {name}"));
    if args.len() == 2 {
        let radius = length(0, "radius")?;
        ensure!(radius >= 0.0, "ERR radius cannot be negative");
        return unit_m(&args[1]).map(|unit| (Shape::Circle { radius: radius * unit }, unit));
    }
    let (width, height) = (length(0, "width")?, length(1, "height")?);
    ensure!(width >= 0.0 && height >= 0.0, "ERR height or width cannot be negative");
    unit_m(&args[2]).map(|unit| (Shape::Box { width: width * unit, height: height * unit }, unit))
}

fn coordinates(db: Reader, score: f64) -> Frame {
    let Point { longitude, latitude } = Point::of_score(score);
    Frame::array([longitude, latitude].map(|degrees| match db.protocol {
        Protocol::Resp2 => {
            Frame::bulk(format!("{degrees:.17}").trim_end_matches('0').trim_end_matches('.'))
        }
        Protocol::Resp3 => Frame::Double(format!("{degrees:.17}").parse().unwrap_or(degrees)),
    }))
}

pub fn geoadd(args: &[Bytes]) -> Parsed<impl Update> {
    let mut options = Options(&args[2..]);
    let add = Add::parse(&mut options, &["NX", "XX", "CH"]);
    let (triples @ [_, ..], []) = options.0.as_chunks::<3>() else { return Err(SYNTAX_ERROR) };
    ensure!(!(add.nx && add.xx), SYNTAX_ERROR);
    let members = triples.iter().map(|triple| Ok((point(triple)?.score(), &triple[2])));
    Ok(add.run(&args[1], members.collect::<Parsed<_>>()?))
}

pub fn geopos(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let set = db.get::<SortedSet>(&args[1])?;
        Ok(Frame::array(args[2..].iter().map(|member| {
            set.score(member).map_or(Frame::NilArray, |score| coordinates(db, score))
        })))
    })
}

pub fn geohash(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let set = db.get::<SortedSet>(&args[1])?;
        Ok(Frame::array(
            args[2..].iter().map(|member| Some(Point::of_score(set.score(member)?).text())),
        ))
    })
}

pub fn geodist(args: &[Bytes]) -> Parsed<impl Query> {
    ensure!(args.len() <= 5, SYNTAX_ERROR);
    let unit = args.get(4).map_or(Ok(1.0), |unit| unit_m(unit))?;
    Ok(move |db: Reader| {
        let set = db.get::<SortedSet>(&args[1])?;
        let [from, to] = [2, 3].map(|at| set.score(&args[at]).map(Point::of_score));
        Ok(from.zip(to).map(|(from, to)| format!("{:.4}", from.distance_m(to) / unit)).into())
    })
}

/// How a command states its search.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Form {
    Radius,
    RadiusByMember,
    Search,
}

#[derive(Default)]
struct Search<'a> {
    /// The centre, and whether a member gave it.
    centre: Option<(Point, bool)>,
    shape: Option<(Shape, f64)>,
    is_descending: Option<bool>,
    count: Option<usize>,
    takes_any: bool,
    with_distance: bool,
    with_hash: bool,
    with_coordinates: bool,
    destination: Option<&'a Bytes>,
    stores_distance: bool,
}

/// A member, its score, and its distance in the unit of the search.
type Found<'a> = (&'a [u8], f64, f64);

impl<'a> Search<'a> {
    fn parse(set: &SortedSet, args: &'a [Bytes], form: Form, may_store: bool) -> Parsed<Self> {
        let member = |name: &[u8]| {
            let score = set.score(name).or((set.len() == 0).then_some(0.0));
            score
                .map(Point::of_score)
                .ok_or(Frame::error("ERR could not decode requested zset member"))
        };
        let (mut search, mut options, is_search) =
            (Self::default(), Options(&args[2..]), form == Form::Search);
        match form {
            Form::Radius => search.centre = Some((point(options.values(2)?)?, false)),
            Form::RadiusByMember => search.centre = Some((member(options.value()?)?, true)),
            Form::Search if may_store => {
                (search.destination, options) = (Some(&args[1]), Options(&args[3..]))
            }
            Form::Search => {}
        }
        if !is_search {
            let shape = shape(options.values(2)?);
            search.shape =
                if form == Form::RadiusByMember && set.len() == 0 { None } else { Some(shape?) };
        }
        while let Some(option) = options.keyword() {
            match (&*option, search.centre, search.shape) {
                ("WITHDIST", ..) => search.with_distance = true,
                ("WITHHASH", ..) => search.with_hash = true,
                ("WITHCOORD", ..) => search.with_coordinates = true,
                ("ANY", ..) => search.takes_any = true,
                (order @ ("ASC" | "DESC"), ..) => search.is_descending = Some(order == "DESC"),
                ("COUNT", ..) => ensure!(
                    *search.count.insert(options.integer()?.max(0) as usize) > 0,
                    "ERR COUNT must be > 0"
                ),
                (what @ ("STORE" | "STOREDIST"), ..) if may_store && !is_search => {
                    search.destination = Some(options.value()?);
                    search.stores_distance = what == "STOREDIST";
                }
                _ if !is_search => return Err(SYNTAX_ERROR),
                ("STOREDIST", ..) if may_store => search.stores_distance = true,
                ("FROMMEMBER", None | Some((_, true)), _) => {
                    search.centre = Some((member(options.value()?)?, true))
                }
                ("FROMLONLAT", None | Some((_, false)), _) => {
                    search.centre = Some((point(options.values(2)?)?, false))
                }
                ("BYRADIUS", _, None | Some((Shape::Circle { .. }, _))) => {
                    search.shape = Some(shape(options.values(2)?)?)
                }
                ("BYBOX", _, None | Some((Shape::Box { .. }, _))) => {
                    search.shape = Some(shape(options.values(3)?)?)
                }
                _ => return Err(SYNTAX_ERROR),
            }
        }
        let name = name(args);
        let store = if is_search { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
        ensure!(
            search.destination.is_none() || !search.has_details(),
            "ERR {store} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
        );
        ensure!(
            search.centre.is_some(),
            "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}"
        );
        ensure!(
            search.shape.is_some() || !is_search,
            "ERR exactly one of BYRADIUS and BYBOX can be specified for {name}"
        );
        ensure!(
            search.count.is_some() || !search.takes_any,
            "ERR the ANY argument requires COUNT argument"
        );
        Ok(search)
    }

    fn has_details(&self) -> bool {
        self.with_distance || self.with_hash || self.with_coordinates
    }

    fn find<'s>(&self, db: Reader, set: &'s SortedSet) -> Vec<Found<'s>> {
        let Some(((centre, _), (shape, unit))) = self.centre.zip(self.shape) else {
            return Vec::new();
        };
        let rank = |score: u64| set.count_below_score(score as f64);
        let count = self.count.unwrap_or(usize::MAX);
        let candidates = shape
            .cover(centre)
            .into_iter()
            .flat_map(|cell| set.range(rank(cell.start)..rank(cell.end), Direction::Forward));
        let mut visited = 0;
        let found = candidates.filter_map(|(member, score)| {
            visited += 1;
            Some((member, score, shape.distance_m(centre, Point::of_score(score))? / unit))
        });
        let mut found: Vec<Found> =
            found.take(if self.takes_any { count } else { usize::MAX }).collect();
        db.store.work.add_elements(visited);
        if self.is_descending.is_some() || (self.count.is_some() && !self.takes_any) {
            let sign = if self.is_descending == Some(true) { -1.0 } else { 1.0 };
            offload_if(found.len() >= LONG_COST, || {
                found.sort_by(|first, second| (sign * first.2).total_cmp(&(sign * second.2)))
            });
        }
        found.truncate(count);
        found
    }

    fn reply(&self, db: Reader, set: &SortedSet) -> Frame {
        Frame::array(paced(self.find(db, set)).map(|(member, score, distance)| {
            let details = [
                Some(member.into()),
                self.with_distance.then(|| format!("{distance:.4}").into()),
                self.with_hash.then_some(Frame::Integer(score as i64)),
                self.with_coordinates.then(|| coordinates(db, score)),
            ];
            if self.has_details() {
                Frame::array(details.into_iter().flatten())
            } else {
                member.into()
            }
        }))
    }
}

pub fn search(args: &[Bytes], form: Form) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let set = db.get::<SortedSet>(&args[1])?;
        Ok(Search::parse(&set, args, form, false)?.reply(db, &set))
    })
}

pub fn store(args: &[Bytes], form: Form) -> Parsed<impl Update> {
    let (key, event) = if form == Form::Search {
        (&args[2], "geosearchstore")
    } else {
        (&args[1], "georadiusstore")
    };
    Ok(move |db: &mut Writer| {
        let set = db.read().get::<SortedSet>(key)?;
        let search = Search::parse(&set, args, form, true)?;
        let Some(destination) = search.destination else {
            return Ok(search.reply(db.read(), &set));
        };
        let scored = |(member, score, distance)| {
            (member, if search.stores_distance { distance } else { score })
        };
        let result =
            sorted_set::collect(db.read(), search.find(db.read(), &set).into_iter().map(scored));
        db.replace(destination, event, result)
    })
}

//! Finds the members within an area: `GEOSEARCH`, `GEORADIUS` and their relatives.
//!
//! A member can be the centre, so parsing needs the set.

use core::ops::Range;

use super::geohash::{Point, Shape};
use super::polygon::Polygon;
use super::values::{coordinates_reply, distance_reply, parse_point, parse_unit_m};
use crate::command::data_types::sorted_set;
use crate::command::prelude::*;
use crate::store::types::{Direction, SortedSet};

/// Bounds the time of a search in a polygon, which tests each candidate against each edge.
const EDGE_TESTS_MAX: usize = 1 << 30;
/// This many of those tests take as long as one candidate of a circle.
const EDGE_TESTS_PER_ELEMENT: usize = 64;

/// How a command states its search.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// `key longitude latitude radius unit [option ...]`
    Radius,
    /// `key member radius unit [option ...]`
    RadiusByMember,
    /// `[destination] key option ...`, with the centre and the area among the options.
    Search,
}

/// Whether a command can store its result.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Read,
    Write,
}

#[derive(Clone, Copy)]
enum Centre {
    Member(Point),
    Coordinates(Point),
}

impl Centre {
    fn take_member(set: &SortedSet, options: &mut Options) -> Parsed<Self> {
        let score = match set.score(options.value()?) {
            Some(score) => score,
            // An absent key has an empty result around any point.
            None if set.len() == 0 => 0.0,
            None => return Err(Frame::error("ERR could not decode requested zset member")),
        };
        Ok(Centre::Member(Point::of_score(score)))
    }

    fn take_coordinates(options: &mut Options) -> Parsed<Self> {
        let [longitude, latitude] = options.array()?;
        parse_point(longitude, latitude).map(Centre::Coordinates)
    }
}

#[derive(Clone, Copy)]
struct Area {
    shape: Shape,
    /// The unit of the arguments, and of distances in the result.
    unit_m: f64,
}

impl Area {
    fn circle([radius, unit]: &[Bytes; 2]) -> Parsed<Self> {
        let radius = parse_length(radius, "radius")?;
        ensure!(radius >= 0.0, "ERR radius cannot be negative");
        let unit_m = parse_unit_m(unit)?;
        Ok(Self { shape: Shape::Circle { radius: radius * unit_m }, unit_m })
    }

    fn rectangle([width, height, unit]: &[Bytes; 3]) -> Parsed<Self> {
        let width = parse_length(width, "width")?;
        let height = parse_length(height, "height")?;
        ensure!(width >= 0.0 && height >= 0.0, "ERR height or width cannot be negative");
        let unit_m = parse_unit_m(unit)?;
        Ok(Self { shape: Shape::Box { width: width * unit_m, height: height * unit_m }, unit_m })
    }
}

fn parse_length(argument: &[u8], name: &str) -> Parsed<f64> {
    parse_double(argument).ok_or_else(|| error!("ERR need numeric {name}"))
}

#[derive(Clone, Copy)]
enum Order {
    NearestFirst,
    FarthestFirst,
}

#[derive(Default)]
struct Search<'a> {
    centre: Option<Centre>,
    area: Option<Area>,
    /// It takes the place of both `centre` and `area`.
    polygon: Option<Polygon>,
    order: Option<Order>,
    count: Option<usize>,
    /// `ANY`: stops at `count` members instead of choosing the nearest.
    takes_any: bool,
    with_distance: bool,
    with_hash: bool,
    with_coordinates: bool,
    destination: Option<&'a Bytes>,
    stores_distance: bool,
}

struct Found<'a> {
    member: &'a [u8],
    score: f64,
    /// In the unit of the search.
    distance: f64,
}

impl<'a> Search<'a> {
    fn parse(
        db: Reader,
        set: &SortedSet,
        args: &'a [Bytes],
        form: Form,
        access: Access,
    ) -> Parsed<Self> {
        let mut search = Self::default();
        let mut options = Options(&args[2..]);
        match form {
            Form::Radius => {
                search.centre = Some(Centre::take_coordinates(&mut options)?);
                search.area = Some(Area::circle(options.array()?)?);
            }
            Form::RadiusByMember => {
                search.centre = Some(Centre::take_member(set, &mut options)?);
                let circle = options.array()?;
                // Redis does not parse the radius for an absent key.
                if set.len() > 0 {
                    search.area = Some(Area::circle(circle)?);
                }
            }
            Form::Search if access == Access::Write => {
                search.destination = Some(&args[1]);
                options = Options(&args[3..]);
            }
            Form::Search => {}
        }
        while let Some(option) = options.keyword() {
            match &*option {
                "WITHDIST" => search.with_distance = true,
                "WITHHASH" => search.with_hash = true,
                "WITHCOORD" => search.with_coordinates = true,
                "ANY" => search.takes_any = true,
                "ASC" => search.order = Some(Order::NearestFirst),
                "DESC" => search.order = Some(Order::FarthestFirst),
                "COUNT" => {
                    let count = options.integer()?;
                    ensure!(count > 0, "ERR COUNT must be > 0");
                    search.count = Some(count as usize);
                }
                name @ ("STORE" | "STOREDIST")
                    if access == Access::Write && form != Form::Search =>
                {
                    search.destination = Some(options.value()?);
                    search.stores_distance = name == "STOREDIST";
                }
                "STOREDIST" if access == Access::Write => search.stores_distance = true,
                "BYPOLYGON" if form == Form::Search && db.store.has_safeguards() => {
                    ensure!(search.centre.is_none() && search.area.is_none(), SYNTAX_ERROR);
                    search.polygon = Some(Polygon::take(&mut options)?);
                }
                name if form == Form::Search => search.take_place(set, name, &mut options)?,
                _ => return Err(SYNTAX_ERROR),
            }
        }
        search.check(args, form)?;
        Ok(search)
    }

    /// Takes the centre or the area of `GEOSEARCH`. An option may repeat, but excludes its
    /// alternative.
    fn take_place(&mut self, set: &SortedSet, option: &str, options: &mut Options) -> Parsed<()> {
        ensure!(self.polygon.is_none(), SYNTAX_ERROR);
        let shape = self.area.map(|area| area.shape);
        match option {
            "FROMMEMBER" if !matches!(self.centre, Some(Centre::Coordinates(_))) => {
                self.centre = Some(Centre::take_member(set, options)?);
            }
            "FROMLONLAT" if !matches!(self.centre, Some(Centre::Member(_))) => {
                self.centre = Some(Centre::take_coordinates(options)?);
            }
            "BYRADIUS" if !matches!(shape, Some(Shape::Box { .. })) => {
                self.area = Some(Area::circle(options.array()?)?);
            }
            "BYBOX" if !matches!(shape, Some(Shape::Circle { .. })) => {
                self.area = Some(Area::rectangle(options.array()?)?);
            }
            _ => return Err(SYNTAX_ERROR),
        }
        Ok(())
    }

    /// Checks the options against each other.
    fn check(&self, args: &[Bytes], form: Form) -> Parsed<()> {
        let name = name(args);
        let store =
            if form == Form::Search { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
        ensure!(
            self.destination.is_none() || !self.has_details(),
            "ERR {store} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
        );
        ensure!(
            self.centre.is_some() || self.polygon.is_some(),
            "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}"
        );
        ensure!(
            self.area.is_some() || self.polygon.is_some() || form != Form::Search,
            "ERR exactly one of BYRADIUS and BYBOX can be specified for {name}"
        );
        ensure!(
            self.count.is_some() || !self.takes_any,
            "ERR the ANY argument requires COUNT argument"
        );
        Ok(())
    }

    fn has_details(&self) -> bool {
        self.with_distance || self.with_hash || self.with_coordinates
    }

    /// Returns the members within the area, in the order of the cells that cover it.
    fn find_unsorted<'s>(&self, db: Reader, set: &'s SortedSet) -> Parsed<Vec<Found<'s>>> {
        if let Some(polygon) = &self.polygon {
            return self.find_in_polygon(db, set, polygon);
        }
        let (Some(Centre::Member(centre) | Centre::Coordinates(centre)), Some(area)) =
            (self.centre, self.area)
        else {
            return Ok(Vec::new());
        };
        let distance = |point| Some(area.shape.distance_m(centre, point)? / area.unit_m);
        let (found, visited) = self.filter(set, ranks_of(set, area.shape.cover(centre)), distance);
        db.store.work.add_elements(visited);
        Ok(found)
    }

    fn find_in_polygon<'s>(
        &self,
        db: Reader,
        set: &'s SortedSet,
        polygon: &Polygon,
    ) -> Parsed<Vec<Found<'s>>> {
        let centre = polygon.centre();
        let ranks = ranks_of(set, polygon.cover(centre));
        let candidates: usize = ranks.iter().map(Range::len).sum();
        let edges = polygon.edges();
        ensure!(
            candidates.saturating_mul(edges) <= EDGE_TESTS_MAX,
            "ERR {edges} vertices are too many for the {candidates} members near the polygon"
        );
        let cost = 1 + edges / EDGE_TESTS_PER_ELEMENT;
        let distance = |point| polygon.contains(point).then(|| centre.distance_m(point));
        let (found, visited) =
            offload_if(candidates * cost >= LONG_COST, || self.filter(set, ranks, distance));
        db.store.work.add_elements(visited * cost);
        Ok(found)
    }

    /// Returns the members at `ranks` that have a `distance`, and how many it has inspected.
    fn filter<'s>(
        &self,
        set: &'s SortedSet,
        ranks: Vec<Range<usize>>,
        distance: impl Fn(Point) -> Option<f64>,
    ) -> (Vec<Found<'s>>, usize) {
        let mut found = Vec::new();
        let mut visited = 0;
        let candidates = ranks.into_iter().flat_map(|ranks| set.range(ranks, Direction::Forward));
        for (member, score) in candidates {
            visited += 1;
            if let Some(distance) = distance(Point::of_score(score)) {
                found.push(Found { member, score, distance });
                if self.takes_any && self.count == Some(found.len()) {
                    break;
                }
            }
        }
        (found, visited)
    }

    fn find<'s>(&self, db: Reader, set: &'s SortedSet) -> Parsed<Vec<Found<'s>>> {
        let mut found = self.find_unsorted(db, set)?;
        let wants_nearest = self.count.is_some() && !self.takes_any;
        if let Some(order) = self.order.or(wants_nearest.then_some(Order::NearestFirst)) {
            offload_if(found.len() >= LONG_COST, || {
                found.sort_by(|first, second| match order {
                    Order::NearestFirst => first.distance.total_cmp(&second.distance),
                    Order::FarthestFirst => second.distance.total_cmp(&first.distance),
                })
            });
        }
        found.truncate(self.count.unwrap_or(usize::MAX));
        Ok(found)
    }

    fn reply(&self, db: Reader, set: &SortedSet) -> Outcome {
        Ok(Frame::array(paced(self.find(db, set)?).map(|Found { member, score, distance }| {
            if !self.has_details() {
                return member.into();
            }
            let mut details = vec![member.into()];
            if self.with_distance {
                details.push(distance_reply(distance));
            }
            if self.with_hash {
                details.push(Frame::Integer(score as i64));
            }
            if self.with_coordinates {
                details.push(coordinates_reply(db, Point::of_score(score)));
            }
            Frame::Array(details)
        })))
    }
}

/// Returns the ranks of the members in each cell.
fn ranks_of(set: &SortedSet, cells: Vec<Range<u64>>) -> Vec<Range<usize>> {
    let rank = |score: u64| set.count_below_score(score as f64);
    cells.into_iter().map(|cell| rank(cell.start)..rank(cell.end)).collect()
}

/// Whether a search has the option `BYPOLYGON`. A key or a member of that name has no number next.
pub fn names_polygon(args: &[Bytes]) -> bool {
    args[2..].windows(2).any(|pair| is(&pair[0], "BYPOLYGON") && count(&pair[1]).is_ok())
}

/// `GEOSEARCH`, `GEORADIUS_RO` and `GEORADIUSBYMEMBER_RO`
pub fn search(args: &[Bytes], form: Form) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let set = db.get::<SortedSet>(&args[1])?;
        Search::parse(db, &set, args, form, Access::Read)?.reply(db, &set)
    })
}

/// `GEOSEARCHSTORE`, and `GEORADIUS` and `GEORADIUSBYMEMBER`, which store only with an option
pub fn store(args: &[Bytes], form: Form) -> Parsed<impl Update> {
    let (key, event) = match form {
        Form::Search => (&args[2], "geosearchstore"),
        Form::Radius | Form::RadiusByMember => (&args[1], "georadiusstore"),
    };
    Ok(move |db: &mut Writer| {
        let set = db.read().get::<SortedSet>(key)?;
        let search = Search::parse(db.read(), &set, args, form, Access::Write)?;
        let Some(destination) = search.destination else {
            return search.reply(db.read(), &set);
        };
        let members = search.find(db.read(), &set)?.into_iter().map(|found| {
            (found.member, if search.stores_distance { found.distance } else { found.score })
        });
        let result = sorted_set::collect(db.read(), members);
        db.replace(destination, event, result)
    })
}

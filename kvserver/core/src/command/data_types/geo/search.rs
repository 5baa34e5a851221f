//! Finds the members within a circle or a box: `GEOSEARCH`, `GEORADIUS` and their relatives.
//!
//! A member can be the centre, so parsing needs the set.

use super::geohash::{Point, Shape};
use super::values::{coordinates_reply, distance_reply, parse_point, parse_unit_m};
use crate::command::data_types::sorted_set;
use crate::command::prelude::*;
use crate::store::types::{Direction, SortedSet};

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
    fn parse(set: &SortedSet, args: &'a [Bytes], form: Form, access: Access) -> Parsed<Self> {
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
            self.centre.is_some(),
            "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}"
        );
        ensure!(
            self.area.is_some() || form != Form::Search,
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
    fn find_unsorted<'s>(&self, db: Reader, set: &'s SortedSet) -> Vec<Found<'s>> {
        let mut found = Vec::new();
        let Some(Centre::Member(centre) | Centre::Coordinates(centre)) = self.centre else {
            return found;
        };
        let Some(Area { shape, unit_m }) = self.area else { return found };
        let rank = |score: u64| set.count_below_score(score as f64);
        let candidates = shape
            .cover(centre)
            .into_iter()
            .flat_map(|cell| set.range(rank(cell.start)..rank(cell.end), Direction::Forward));
        let mut visited = 0;
        for (member, score) in candidates {
            visited += 1;
            if let Some(distance_m) = shape.distance_m(centre, Point::of_score(score)) {
                found.push(Found { member, score, distance: distance_m / unit_m });
                if self.takes_any && self.count == Some(found.len()) {
                    break;
                }
            }
        }
        db.store.work.add_elements(visited);
        found
    }

    fn find<'s>(&self, db: Reader, set: &'s SortedSet) -> Vec<Found<'s>> {
        let mut found = self.find_unsorted(db, set);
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
        found
    }

    fn reply(&self, db: Reader, set: &SortedSet) -> Frame {
        Frame::array(paced(self.find(db, set)).map(|Found { member, score, distance }| {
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
                details.push(coordinates_reply(db.protocol, Point::of_score(score)));
            }
            Frame::Array(details)
        }))
    }
}

/// `GEOSEARCH`, `GEORADIUS_RO` and `GEORADIUSBYMEMBER_RO`
pub fn search(args: &[Bytes], form: Form) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let set = db.get::<SortedSet>(&args[1])?;
        Ok(Search::parse(&set, args, form, Access::Read)?.reply(db, &set))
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
        let search = Search::parse(&set, args, form, Access::Write)?;
        let Some(destination) = search.destination else {
            return Ok(search.reply(db.read(), &set));
        };
        let members = search.find(db.read(), &set).into_iter().map(|found| {
            (found.member, if search.stores_distance { found.distance } else { found.score })
        });
        let result = sorted_set::collect(db.read(), members);
        db.replace(destination, event, result)
    })
}

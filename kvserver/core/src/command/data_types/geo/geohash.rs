//! Points on a sphere as scores of a sorted set.
//!
//! A score interleaves 26 bits of longitude and of latitude, so a square cell is a range of
//! scores. Trigonometry comes from the libm crate, which computes alike on all processors. Scores
//! and distances are stored, so keep the order of the floating-point operations.

use alloc::vec::Vec;
use core::ops::{Range, RangeInclusive};

/// For each coordinate.
const BITS: u32 = 26;
pub const LONGITUDE_MAX: f64 = 180.0;
/// Where the square map of the Web Mercator projection ends.
pub const LATITUDE_MAX: f64 = 85.051_128_78;
const POLE_LATITUDE: f64 = 90.0;
const EARTH_RADIUS_M: f64 = 6_372_797.560_856;
const HALF_EQUATOR_M: f64 = 20_037_726.37;

const BASE32_DIGITS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";

/// Beyond each of these latitudes, Redis searches cells of twice the size.
const POLAR_LATITUDES: [f64; 2] = [66.0, 80.0];
/// Steps to the east and to the north, in the order in which Redis searches the cells.
const NEIGHBOURS: [(i64, i64); 9] =
    [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

/// In degrees.
#[derive(Clone, Copy)]
pub struct Point {
    pub longitude: f64,
    pub latitude: f64,
}

/// Sizes are in metres.
#[derive(Clone, Copy)]
pub enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

/// Returns which of `2^bits` parts of `-max..max` holds a coordinate.
fn part(degrees: f64, max: f64, bits: u32) -> i64 {
    ((degrees + max) / (2.0 * max) * f64::from(1 << bits)).floor() as i64
}

/// Puts the bits of `x` at the odd places, and those of `y` at the even ones.
fn interleave(x: i64, y: i64) -> u64 {
    let pair = |bit: u32| (((x >> bit) & 1) << 1) | ((y >> bit) & 1);
    (0..=BITS).map(|bit| pair(bit) << (2 * bit)).sum::<i64>() as u64
}

fn even_bits(hash: u64) -> u64 {
    (0..32).map(|bit| ((hash >> (2 * bit)) & 1) << bit).sum()
}

/// Returns the coordinate in the middle of one of the `2^BITS` parts of `-max..max`.
fn middle_of(part: u64, max: f64) -> f64 {
    let edge = |part: u64| -max + part as f64 / f64::from(1 << BITS) * (2.0 * max);
    ((edge(part) + edge(part + 1)) / 2.0).clamp(-max, max)
}

impl Point {
    fn hash(self, latitude_max: f64) -> u64 {
        interleave(
            part(self.longitude, LONGITUDE_MAX, BITS),
            part(self.latitude, latitude_max, BITS),
        )
    }

    pub fn score(self) -> f64 {
        self.hash(LATITUDE_MAX) as f64
    }

    /// Returns the centre of the smallest cell.
    pub fn of_score(score: f64) -> Self {
        let hash = score as u64;
        Self {
            longitude: middle_of(even_bits(hash >> 1), LONGITUDE_MAX),
            latitude: middle_of(even_bits(hash), LATITUDE_MAX),
        }
    }

    /// Returns the standard geohash, whose latitudes reach the poles.
    pub fn text(self) -> Vec<u8> {
        let hash = self.hash(POLE_LATITUDE);
        let digit = |index: u32| BASE32_DIGITS[((hash >> (2 * BITS - 5 * index)) & 31) as usize];
        // 52 bits fill ten digits. Redis pads them to eleven.
        (1..=10).map(digit).chain([b'0']).collect()
    }

    /// The haversine formula.
    pub fn distance_m(self, other: Point) -> f64 {
        let from = self.latitude.to_radians();
        let to = other.latitude.to_radians();
        let north = libm::sin((to - from) / 2.0);
        let east = libm::sin((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0);
        let haversine = north * north + libm::cos(from) * libm::cos(to) * east * east;
        2.0 * EARTH_RADIUS_M * libm::asin(haversine.sqrt().min(1.0))
    }
}

/// The degrees that a shape covers along one axis.
#[derive(Clone, Copy)]
struct Span {
    centre: f64,
    /// To either side.
    reach: f64,
    max: f64,
}

impl Span {
    fn centre_part(self, bits: u32) -> i64 {
        part(self.centre, self.max, bits)
    }

    /// Returns the parts that it touches. They can be beyond the map's edges.
    fn parts(self, bits: u32) -> RangeInclusive<i64> {
        let first = part(self.centre - self.reach, self.max, bits);
        first..=part(self.centre + self.reach, self.max, bits)
    }

    /// Whether it ends within the neighbours of its centre's part.
    fn fits(self, bits: u32) -> bool {
        let centre = self.centre_part(bits);
        let parts = self.parts(bits);
        centre - parts.start() <= 1 && parts.end() - centre <= 1
    }
}

impl Shape {
    /// Returns the distance of a point that is within the shape around `centre`.
    pub fn distance_m(self, centre: Point, point: Point) -> Option<f64> {
        let distance = centre.distance_m(point);
        let is_within = match self {
            Shape::Circle { radius } => distance <= radius,
            Shape::Box { width, height } => {
                let corner = Point { longitude: centre.longitude, latitude: point.latitude };
                corner.distance_m(centre) <= height / 2.0 && point.distance_m(corner) <= width / 2.0
            }
        };
        is_within.then_some(distance)
    }

    /// Returns the longitudes and the latitudes that the shape covers around `centre`.
    fn spans(self, centre: Point) -> (Span, Span) {
        let (east_m, north_m) = match self {
            Shape::Circle { radius } => (radius, radius),
            Shape::Box { width, height } => (width / 2.0, height / 2.0),
        };
        let north = (north_m / EARTH_RADIUS_M).to_degrees().min(180.0);
        // The parallel nearest to a pole is the shortest.
        let shrinkage = libm::cos((centre.latitude.abs() + north).min(LATITUDE_MAX).to_radians());
        // The haversine formula, solved for the longitude. The bounds keep it where it is monotonic
        // and precise; beyond them the span is the whole parallel.
        let sine = libm::sin((east_m / EARTH_RADIUS_M / 2.0).min(1.5)) / shrinkage;
        let east = if sine < 0.99 { 2.0 * libm::asin(sine).to_degrees() } else { 180.0 };
        (
            Span { centre: centre.longitude, reach: east, max: LONGITUDE_MAX },
            Span { centre: centre.latitude, reach: north, max: LATITUDE_MAX },
        )
    }

    /// Returns the scores of up to nine cells that cover the shape around `centre`.
    pub fn cover(self, centre: Point) -> Vec<Range<u64>> {
        let radius = match self {
            Shape::Circle { radius } => radius,
            Shape::Box { width, height } => libm::hypot(width, height) / 2.0,
        };
        let (longitudes, latitudes) = self.spans(centre);
        cover(longitudes, latitudes, estimated_bits(centre, radius))
    }
}

/// As [`Shape::cover`], for all points between two corners.
pub fn cover_box(centre: Point, south_west: Point, north_east: Point) -> Vec<Range<u64>> {
    let span = |centre: f64, low: f64, high: f64, max| Span {
        centre,
        reach: (centre - low).max(high - centre),
        max,
    };
    let corners = [
        south_west,
        north_east,
        Point { latitude: north_east.latitude, ..south_west },
        Point { latitude: south_west.latitude, ..north_east },
    ];
    let radius = corners.into_iter().map(|corner| centre.distance_m(corner)).fold(0.0, f64::max);
    cover(
        span(centre.longitude, south_west.longitude, north_east.longitude, LONGITUDE_MAX),
        span(centre.latitude, south_west.latitude, north_east.latitude, LATITUDE_MAX),
        estimated_bits(centre, radius),
    )
}

/// Returns Redis's first guess of the bits of a cell that is about as large as a circle.
fn estimated_bits(centre: Point, radius: f64) -> u32 {
    let doublings =
        (0..30).take_while(|bits| radius * f64::from(1 << bits) < HALF_EQUATOR_M).count();
    let polar = POLAR_LATITUDES.iter().filter(|polar| centre.latitude.abs() > **polar).count();
    BITS.min(doublings.saturating_sub(1 + polar) as u32)
}

/// The size and the order of the cells are Redis's, so that unsorted results have its order.
fn cover(longitudes: Span, latitudes: Span, bits_max: u32) -> Vec<Range<u64>> {
    let fits = |bits: &u32| longitudes.fits(*bits) && latitudes.fits(*bits);
    let bits = (1..=bits_max).rfind(fits).unwrap_or(1);
    let finer_bits = 2 * (BITS - bits);

    let columns = longitudes.parts(bits);
    let rows = latitudes.parts(bits);
    let mut cells = Vec::new();
    for (east, north) in NEIGHBOURS {
        let x = longitudes.centre_part(bits) + east;
        let y = latitudes.centre_part(bits) + north;
        // The map wraps around, so two neighbours can be one cell.
        let hash = interleave(x.rem_euclid(1 << bits), y.rem_euclid(1 << bits));
        let cell = hash << finer_bits..(hash + 1) << finer_bits;
        if columns.contains(&x) && rows.contains(&y) && !cells.contains(&cell) {
            cells.push(cell);
        }
    }
    // Points at the highest longitude or latitude have a 27th bit.
    cells.push(1 << (2 * BITS)..1 << (2 * BITS + 2));
    cells
}

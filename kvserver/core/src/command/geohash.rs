//! Points on a sphere as scores of a sorted set. Used by `geo.rs`.
//!
//! A score interleaves 26 bits of longitude and of latitude, so a square cell is a range of
//! scores. Trigonometry comes from the libm crate, which computes alike on all processors.

use alloc::vec::Vec;
use core::ops::Range;

const BITS: u32 = 26;
pub const LATITUDE_MAX: f64 = 85.051_128_78;
const EARTH_RADIUS_M: f64 = 6_372_797.560_856;
const HALF_EQUATOR_M: f64 = 20_037_726.37;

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

fn interleave(x: i64, y: i64) -> u64 {
    (0..=BITS).map(|bit| ((x >> bit & 1) << 1 | y >> bit & 1) << (2 * bit)).sum::<i64>() as u64
}

impl Point {
    fn hash(self, latitude_max: f64) -> u64 {
        interleave(part(self.longitude, 180.0, BITS), part(self.latitude, latitude_max, BITS))
    }

    pub fn score(self) -> f64 {
        self.hash(LATITUDE_MAX) as f64
    }

    /// Returns the centre of the smallest cell.
    pub fn of_score(score: f64) -> Self {
        let centre = |hash: u64, max: f64| {
            let part: u64 = (0..32).map(|bit| (hash >> (2 * bit) & 1) << bit).sum();
            let edge = |part: u64| -max + part as f64 / f64::from(1 << BITS) * (2.0 * max);
            ((edge(part) + edge(part + 1)) / 2.0).clamp(-max, max)
        };
        Self {
            longitude: centre(score as u64 >> 1, 180.0),
            latitude: centre(score as u64, LATITUDE_MAX),
        }
    }

    /// Returns the standard geohash, whose latitudes reach the poles.
    pub fn text(self) -> Vec<u8> {
        let digit = |index: u32| {
            b"0123456789bcdefghjkmnpqrstuvwxyz"
                [(self.hash(90.0) >> (2 * BITS - 5 * index) & 31) as usize]
        };
        (1..=10).map(digit).chain([b'0']).collect()
    }

    /// The haversine formula.
    pub fn distance_m(self, other: Point) -> f64 {
        let (from, to) = (self.latitude.to_radians(), other.latitude.to_radians());
        let north = libm::sin((to - from) / 2.0);
        let east = libm::sin((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0);
        2.0 * EARTH_RADIUS_M
            * libm::asin(
                (north * north + libm::cos(from) * libm::cos(to) * east * east).sqrt().min(1.0),
            )
    }
}

impl Shape {
    /// Returns the distance of a point that is within the shape around `centre`.
    pub fn distance_m(self, centre: Point, point: Point) -> Option<f64> {
        let corner = Point { longitude: centre.longitude, latitude: point.latitude };
        Some(centre.distance_m(point)).filter(|distance| match self {
            Shape::Circle { radius } => *distance <= radius,
            Shape::Box { width, height } => {
                corner.distance_m(centre) <= height / 2.0 && point.distance_m(corner) <= width / 2.0
            }
        })
    }

    /// Returns the scores of up to nine cells that cover the shape around `centre`. Their size and
    /// order are Redis's, so that unsorted results come in the same order.
    pub fn cover(self, centre: Point) -> Vec<Range<u64>> {
        let (east_m, north_m, radius) = match self {
            Shape::Circle { radius } => (radius, radius, radius),
            Shape::Box { width, height } => {
                (width / 2.0, height / 2.0, libm::hypot(width, height) / 2.0)
            }
        };
        let north = (north_m / EARTH_RADIUS_M).to_degrees().min(180.0);
        // The parallel nearest to a pole is the shortest.
        let shrinkage = libm::cos((centre.latitude.abs() + north).min(LATITUDE_MAX).to_radians());
        let sine = libm::sin((east_m / EARTH_RADIUS_M / 2.0).min(1.5)) / shrinkage;
        let east = if sine < 0.99 { 2.0 * libm::asin(sine).to_degrees() } else { 180.0 };
        let parts = |middle: f64, reach: f64, max: f64, bits| {
            [-reach, 0.0, reach].map(|shift| part(middle + shift, max, bits))
        };
        let grid = |bits| {
            [
                parts(centre.longitude, east, 180.0, bits),
                parts(centre.latitude, north, LATITUDE_MAX, bits),
            ]
        };

        let doublings =
            (0..30).take_while(|bits| radius * f64::from(1 << bits) < HALF_EQUATOR_M).count();
        let margin =
            1 + [66.0, 80.0].iter().filter(|polar| centre.latitude.abs() > **polar).count();
        let fits = |bits: &u32| {
            grid(*bits).iter().all(|[low, middle, high]| middle - low <= 1 && high - middle <= 1)
        };
        let bits = (1..=BITS.min(doublings.saturating_sub(margin) as u32)).rfind(fits).unwrap_or(1);

        let ([[west, x, east], [south, y, north]], mut cells) = (grid(bits), Vec::new());
        for (right, up) in
            [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)]
        {
            let hash =
                interleave((x + right).rem_euclid(1 << bits), (y + up).rem_euclid(1 << bits));
            let cell = hash << (2 * (BITS - bits))..(hash + 1) << (2 * (BITS - bits));
            if (west..=east).contains(&(x + right))
                && (south..=north).contains(&(y + up))
                && !cells.contains(&cell)
            {
                cells.push(cell);
            }
        }
        // Points at the highest longitude or latitude have a 27th bit.
        cells.push(1 << (2 * BITS)..1 << (2 * BITS + 2));
        cells
    }
}

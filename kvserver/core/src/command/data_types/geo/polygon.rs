//! The area of Valkey's `BYPOLYGON`. Its edges are straight in longitude and latitude.

use core::ops::Range;

use super::geohash::{Point, cover_box};
use super::values::parse_point;
use crate::command::prelude::*;

pub struct Polygon {
    /// At least three.
    vertices: Vec<Point>,
}

impl Polygon {
    /// Takes `count <longitude latitude> ...`.
    pub fn take(options: &mut Options) -> Parsed<Self> {
        ensure!(options.rest().len() >= 2, SYNTAX_ERROR);
        let count = parse_integer(options.value()?).and_then(|count| i32::try_from(count).ok());
        let count = count.ok_or(Frame::error("ERR invalid number of vertices"))?;
        ensure!(
            count >= 3 && count as usize <= options.rest().len() / 2,
            "ERR GEOSEARCH BYPOLYGON must have at least 3 vertices"
        );
        let (pairs, _) = options.values(2 * count as usize)?.as_chunks();
        let vertices = paced(pairs).map(|[longitude, latitude]| parse_point(longitude, latitude));
        Ok(Self { vertices: vertices.collect::<Parsed<_>>()? })
    }

    pub fn edges(&self) -> usize {
        self.vertices.len()
    }

    /// Returns the point from which distances count: the mean direction of the vertices.
    pub fn centre(&self) -> Point {
        let [mut x, mut y, mut z] = [0.0; 3];
        for vertex in paced(&self.vertices) {
            let longitude = vertex.longitude.to_radians();
            let latitude = vertex.latitude.to_radians();
            x += libm::cos(latitude) * libm::cos(longitude);
            y += libm::cos(latitude) * libm::sin(longitude);
            z += libm::sin(latitude);
        }
        Point {
            longitude: libm::atan2(y, x).to_degrees(),
            latitude: libm::atan2(z, libm::hypot(x, y)).to_degrees(),
        }
    }

    /// Returns the scores of the cells that cover it.
    pub fn cover(&self, centre: Point) -> Vec<Range<u64>> {
        let corner = |pick: fn(f64, f64) -> f64| {
            self.vertices.iter().fold(self.vertices[0], |corner, vertex| Point {
                longitude: pick(corner.longitude, vertex.longitude),
                latitude: pick(corner.latitude, vertex.latitude),
            })
        };
        cover_box(centre, corner(f64::min), corner(f64::max))
    }

    /// A point is inside if a ray from it to the east crosses an odd number of edges.
    pub fn contains(&self, point: Point) -> bool {
        let crosses = |(from, to): &(&Point, &Point)| {
            let rise = point.latitude - from.latitude;
            (from.latitude > point.latitude) != (to.latitude > point.latitude)
                && point.longitude
                    < (to.longitude - from.longitude) * rise / (to.latitude - from.latitude)
                        + from.longitude
        };
        let previous = self.vertices.last().into_iter().chain(&self.vertices);
        self.vertices.iter().zip(previous).filter(crosses).count() % 2 == 1
    }
}

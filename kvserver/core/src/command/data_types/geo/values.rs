//! Points and distances as arguments and as replies, with the precision that Redis prints.

use super::geohash::{LATITUDE_MAX, LONGITUDE_MAX, Point};
use crate::command::prelude::*;

pub fn parse_point(longitude: &[u8], latitude: &[u8]) -> Parsed<Point> {
    let longitude = double(longitude)?;
    let latitude = double(latitude)?;
    ensure!(
        longitude.abs() <= LONGITUDE_MAX && latitude.abs() <= LATITUDE_MAX,
        "ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"
    );
    Ok(Point { longitude, latitude })
}

/// Returns the length of a unit in metres.
pub fn parse_unit_m(argument: &[u8]) -> Parsed<f64> {
    one_of(argument, [("M", 1.0), ("KM", 1000.0), ("FT", 0.3048), ("MI", 1609.34)])
        .map_err(|_| Frame::error("ERR unsupported unit provided. please use M, KM, FT, MI"))
}

pub fn coordinates_reply(db: Reader, point: Point) -> Frame {
    if db.store.follows_redis_8() {
        return array![point.longitude, point.latitude];
    }
    Frame::array([point.longitude, point.latitude].map(|degrees| {
        let text = format!("{degrees:.17}");
        match db.protocol {
            Protocol::Resp2 => Frame::bulk(text.trim_end_matches('0').trim_end_matches('.')),
            Protocol::Resp3 => Frame::Double(text.parse().unwrap_or(degrees)),
        }
    }))
}

pub fn distance_reply(distance: f64) -> Frame {
    format!("{distance:.4}").into()
}

//! Geographic locations of regions. A location that an operator set takes precedence. Otherwise it
//! is derived from the region's name, if that is a city or a region of a major cloud provider.

use crate::health::types::Place;
use crate::model::proto::state::v1 as pb;

/// One line per city: `CITY LATITUDE LONGITUDE NAME…`, where the names are nearby cloud regions.
const KNOWN_LOCATIONS: &str = include_str!("places.txt");
/// Coordinates are stored as integers with this many units per degree.
const UNITS_PER_DEGREE: f64 = 10_000.0;

fn lookup_location(name: &str) -> Option<Place> {
    KNOWN_LOCATIONS.lines().find_map(|line| {
        let mut words = line.split(' ');
        let (city, latitude, longitude) = (words.next()?, words.next()?, words.next()?);
        let is_match = city == name || words.any(|word| word == name);
        let place = Place {
            latitude: latitude.parse().ok()?,
            longitude: longitude.parse().ok()?,
        };
        is_match.then_some(place)
    })
}

/// Parses a city, a cloud region or `LATITUDE,LONGITUDE`.
pub fn parse_location(text: &str) -> Option<Place> {
    let degrees = |text: &str, max: f64| {
        let degrees: f64 = text.trim().parse().ok()?;
        (degrees.abs() <= max).then_some(degrees)
    };
    match text.split_once(',') {
        Some((latitude, longitude)) => Some(Place {
            latitude: degrees(latitude, 90.0)?,
            longitude: degrees(longitude, 180.0)?,
        }),
        None => lookup_location(&text.trim().to_lowercase().replace(' ', "-")),
    }
}

/// Returns the configured location of `region`, or else the one that its name implies.
pub fn region_location(region: &str, configured: Option<pb::Place>) -> Option<Place> {
    let configured = configured.map(|place| Place {
        latitude: f64::from(place.latitude) / UNITS_PER_DEGREE,
        longitude: f64::from(place.longitude) / UNITS_PER_DEGREE,
    });
    configured.or_else(|| lookup_location(region))
}

/// Converts a location to its stored form.
pub fn location_record(place: Place) -> pb::Place {
    pb::Place {
        latitude: (place.latitude * UNITS_PER_DEGREE).round() as i32,
        longitude: (place.longitude * UNITS_PER_DEGREE).round() as i32,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_cities_cloud_regions_and_coordinates() {
        let at = |latitude, longitude| {
            Some(Place {
                latitude,
                longitude,
            })
        };
        assert_eq!(parse_location("Frankfurt"), at(50.1, 8.7));
        assert_eq!(parse_location("sao paulo"), at(-23.6, -46.6));
        assert_eq!(parse_location("us-east-1"), at(39.0, -77.5));
        assert_eq!(parse_location("-33.4, -70.7"), at(-33.4, -70.7));
        for bad in ["atlantis", "91,0", "0,181", "a,b", "1,2,3", "nan,0", ""] {
            assert_eq!(parse_location(bad), None, "{bad}");
        }
    }

    #[test]
    fn known_locations_are_valid_and_unique() {
        let mut seen = std::collections::BTreeSet::new();
        for line in KNOWN_LOCATIONS.lines() {
            let mut words = line.split(' ');
            let city = words.next().unwrap();
            assert!(parse_location(city).is_some(), "{line}");
            for name in std::iter::once(city).chain(words.skip(2)) {
                assert!(seen.insert(name), "{name}");
            }
        }
    }
}

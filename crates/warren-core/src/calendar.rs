//! Cron expressions in a time zone.
//!
//! Daylight saving follows Vixie cron. A time that's skipped in spring is due right after the gap,
//! and one that's repeated in autumn is due the first time. If the hour starts with `*`, the
//! expression follows real time instead.

use crate::time::WallTime;
use cronexpr::{Crontab, MakeTimestamp};
use jiff::Timestamp;
use jiff::tz::{AmbiguousOffset, TimeZone, TimeZoneDatabase};

/// The names of the five fields.
const FIELDS: [&str; 5] = ["minute", "hour", "day of month", "month", "day of week"];
/// The maximum length of an expression.
const EXPRESSION_BYTES_MAX: usize = 256;
/// Where the search starts that checks whether an expression ever matches. It's a leap year, so 29
/// February is found.
const PROBE: WallTime = WallTime(1_704_067_200_000);
/// Seconds in a day, which is also the most that a zone's offset has ever changed at once.
const DAY: i64 = 24 * 3600;

/// The times that match a cron expression.
#[derive(Clone, Debug)]
pub struct Calendar {
    /// The expression in UTC, so that it matches civil times without knowing about offsets.
    cron: Crontab,
    zone: TimeZone,
    follows_real_time: bool,
}

/// Offsets from UTC, in seconds.
struct OffsetRange {
    min: i64,
    max: i64,
}

impl Calendar {
    /// Parses five cron fields, or a shorthand such as `@daily`, in UTC.
    ///
    /// # Errors
    /// What's wrong with which field, or that no day matches.
    pub fn parse(expression: &str) -> Result<Self, String> {
        let expanded = match expression.trim() {
            "@hourly" => "0 * * * *",
            "@daily" | "@midnight" => "0 0 * * *",
            "@weekly" => "0 0 * * 0",
            "@monthly" => "0 0 1 * *",
            "@yearly" | "@annually" => "0 0 1 1 *",
            other => other,
        };
        let fields: Vec<&str> = expanded.split_ascii_whitespace().collect();
        if fields.len() != FIELDS.len()
            || expanded.len() > EXPRESSION_BYTES_MAX
            || !expanded.is_ascii()
        {
            return Err(format!(
                "{expression:.80?} is not a cron expression: write MINUTE HOUR DAY MONTH WEEKDAY, as in \"0 3 * * *\", \
                 or @hourly, @daily, @weekly, @monthly or @yearly"
            ));
        }

        // Parse each field on its own first, so that an error can name it.
        for (i, (name, value)) in FIELDS.into_iter().zip(&fields).enumerate() {
            let mut alone = ["*"; FIELDS.len()];
            alone[i] = value;
            crontab(&alone).map_err(|why| format!("{name} {value:?}: {why}"))?;
        }

        let hour_field = fields[1];
        let follows_real_time = hour_field.starts_with('*');
        let calendar = Self { cron: crontab(&fields)?, zone: TimeZone::UTC, follows_real_time };
        match calendar.next(PROBE) {
            Some(_) => Ok(calendar),
            None => Err(format!("{expression:?} never matches: there is no such day")),
        }
    }

    /// The same expression in an IANA time zone. The rules are built in, so all managers agree on
    /// them.
    ///
    /// # Errors
    /// There is no such zone.
    pub fn in_zone(self, name: &str) -> Result<Self, String> {
        let zone = TimeZoneDatabase::bundled().get(name).ok().filter(|zone| !zone.is_unknown());
        let unknown =
            || format!("{name:.80?} is not a time zone: write UTC or a name such as Europe/Berlin");
        Ok(Self { zone: zone.ok_or_else(unknown)?, ..self })
    }

    /// The first matching time later than `after`. `None` if there is none within four years.
    #[must_use]
    pub fn next(&self, after: WallTime) -> Option<WallTime> {
        let after = i64::try_from(after.0 / 1000).ok()?;

        // Around a change of the offset, civil times and instants are in different orders, so look
        // further both ways.
        let mut civil = after + self.offsets(after)?.min;
        let mut earliest: Option<i64> = None;
        loop {
            let civil_match = self.cron.find_next(MakeTimestamp::from_second(civil).ok()?);
            let Ok(civil_match) = civil_match else { break };
            civil = civil_match.timestamp().as_second();

            // Stop once no later civil time can be an earlier instant.
            if let Some(earliest) = earliest
                && self.offsets(earliest).is_none_or(|offsets| civil > earliest + offsets.max)
            {
                break;
            }

            // When clocks change, a civil time is skipped (a gap) or repeated (a fold). It still
            // matches exactly once, unless the schedule follows real time.
            let offsets = match self.zone.to_ambiguous_timestamp(civil_match.datetime()).offset() {
                AmbiguousOffset::Unambiguous { offset } => vec![offset],
                AmbiguousOffset::Gap { .. } if self.follows_real_time => vec![],
                AmbiguousOffset::Fold { before, after } if self.follows_real_time => {
                    vec![before, after]
                }
                AmbiguousOffset::Gap { before, .. } | AmbiguousOffset::Fold { before, .. } => {
                    vec![before]
                }
            };
            let instants = offsets.iter().map(|offset| civil - i64::from(offset.seconds()));
            earliest = instants.filter(|at| *at > after).chain(earliest).min();
        }

        u64::try_from(earliest?).ok().map(|seconds| WallTime(seconds * 1000))
    }

    /// All matching times later than `after`, in order.
    pub fn after(&self, after: WallTime) -> impl Iterator<Item = WallTime> {
        std::iter::successors(self.next(after), |last| self.next(*last))
    }

    /// The lowest and the highest offset from UTC within a day of a Unix time, in seconds.
    fn offsets(&self, at: i64) -> Option<OffsetRange> {
        let offset =
            |at| Some(i64::from(self.zone.to_offset(Timestamp::from_second(at).ok()?).seconds()));
        let before = offset(at - DAY)?;
        let after = offset(at + DAY)?;
        Some(OffsetRange { min: before.min(after), max: before.max(after) })
    }
}

fn crontab(fields: &[&str]) -> Result<Crontab, String> {
    cronexpr::parse_crontab(&format!("{} UTC", fields.join(" "))).map_err(|error| {
        // The library's message repeats the expression and marks a position in it. The reason comes
        // last.
        let text = error.to_string();
        text.rsplit("^ ").next().unwrap_or(&text).trim().to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The next four times after `from`, in the zone's own time with its offset.
    fn times(expression: &str, zone: &str, from: &str) -> String {
        let calendar = Calendar::parse(expression).unwrap().in_zone(zone).unwrap();
        let from = WallTime(from.parse::<Timestamp>().unwrap().as_millisecond().cast_unsigned());
        let show = |at: WallTime| {
            let at = Timestamp::from_millisecond(at.0.cast_signed()).unwrap();
            at.to_zoned_datetime(calendar.zone.clone()).strftime("%d %H:%M%z").to_string()
        };
        calendar.after(from).take(4).map(show).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn a_fixed_time_is_due_once_a_day_across_daylight_saving() {
        for (expression, zone, from, expected) in [
            (
                "30 2 * * *",
                "Europe/Berlin",
                "2026-03-27T12:00Z",
                "28 02:30+0100, 29 03:30+0200, 30 02:30+0200, 31 02:30+0200",
            ),
            (
                "30 2 * * *",
                "Europe/Berlin",
                "2026-10-23T12:00Z",
                "24 02:30+0200, 25 02:30+0200, 26 02:30+0100, 27 02:30+0100",
            ),
            // Lord Howe Island shifts by half an hour.
            (
                "15 2 * * *",
                "Australia/Lord_Howe",
                "2026-10-02T00:00Z",
                "03 02:15+1030, 04 02:45+1100, 05 02:15+1100, 06 02:15+1100",
            ),
            (
                "45 1 * * *",
                "Australia/Lord_Howe",
                "2026-04-03T00:00Z",
                "04 01:45+1100, 05 01:45+1100, 06 01:45+1030, 07 01:45+1030",
            ),
        ] {
            assert_eq!(times(expression, zone, from), expected);
        }
    }

    #[test]
    fn a_wildcard_hour_follows_real_time() {
        for (zone, from, expected) in [
            (
                "Europe/Berlin",
                "2026-03-29T00:10Z",
                "29 01:30+0100, 29 03:00+0200, 29 03:30+0200, 29 04:00+0200",
            ),
            (
                "Europe/Berlin",
                "2026-10-25T00:10Z",
                "25 02:30+0200, 25 02:00+0100, 25 02:30+0100, 25 03:00+0100",
            ),
            (
                "Australia/Lord_Howe",
                "2026-04-04T14:10Z",
                "05 01:30+1100, 05 01:30+1030, 05 02:00+1030, 05 02:30+1030",
            ),
        ] {
            assert_eq!(times("*/30 * * * *", zone, from), expected);
        }
    }

    #[test]
    fn mistakes_name_their_field() {
        for (expression, problem) in [
            ("0 0 30 2 *", "never matches"),
            ("0 25 * * *", "hour \"25\""),
            ("0 0 3 * * *", "MINUTE HOUR"),
            ("@reboot", "@daily"),
        ] {
            let error = Calendar::parse(expression).unwrap_err();
            assert!(error.contains(problem), "{error}");
        }
        assert!(Calendar::parse("0 0 29 2 *").is_ok());
        assert!(Calendar::parse("@daily").unwrap().in_zone("Berlin").is_err());
    }
}

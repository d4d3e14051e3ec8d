//! Parses ISO 8601 durations like `java.time.Duration`.

const NANOS_PER_SECOND: i128 = 1_000_000_000;

/// `Duration.parse`: the nanoseconds of a text such as `P1DT2H30M4.5S`. Each number and the whole
/// text may have a sign.
pub fn parse_duration(text: &str) -> Option<i128> {
    // Java rejects `T` at the end, but not `t`.
    if text.ends_with('T') {
        return None;
    }

    let text = text.to_ascii_uppercase();
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(&text);
    let rest = unsigned.strip_prefix('P')?;
    let (days, time) = rest.split_once('T').unwrap_or((rest, ""));
    if days.is_empty() && time.is_empty() {
        return None;
    }

    let (days, rest) = parse_time_unit(days, 'D', 86_400)?;
    if !rest.is_empty() {
        return None;
    }
    let (hours, rest) = parse_time_unit(time, 'H', 3600)?;
    let (minutes, rest) = parse_time_unit(rest, 'M', 60)?;
    let (seconds, nanos) = parse_seconds(rest)?;

    let time_seconds = hours.checked_add(minutes.checked_add(seconds)?)?;
    let total_seconds = days.checked_add(time_seconds)?;
    let magnitude = i128::from(total_seconds) * NANOS_PER_SECOND + i128::from(nanos);
    let nanos = if text.starts_with('-') { -magnitude } else { magnitude };

    // A Java `Duration` holds its seconds in a `long`.
    i64::try_from(nanos.div_euclid(NANOS_PER_SECOND)).ok()?;
    Some(nanos)
}

/// The number before the unit, in seconds, or 0 without the unit; and the rest of the text.
fn parse_time_unit(text: &str, unit: char, seconds: i64) -> Option<(i64, &str)> {
    match text.split_once(unit) {
        Some((number, rest)) => Some((number.parse::<i64>().ok()?.checked_mul(seconds)?, rest)),
        None => Some((0, text)),
    }
}

/// The seconds of `4.5S`, and the nanoseconds of the fraction.
fn parse_seconds(text: &str) -> Option<(i64, i64)> {
    if text.is_empty() {
        return Some((0, 0));
    }
    let text = text.strip_suffix('S')?;
    let (seconds, fraction) = text.split_once(['.', ',']).unwrap_or((text, ""));
    if fraction.len() > 9 || !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let magnitude: i64 = format!("{fraction:0<9}").parse().ok()?;
    let nanos = if seconds.starts_with('-') { -magnitude } else { magnitude };
    Some((seconds.parse().ok()?, nanos))
}

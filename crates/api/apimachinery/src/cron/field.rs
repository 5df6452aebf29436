//! One field of a cron schedule: ranges such as `*`, `5`, `1-5`, `*/15` or `1-10/3`, separated by commas.

use super::ScheduleError;

pub(super) struct Field {
    min: u32,
    max: u32,
    /// Names for the numbers from `min` on.
    names: &'static [&'static str],
}

pub(super) const MINUTES: Field = Field { min: 0, max: 59, names: &[] };
pub(super) const HOURS: Field = Field { min: 0, max: 23, names: &[] };
pub(super) const DAYS: Field = Field { min: 1, max: 31, names: &[] };
pub(super) const MONTHS: Field = Field {
    min: 1,
    max: 12,
    names: &["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"],
};
pub(super) const WEEKDAYS: Field =
    Field { min: 0, max: 6, names: &["sun", "mon", "tue", "wed", "thu", "fri", "sat"] };

impl Field {
    /// The numbers as bits, and whether the field has a `*` without a larger step.
    pub(super) fn parse(&self, text: &str) -> Result<(u64, bool), ScheduleError> {
        text.split(',').filter(|range| !range.is_empty()).try_fold((0, false), |(bits, is_any), range| {
            let (more, is_star) = self.range(range)?;
            Ok((bits | more, is_any || is_star))
        })
    }

    fn range(&self, text: &str) -> Result<(u64, bool), ScheduleError> {
        let range = text.to_owned();
        let (ends, step) = match text.split('/').collect::<Vec<_>>()[..] {
            [ends] => (ends, None),
            [ends, step] => (ends, Some(step)),
            _ => return Err(ScheduleError::TooManySlashes(range)),
        };
        let (first, last, is_star) = match ends.split('-').collect::<Vec<_>>()[..] {
            ["*" | "?", ..] => (self.min, self.max, true),
            [first] if step.is_some() => (self.number(first)?, self.max, false),
            [only] => (self.number(only)?, self.number(only)?, false),
            [first, last] => (self.number(first)?, self.number(last)?, false),
            _ => return Err(ScheduleError::TooManyHyphens(range)),
        };
        let step = step.map_or(Ok(1), number)?;
        if first < self.min {
            return Err(ScheduleError::BelowMinimum { first, min: self.min, range });
        }
        if last > self.max {
            return Err(ScheduleError::AboveMaximum { last, max: self.max, range });
        }
        if first > last {
            return Err(ScheduleError::Reversed { first, last, range });
        }
        if step == 0 {
            return Err(ScheduleError::ZeroStep(range));
        }
        let numbers = (first..=last).step_by(usize::try_from(step).unwrap_or(usize::MAX));
        Ok((numbers.fold(0, |bits, number| bits | 1 << number), is_star && step == 1))
    }

    fn number(&self, text: &str) -> Result<u32, ScheduleError> {
        let named = (self.min..).zip(self.names).find(|(_, name)| name.eq_ignore_ascii_case(text));
        named.map_or_else(|| number(text), |(number, _)| Ok(number))
    }
}

fn number(text: &str) -> Result<u32, ScheduleError> {
    match text.parse::<i64>() {
        Ok(number) if number < 0 => Err(ScheduleError::Negative { number, text: text.to_owned() }),
        Ok(number) => Ok(u32::try_from(number).unwrap_or(u32::MAX)),
        Err(_) => Err(ScheduleError::NotANumber(text.to_owned())),
    }
}

//! The indexes of an Indexed Job, as ascending intervals: `1,3-5,7`.

#[derive(Debug, thiserror::Error)]
pub(super) enum IndexesError {
    #[error("cannot convert string to integer for index: {0:?}")]
    NoNumber(String),
    #[error("too large index: {0:?}")]
    TooLarge(String),
    #[error(
        "the fragment {0:?} violates the requirement that an index interval can have at most two parts separated by '-'"
    )]
    TooManyParts(String),
    #[error("non-increasing order, previous: {previous}, current: {current}")]
    Order { previous: i64, current: i64 },
}

/// The number of indexes in a text such as `1,3-5,7`.
pub(super) fn count(text: &str, completions: i64) -> Result<i64, IndexesError> {
    let (mut total, mut previous) = (0, -1);
    for part in text.split(',').filter(|_| !text.is_empty()) {
        let (first, last) = interval(part, completions)?;
        if previous >= first {
            return Err(IndexesError::Order { previous, current: first });
        }
        total += last - first + 1;
        previous = last;
    }
    Ok(total)
}

/// The lowest index that two ascending lists of intervals share. Invalid intervals do not count.
pub(super) fn first_in_both(a: &str, b: &str, completions: i64) -> Option<i64> {
    let [mut a, mut b] =
        [a, b].map(|text| text.split(',').filter_map(move |part| interval(part, completions).ok()));
    let (mut left, mut right) = (a.next()?, b.next()?);
    loop {
        if left.1 < right.0 {
            left = a.next()?;
        } else if right.1 < left.0 {
            right = b.next()?;
        } else {
            return Some(left.0.max(right.0));
        }
    }
}

/// The first and the last index of `3-5` or `7`.
fn interval(text: &str, completions: i64) -> Result<(i64, i64), IndexesError> {
    let index = |text: &str| {
        let index: i64 = text.parse().map_err(|_| IndexesError::NoNumber(text.to_owned()))?;
        if index >= completions { Err(IndexesError::TooLarge(text.to_owned())) } else { Ok(index) }
    };
    match text.split_once('-') {
        None => index(text).map(|only| (only, only)),
        Some((_, last)) if last.contains('-') => Err(IndexesError::TooManyParts(text.to_owned())),
        Some((first, last)) => match (index(first)?, index(last)?) {
            (previous, current) if previous >= current => Err(IndexesError::Order { previous, current }),
            limits => Ok(limits),
        },
    }
}

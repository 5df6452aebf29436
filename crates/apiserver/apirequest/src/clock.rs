//! The wall clock, for the times in objects.

pub fn now_s() -> i64 {
    jiff::Timestamp::now().as_second()
}

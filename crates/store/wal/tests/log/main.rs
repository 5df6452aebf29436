//! The log on simulated and real disks.

mod crash_points;
mod properties;
mod real_disk;
mod scripts;

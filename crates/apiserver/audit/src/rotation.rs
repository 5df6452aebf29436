//! The audit log's file and its rotation by size, with a limited number of old files.
//!
//! Names are those of kube-apiserver: `audit-2026-12-18T04-15-36.000.log` beside `audit.log`, with `.gz` if compressed.
//! Invariants: each line is in exactly one file. If a rotation fails, logging continues in the current file and the
//! rotation is repeated later. Old files are compressed and removed by a separate thread.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};

use apiconfig::config::AuditRotation;
use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::{Timestamp, tz::TimeZone};
use tracing::warn;

const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";
const DAY_S: i64 = 86_400;

pub(crate) struct RotatingFile {
    path: PathBuf,
    file: BufWriter<File>,
    size_bytes: u64,
    /// 0: never rotated.
    size_bytes_max: u64,
    /// Size of the file at the next attempt to rotate.
    rotate_at_bytes: u64,
    cleaner: SyncSender<()>,
}

impl RotatingFile {
    pub(crate) fn open(path: &Path, rotation: AuditRotation) -> io::Result<RotatingFile> {
        let file = open(path)?;
        let size_bytes = file.metadata()?.len();
        let size_bytes_max = rotation.size_mb_max.saturating_mul(1024 * 1024);
        let (cleaner, requests) = sync_channel(1);
        let backups = Backups { path: path.to_path_buf(), rotation };
        std::thread::Builder::new().name("audit-clean".to_string()).spawn(move || {
            while requests.recv().is_ok() {
                if let Err(error) = backups.clean(Timestamp::now()) {
                    warn!(%error, log = %backups.path.display(), "failed to remove or compress old audit logs");
                }
            }
        })?;
        let _ = cleaner.try_send(());
        Ok(RotatingFile {
            path: path.to_path_buf(),
            file: BufWriter::new(file),
            size_bytes,
            size_bytes_max,
            rotate_at_bytes: size_bytes_max,
            cleaner,
        })
    }

    pub(crate) fn write(&mut self, line: &[u8]) -> io::Result<()> {
        let size_bytes = self.size_bytes + line.len() as u64;
        if self.size_bytes_max > 0 && self.size_bytes > 0 && size_bytes > self.rotate_at_bytes {
            self.rotate();
        }
        self.file.write_all(line)?;
        self.size_bytes += line.len() as u64;
        Ok(())
    }

    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }

    fn rotate(&mut self) {
        match self.try_rotate(Timestamp::now()) {
            Ok(()) => {
                (self.size_bytes, self.rotate_at_bytes) = (0, self.size_bytes_max);
                // If the cleaner was already notified, it will also see this file.
                let _ = self.cleaner.try_send(());
            }
            Err(error) => {
                warn!(%error, log = %self.path.display(), "failed to rotate the audit log, appending to the current file");
                self.rotate_at_bytes = self.size_bytes + self.size_bytes_max;
            }
        }
    }

    fn try_rotate(&mut self, now: Timestamp) -> io::Result<()> {
        self.file.flush()?;
        let backup = free_name(&self.path, now);
        fs::rename(&self.path, &backup)?;
        match open(&self.path) {
            Ok(file) => self.file = BufWriter::new(file),
            Err(error) => {
                fs::rename(&backup, &self.path)?;
                return Err(error);
            }
        }
        Ok(())
    }
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(0o600).open(path)
}

/// `audit.log` -> (`audit-`, `.log`)
fn name_parts(path: &Path) -> (String, String) {
    let text = |part: Option<&std::ffi::OsStr>| part.unwrap_or_default().to_string_lossy().into_owned();
    let extension = text(path.extension());
    let extension = if extension.is_empty() { extension } else { format!(".{extension}") };
    (format!("{}-", text(path.file_stem())), extension)
}

/// The name of an old file. Two rotations within a millisecond get different names.
fn free_name(path: &Path, now: Timestamp) -> PathBuf {
    let (prefix, extension) = name_parts(path);
    let mut time = now;
    loop {
        let name = format!("{prefix}{}{extension}", time.strftime(TIME_FORMAT));
        let candidate = path.with_file_name(name);
        if !candidate.exists() && !compressed(&candidate).exists() {
            return candidate;
        }
        time = time.saturating_add(jiff::SignedDuration::from_millis(1)).unwrap_or(time);
    }
}

fn compressed(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".gz");
    PathBuf::from(name)
}

struct Backups {
    path: PathBuf,
    rotation: AuditRotation,
}

impl Backups {
    /// Newest first, with the times in their names.
    fn list(&self) -> io::Result<Vec<(Timestamp, PathBuf)>> {
        let (prefix, extension) = name_parts(&self.path);
        let directory = self.path.parent().filter(|directory| !directory.as_os_str().is_empty());
        let mut found = Vec::new();
        for entry in fs::read_dir(directory.unwrap_or(Path::new(".")))? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            let bare = name.strip_suffix(".gz").unwrap_or(&name);
            let time = bare.strip_prefix(&prefix).and_then(|rest| rest.strip_suffix(&extension));
            let time = time.and_then(|time| jiff::civil::DateTime::strptime(TIME_FORMAT, time).ok());
            if let Some(time) = time.and_then(|time| time.to_zoned(TimeZone::UTC).ok()) {
                found.push((time.timestamp(), self.path.with_file_name(name)));
            }
        }
        found.sort_by(|a, b| b.cmp(a));
        Ok(found)
    }

    /// Removes old and superfluous files, and compresses the others.
    fn clean(&self, now: Timestamp) -> io::Result<()> {
        let AuditRotation { age_days_max, backups_max, compress, .. } = self.rotation;
        for (index, (time, path)) in self.list()?.into_iter().enumerate() {
            let age_s = now.as_second() - time.as_second();
            let is_old = age_days_max > 0 && age_s > i64::from(age_days_max) * DAY_S;
            if is_old || backups_max > 0 && index >= backups_max {
                fs::remove_file(path)?;
            } else if compress && path.extension().is_none_or(|extension| extension != "gz") {
                compress_file(&path)?;
            }
        }
        Ok(())
    }
}

/// The uncompressed file is removed after the compressed one is complete.
fn compress_file(path: &Path) -> io::Result<()> {
    let unfinished = path.with_extension("gz.tmp");
    let output = OpenOptions::new().create(true).write(true).truncate(true).mode(0o600).open(&unfinished)?;
    let mut encoder = GzEncoder::new(BufWriter::new(output), Compression::fast());
    io::copy(&mut File::open(path)?, &mut encoder)?;
    encoder.finish()?.flush()?;
    fs::rename(&unfinished, compressed(path))?;
    fs::remove_file(path)
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    fn names(directory: &Path) -> Vec<String> {
        let entries = fs::read_dir(directory).unwrap();
        let mut names: Vec<String> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn the_log_is_begun_anew_at_its_size_and_no_line_is_lost_or_cut() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.log");
        fs::write(&path, "before\n").unwrap();
        let rotation = AuditRotation { size_mb_max: 1, ..AuditRotation::default() };
        let mut log = RotatingFile::open(&path, rotation).unwrap();
        let line = |number: usize| format!("{number} {}\n", "x".repeat(100_000));
        for number in 0..25 {
            log.write(line(number).as_bytes()).unwrap();
        }
        log.flush().unwrap();
        let files = names(directory.path());
        assert_eq!(files.len(), 3, "{files:?}");
        let read = |name: &String| fs::read_to_string(directory.path().join(name)).unwrap();
        let texts: Vec<String> = files.iter().map(read).collect();
        assert!(texts.iter().all(|text| text.len() <= 1024 * 1024 && text.ends_with('\n')));
        let expected: String = std::iter::once("before\n".to_owned()).chain((0..25).map(line)).collect();
        assert!(texts.concat() == expected, "names sort by time, the current log last");
    }

    #[test]
    fn old_logs_are_compressed_and_bounded_by_number_and_age() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.log");
        let now: Timestamp = "2026-12-18T00:00:00Z".parse().unwrap();
        for name in [
            "audit-2026-12-17T01-00-00.000.log",
            "audit-2026-12-16T01-00-00.000.log.gz",
            "audit-2026-12-15T01-00-00.000.log",
            "audit-2026-11-01T01-00-00.000.log",
            "audit-notes.log",
            "audit.log",
        ] {
            fs::write(directory.path().join(name), name).unwrap();
        }
        let clean = |age_days_max, backups_max, compress| {
            let rotation = AuditRotation { size_mb_max: 1, age_days_max, backups_max, compress };
            Backups { path: path.clone(), rotation }.clean(now).unwrap();
            names(directory.path())
        };
        assert_eq!(clean(0, 0, false).len(), 6, "without bounds all stay");
        assert_eq!(clean(30, 0, false).len(), 5);
        assert_eq!(
            clean(0, 2, true),
            [
                "audit-2026-12-16T01-00-00.000.log.gz",
                "audit-2026-12-17T01-00-00.000.log.gz",
                "audit-notes.log",
                "audit.log"
            ]
        );
        let mut text = String::new();
        let packed = File::open(directory.path().join("audit-2026-12-17T01-00-00.000.log.gz")).unwrap();
        flate2::read::GzDecoder::new(packed).read_to_string(&mut text).unwrap();
        assert_eq!(text, "audit-2026-12-17T01-00-00.000.log");
    }
}

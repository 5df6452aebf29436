//! Makes the Debian package: an `ar` archive with a version, a tar archive of control files, and a tar archive of the
//! installed files.

use std::process::Command;

use anyhow::{Result, bail};

use super::VERSION;
use super::program::Program;
use super::tree::{Archive, Tree};

/// Systemd units, their user account, and their settings.
pub(super) const CONFIGURATION: [(&str, &str); 6] = [
    ("usr/lib/systemd/system/binnacle.service", include_str!("../../packaging/binnacle.service")),
    ("usr/lib/systemd/system/binnacle-node.service", include_str!("../../packaging/binnacle-node.service")),
    ("usr/lib/systemd/system/binnacle-store.service", include_str!("../../packaging/binnacle-store.service")),
    ("usr/lib/sysusers.d/binnacle.conf", include_str!("../../packaging/sysusers.conf")),
    ("etc/default/binnacle", include_str!("../../packaging/binnacle.default")),
    ("etc/default/binnacle-store", include_str!("../../packaging/binnacle-store.default")),
];
/// Scripts that dpkg runs after unpacking the package and before removing its files.
const POSTINST: &str = include_str!("../../packaging/postinst");
const PRERM: &str = include_str!("../../packaging/prerm");

/// `data` is the archive with `files`.
pub(super) fn package(program: &Program, files: &Tree, data: &Archive, time_s: u64) -> Result<Vec<u8>> {
    let conffiles = CONFIGURATION.iter().filter(|(path, _)| path.starts_with("etc/"));
    let mut control = Tree::default();
    control.file("control", 0o644, describe(program, files)?.into());
    control.file(
        "conffiles",
        0o644,
        conffiles.map(|(path, _)| format!("/{path}\n")).collect::<String>().into(),
    );
    control.file("postinst", 0o755, POSTINST.into());
    control.file("prerm", 0o755, PRERM.into());
    let control = control.archive(time_s, 9)?;
    let members = [
        ("debian-binary", b"2.0\n".as_slice()),
        ("control.tar.gz", control.bytes.as_slice()),
        ("data.tar.gz", data.bytes.as_slice()),
    ];
    Ok(ar(&members, time_s))
}

fn describe(program: &Program, files: &Tree) -> Result<String> {
    let mut needs = Vec::new();
    for library in program.libraries()? {
        let name = library.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let package = match name.split('.').next().unwrap_or_default() {
            "libc" | "libm" => format!("libc6 (>= 2.{})", program.glibc_minor()),
            "libgcc_s" => "libgcc-s1".to_owned(),
            loader if loader.starts_with("ld-") => continue,
            _ => bail!("the program is linked to {name}, whose package is not known here"),
        };
        if !needs.contains(&package) {
            needs.push(package);
        }
    }
    needs.sort();
    let maintainer = maintainer().map(|maintainer| format!("Maintainer: {maintainer}\n")).unwrap_or_default();
    Ok(format!(
        "Package: binnacle\n\
         Version: {VERSION}\n\
         Architecture: {}\n\
         {maintainer}\
         Installed-Size: {}\n\
         Depends: {}\n\
         Section: admin\n\
         Priority: optional\n\
         Description: etcd-compatible store and Kubernetes-compatible control plane\n \
         One program that speaks etcd's v3 API and serves the Kubernetes API, with a\n \
         scheduler and controllers. etcdctl, kubectl and client-go work unchanged.\n",
        program.architecture(),
        files.size_bytes().div_ceil(1024),
        needs.join(", "),
    ))
}

/// Whoever makes the package: by the variables of Debian's tools, otherwise by git's configuration. Without a
/// maintainer, dpkg warns and installs the package.
fn maintainer() -> Option<String> {
    let setting = |variable: &str, key: &str| {
        let configured =
            || String::from_utf8(Command::new("git").args(["config", key]).output().ok()?.stdout).ok();
        let text = std::env::var(variable).ok().or_else(configured)?;
        Some(text.lines().next()?.trim().to_owned()).filter(|line| !line.is_empty())
    };
    Some(format!("{} <{}>", setting("DEBFULLNAME", "user.name")?, setting("DEBEMAIL", "user.email")?))
}

/// Each member has a header of 60 bytes and begins at an even position.
fn ar(members: &[(&str, &[u8])], time_s: u64) -> Vec<u8> {
    let mut archive = b"!<arch>\n".to_vec();
    for (name, content) in members {
        let size = content.len();
        archive.extend(format!("{name:<16}{time_s:<12}{:<6}{:<6}{:<8}{size:<10}`\n", 0, 0, 100_644).bytes());
        archive.extend_from_slice(content);
        archive.extend((size % 2 == 1).then_some(b'\n'));
    }
    archive
}

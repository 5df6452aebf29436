//! Reports readiness to systemd, if the unit asks for it (`Type=notify`, as in etcd's units).

use std::ffi::OsStr;
#[cfg(target_os = "linux")]
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::{env, io};

/// Sends `READY=1` to the socket in `NOTIFY_SOCKET`. Does nothing if the variable is not set.
pub(crate) fn ready() {
    let Some(name) = env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()) else { return };
    if let Err(error) = send(&name) {
        tracing::error!(%error, "failed to notify systemd for readiness");
    }
}

/// A name that begins with `@` is an abstract socket address.
fn send(name: &OsStr) -> io::Result<()> {
    let address = match name.as_encoded_bytes() {
        #[cfg(target_os = "linux")]
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(name)?,
    };
    UnixDatagram::unbound()?.send_to_addr(b"READY=1", &address).map(drop)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn readiness_is_sent_to_socket_files_and_abstract_names() {
        let folder = tempfile::TempDir::new().unwrap();
        let path = folder.path().join("notify");
        let name = format!("binnacle-test-{}", std::process::id());
        let sockets = [
            (UnixDatagram::bind(&path).unwrap(), path.into_os_string()),
            (
                UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap(),
                format!("@{name}").into(),
            ),
        ];
        for (socket, name) in sockets {
            send(&name).unwrap();
            let mut text = [0; 16];
            let size = socket.recv(&mut text).unwrap();
            assert_eq!(&text[..size], b"READY=1");
        }
        assert!(send(OsStr::new("/nonexistent/notify")).is_err());
    }
}

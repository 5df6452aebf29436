//! Errors at the start of a member. Each is one line.

use std::{fs, net::TcpListener};

use store::{Config, TlsFiles};
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

use crate::one::{self, Member};

async fn refusal(config: Config) -> String {
    match store::start(config, CancellationToken::new()).await {
        Ok(_) => panic!("the member started"),
        Err(error) => {
            let text = error.to_string();
            assert!(!text.contains('\n'), "more than one line: {text}");
            text
        }
    }
}

#[tokio::test]
async fn ports_in_use_are_named() {
    let folder = TempDir::new().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", taken.local_addr().unwrap());
    let mut config = one::config("one", &folder);
    config.listen_client_urls = vec![url.parse().unwrap()];
    assert_eq!(refusal(config).await, format!("listen {url}: address already in use"));
    let mut config = one::config("one", &folder);
    config.listen_peer_urls = vec![url.parse().unwrap()];
    config.initial_advertise_peer_urls = config.listen_peer_urls.clone();
    let text = refusal(config).await;
    assert!(text.contains("in use") && text.contains(&url["http://".len()..]), "{text}");
}

#[tokio::test]
async fn a_file_in_place_of_the_data_directory_is_named() {
    let folder = TempDir::new().unwrap();
    let mut config = one::config("one", &folder);
    config.data_dir = folder.path().join("file");
    fs::write(&config.data_dir, "").unwrap();
    let expected = format!("{} is a file; choose a folder with --data-dir", config.data_dir.display());
    assert_eq!(refusal(config).await, expected);
}

#[tokio::test]
async fn certificates_that_cannot_be_used_are_named() {
    let folder = TempDir::new().unwrap();
    let mut config = one::config("one", &folder);
    let missing = folder.path().join("missing.crt");
    let files =
        |cert_file| Some(TlsFiles { cert_file, key_file: "missing.key".into(), ..Default::default() });
    config.client_tls = files(missing.clone());
    let text = refusal(config.clone()).await;
    assert!(text.starts_with(&format!("cannot read certificate file {}: ", missing.display())), "{text}");
    let junk = folder.path().join("junk.crt");
    fs::write(&junk, "junk").unwrap();
    config.client_tls = files(junk.clone());
    assert_eq!(
        refusal(config).await,
        format!("certificate file {} has no certificate in PEM form", junk.display())
    );
}

#[tokio::test]
async fn initial_flags_are_checked_only_without_data() {
    let member = Member::start().await;
    member.put("k", "v").await;
    let (mut config, folder) = member.stop_and_keep().await;
    config.initial_cluster_token = "another".to_owned();
    config.initial_cluster = vec![("stranger".to_owned(), "http://127.0.0.1:1".parse().unwrap())];
    let text = refusal(Config { data_dir: folder.path().join("empty"), ..config.clone() }).await;
    assert!(text.starts_with("couldn't find local name"), "{text}");

    let member = Member::run(config, folder, None).await;
    assert!(member.get("k").await.is_some());
    member.stop().await;
}

#[tokio::test]
async fn a_damaged_log_stops_the_member_with_file_and_offset() {
    let member = Member::start_with(|config| config.fsync = true).await;
    for number in 0..20 {
        member.put(&format!("needle-{number:02}"), "v").await;
    }
    let (config, _folder) = member.stop_and_keep().await;
    let mut damaged = 0;
    for entry in fs::read_dir(config.data_dir.join("member/wal")).unwrap() {
        let path = entry.unwrap().path();
        let Ok(mut bytes) = fs::read(&path) else { continue };
        if let Some(place) = bytes.windows(9).position(|window| window == b"needle-03") {
            bytes[place] ^= 1;
            fs::write(&path, bytes).unwrap();
            damaged += 1;
        }
    }
    assert_eq!(damaged, 1);
    let text = refusal(config).await;
    assert!(text.contains("member/wal/") && text.contains("offset"), "{text}");
}

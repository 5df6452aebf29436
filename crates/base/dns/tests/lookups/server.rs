//! A DNS server on the loopback interface, for the tests of every crate that looks up SRV records.
//!
//! As a real server, it truncates datagrams at 512 bytes. Before each answer it sends one with a wrong id. It fails
//! for every name with `broken` in it.

use std::{sync::Arc, time::Duration};

use dns::Resolver;
use simple_dns::{
    CLASS, Name, Packet, PacketFlag, RCODE, ResourceRecord,
    rdata::{RData, SRV},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, UdpSocket},
};

/// Serves lines of `NAME PRIORITY WEIGHT PORT TARGET` until the test ends. Returns a resolver that asks this server.
pub(crate) async fn serve(zone: &str) -> Resolver {
    let (udp, tcp) = loop {
        let udp = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        if let Ok(tcp) = TcpListener::bind(udp.local_addr().unwrap()).await {
            break (udp, tcp);
        }
    };
    let servers = vec![udp.local_addr().unwrap()];
    let (zone, same_zone): (Arc<str>, Arc<str>) = (zone.into(), zone.into());
    tokio::spawn(async move {
        let mut query = [0; 512];
        while let Ok((length, client)) = udp.recv_from(&mut query).await {
            let mut stray = answer("", &query[..length]);
            stray[0] ^= 1;
            let mut answer = answer(&zone, &query[..length]);
            if answer.len() > 512 {
                answer.truncate(512);
                answer[2] |= PacketFlag::TRUNCATION.bits().to_be_bytes()[0];
            }
            for datagram in [stray, answer] {
                udp.send_to(&datagram, client).await.unwrap();
            }
        }
    });
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = tcp.accept().await {
            let mut query = vec![0; stream.read_u16().await.unwrap().into()];
            stream.read_exact(&mut query).await.unwrap();
            let answer = answer(&same_zone, &query);
            stream.write_u16(answer.len().try_into().unwrap()).await.unwrap();
            stream.write_all(&answer).await.unwrap();
        }
    });
    Resolver {
        servers,
        search: Vec::new(),
        ndots: 1,
        timeout: Duration::from_secs(60),
        attempts: 1,
        tcp_only: false,
    }
}

fn answer(zone: &str, query: &[u8]) -> Vec<u8> {
    let mut answer = Packet::parse(query).unwrap().into_reply();
    answer.set_flags(PacketFlag::RECURSION_AVAILABLE);
    let asked = answer.questions[0].qname.to_string();
    for line in zone.lines() {
        if let [name, priority, weight, port, target] = line.split_whitespace().collect::<Vec<_>>()[..]
            && name == asked
        {
            let [priority, weight, port] = [priority, weight, port].map(|number| number.parse().unwrap());
            let srv = SRV { priority, weight, port, target: Name::new_unchecked(target) };
            answer.answers.push(ResourceRecord::new(
                Name::new_unchecked(name),
                CLASS::IN,
                60,
                RData::SRV(srv),
            ));
        }
    }
    if asked.contains("broken") {
        *answer.rcode_mut() = RCODE::ServerFailure;
    } else if answer.answers.is_empty() {
        *answer.rcode_mut() = RCODE::NameError;
    }
    answer.build_bytes_vec_compressed().unwrap()
}

//! etcdctl as a small program of its own, without the server code of the `binnacle` binary.

fn main() -> std::process::ExitCode {
    let offline = ctl::Offline {
        restore: |_, _| Err("restore needs the binnacle binary, which contains the store".to_owned()),
        defragment: |_, _| Err("defrag needs the binnacle binary, which contains the store".to_owned()),
    };
    ctl::main(ctl::Program::Etcdctl, std::env::args_os().skip(1).collect(), offline)
}

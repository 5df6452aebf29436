#!/usr/bin/env python3
"""Ours beside a real etcd under etcd's Go client: three members, TLS with client certificates everywhere.

LOAD is the program of tests/clients/go/load. It runs on the same cores as the members, so the ratio of their CPU time
says more about them than the ratio of rates.
"""

import argparse
import os
import re
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

from testbed.waiting import wait_until

CLIENT_URLS = [f"https://127.0.0.1:{21000 + number}" for number in range(3)]
PEER_URLS = [f"https://127.0.0.1:{21010 + number}" for number in range(3)]
# Requests, and the flags of the load program.
LOADS = {
    "put 256 B, 1 client": (1500, "-conns 3 -clients 1 -op put"),
    "put 256 B, 64 clients": (20000, "-conns 6 -clients 64 -op put"),
    "put 256 B, 300 connections": (15000, "-conns 300 -clients 300 -op put"),
    "update 4 KiB, 64 clients": (10000, "-conns 6 -clients 64 -op update -size 4096"),
    "linearizable get, 64 clients": (30000, "-conns 6 -clients 64 -op get"),
    "list of 500 keys, 8 clients": (600, "-conns 3 -clients 8 -op list"),
}
CERTIFICATES = """
key='-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes'
openssl req -x509 $key -days 2 -subj /CN=ca -keyout ca.key -out ca.crt
openssl req $key -subj /CN=m -keyout m.key -out m.csr
printf 'subjectAltName=IP:127.0.0.1\\nextendedKeyUsage=serverAuth,clientAuth' >extensions
openssl x509 -req -in m.csr -CA ca.crt -CAkey ca.key -CAcreateserial -days 2 -out m.crt -extfile extensions
"""

Members = list[subprocess.Popen[bytes]]
# For each load, requests per second and the members' CPU time per request in microseconds.
Figures = dict[str, tuple[float, float]]


def start(program: list[str], number: int, data: str) -> subprocess.Popen[bytes]:
    cluster = ",".join(f"m{other}={url}" for other, url in enumerate(PEER_URLS))
    flags = [f"--name=m{number}", f"--data-dir={data}/{number}", f"--initial-cluster={cluster}", "--log-level=error"]
    flags += [f"--{flag}={CLIENT_URLS[number]}" for flag in ("listen-client-urls", "advertise-client-urls")]
    flags += [f"--{flag}={PEER_URLS[number]}" for flag in ("listen-peer-urls", "initial-advertise-peer-urls")]
    tls = ("cert-file=m.crt", "key-file=m.key", "trusted-ca-file=ca.crt", "client-cert-auth")
    flags += [f"--{side}{flag}" for side in ("", "peer-") for flag in tls]
    return subprocess.Popen([*program, *flags], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def cpu_s(members: Members) -> float:
    stats = (Path(f"/proc/{member.pid}/stat").read_text().split() for member in members)
    return sum(int(stat[13]) + int(stat[14]) for stat in stats) / os.sysconf("SC_CLK_TCK")


def wait_until_ready(binnacle: str) -> None:
    ctl = [binnacle, "ctl", "--cacert=ca.crt", "--cert=m.crt", "--key=m.key", f"--endpoints={','.join(CLIENT_URLS)}"]
    put = [*ctl, "put", "k", "v" * 256]
    wait_until("the members answer", lambda: subprocess.run(put, capture_output=True, check=False).returncode == 0)
    time.sleep(1)


def measure(program: list[str], binnacle: str, load: str) -> Figures:
    figures: Figures = {}
    with tempfile.TemporaryDirectory(dir=".") as data:
        members = [start(program, number, data) for number in range(3)]
        try:
            wait_until_ready(binnacle)
            for name, (total, flags) in LOADS.items():
                command = [load, "-endpoints", ",".join(CLIENT_URLS), "-total", str(total), *flags.split()]
                before = cpu_s(members)
                said = subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=200, check=True).stdout
                rate = float(re.findall(r"Requests/sec:\s+([\d.]+)", said)[0])
                figures[name] = (rate, (cpu_s(members) - before) / total * 1e6)
        finally:
            for member in members:
                member.kill()
                member.wait()
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("binnacle", "etcd", "load"):
        parser.add_argument(name, type=os.path.abspath)
    parser.add_argument("--rounds", type=int, default=2)
    options = parser.parse_args()
    programs = ([options.binnacle, "store"], [options.etcd])
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        subprocess.run(["sh", "-ec", CERTIFICATES], check=True, capture_output=True)
        runs = [[measure(one, options.binnacle, options.load) for one in programs] for _ in range(options.rounds)]
    print("| load | ours per s | CPU us | etcd per s | CPU us | ratio of rates | of CPU time |")
    print("|---|---:|---:|---:|---:|---:|---:|")
    for name in LOADS:
        cells = (statistics.median(run[side][name][column] for run in runs) for side in (0, 1) for column in (0, 1))
        rate, cpu, their_rate, their_cpu = cells
        both = f"{rate:.0f} | {cpu:.0f} | {their_rate:.0f} | {their_cpu:.0f}"
        print(f"| {name} | {both} | {rate / their_rate:.1f} | {their_cpu / cpu:.1f} |")


if __name__ == "__main__":
    main()

"""Runs Go, Java and Python clients behind the manual's load balancers, on Binnacle and on upstream. See README.md."""

import argparse
import itertools
import re
import shutil
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from rig.servers import (
    CHECKOUT,
    CLIENTS,
    PATIENCE_S,
    Process,
    Rig,
    Server,
    enter_sandbox,
    format_apiserver_command,
    run,
)
from testbed.checks import finish, record
from testbed.clusters import format_store_flags

HERE = Path(__file__).resolve().parent
MEMBERS = ["192.168.7.1", "192.168.7.2", "192.168.7.3"]
BALANCERS = {"haproxy": "192.168.7.10", "nginx": "192.168.7.11", "nginx-http": "192.168.7.12"}
PROGRAMS = {
    "go": [str(CLIENTS / "bin/balancer-client")],
    "java": ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{CLIENTS}/fabric8/*", str(HERE / "clients/Client.java")],
    "python": [sys.executable, "-u", str(HERE / "clients/client.py")],
}
# A firewall forgets a connection that is silent for this time. kube-apiserver's TCP keepalive comes after 180 s.
FIREWALL_TIMEOUT_S = 210


def start_binnacle(rig: Rig, address: str) -> list[Process]:
    flags = f"--advertise {address} --api {address}:6443 --store {address}:2379 --peer {address}:2380"
    if address != MEMBERS[0] and not (rig.directory / address).exists():
        flags += f" {rig.wait_for_join_flags(MEMBERS[0])}"
    member = rig.start_member(address, flags)
    Server("api", 6443, member, address).wait_until_ready()
    return [member]


def start_upstream(rig: Rig, address: str) -> list[Process]:
    peers = ",".join(f"{member}=http://{member}:2380" for member in MEMBERS)
    client, peer = f"http://{address}:2379", f"http://{address}:2380"
    store = " ".join(["./etcd", *format_store_flags(client, peer, address, peers)])
    api = (
        f"{format_apiserver_command(client)} --bind-address {address} --shutdown-delay-duration 5s "
        "--shutdown-watch-termination-grace-period 5s"
    )
    return [rig.start(address, api), rig.start(f"{address}-etcd", store)]


def start_balancers(rig: Rig) -> None:
    """Takes the configurations from the manual, and gives each an address of its own."""
    guide = (CHECKOUT / "docs/guides/load-balancer.md").read_text()
    blocks = re.findall(r"```(?:haproxy|nginx)\n(.*?)```", guide, re.DOTALL)
    haproxy, stream, http = (
        block.replace(BALANCERS["haproxy"], address) for block, address in zip(blocks, BALANCERS.values(), strict=True)
    )
    authority = rig.directory / MEMBERS[0] / "pki/ca.crt" if rig.binnacle else rig.certificate
    for name, source in {"proxy.crt": rig.certificate, "proxy.key": rig.key, "ca.crt": authority}.items():
        shutil.copy(source, rig.directory / name)

    (rig.directory / "haproxy.cfg").write_text(haproxy)
    (rig.directory / "nginx.conf").write_text(
        "load_module /usr/lib/nginx/modules/ngx_stream_module.so; daemon off; master_process off; pid nginx.pid;\n"
        f"events {{}} {stream} http {{ access_log off; client_body_temp_path bodies; {http} }}"
    )
    rig.start("haproxy", "haproxy -n 1000 -f haproxy.cfg")
    nginx = rig.start("nginx", f"nginx -e stderr -p {rig.directory} -c nginx.conf")
    for address in BALANCERS.values():
        Server("api", 6443, nginx, address).wait_until_ready()


def check_commands(rig: Rig) -> None:
    """Behind the reverse proxy, each request of a command reaches another member."""
    server = f"https://{BALANCERS['nginx-http']}:6443"
    rig.write_kubeconfig(
        "kubeconfig", {"server": server, "insecure-skip-tls-verify": True, "certificate-authority": ""}
    )
    for command, expected in {"doctor": "have the same lineage", "member leave": "leads to several members"}.items():
        rig.start("commands", f"{rig.binnacle} {command} --kubeconfig kubeconfig").wait(PATIENCE_S)
        assert expected in rig.read_log("commands"), command


class Client:
    """A client program behind one load balancer. It prints its errors, and then `done`, for each line of input."""

    def __init__(self, rig: Rig, language: str, balancer: str) -> None:
        self.name = f"{language}-{balancer}"
        command = [*PROGRAMS[language], f"https://{BALANCERS[balancer]}:6443", self.name]
        with (rig.directory / f"{self.name}.log").open("w") as log:
            process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, bufsize=0)
        rig.processes.append(process)
        assert process.stdin and process.stdout
        self.input, self.output = process.stdin, process.stdout

    def read_errors(self) -> list[str]:
        errors = []
        while (line := self.output.readline().decode().strip()) != "done":
            assert line, f"{self.name} has exited"
            errors.append(f"{self.name}: {line}")
        return errors


def count_errors(binnacle: str | None, idle_s: int) -> Counter[str]:
    rig = Rig(binnacle)
    start = partial(start_binnacle if binnacle else start_upstream, rig)
    machines = {address: start(address) for address in MEMBERS}
    for address, processes in machines.items():
        Server("api", 6443, processes[0], address).wait_until_ready()
    start_balancers(rig)
    if binnacle:
        check_commands(rig)
    clients = [Client(rig, language, balancer) for language in PROGRAMS for balancer in BALANCERS]
    rounds: list[list[str]] = []

    def run_round() -> None:
        for client in clients:
            client.input.write(b"%d\n" % len(rounds))
        rounds.append([error for client in clients for error in client.read_errors()])

    def restart_all() -> None:
        for address, processes in machines.items():
            for process in processes:
                process.terminate()
                process.wait(PATIENCE_S)
            Server("api", 6443, start(address)[0], address).wait_until_ready()
            # The load balancers take the member back.
            time.sleep(5)

    run_round()
    assert not rounds[0], f"the clients fail on a healthy cluster: {rounds[0]}"
    with ThreadPoolExecutor() as pool:
        restarting = pool.submit(restart_all)
        while not restarting.done():
            run_round()
        restarting.result()
    run_round()
    errors = Counter(f"rolling restart: {error}" for found in rounds for error in found)

    time.sleep(idle_s)
    run_round()
    errors.update(f"after idling: {error}" for error in rounds[-1])
    rig.stop()

    print(f"{'Binnacle' if binnacle else 'upstream'}: {errors.total()} errors in {len(rounds)} rounds of 9 clients")
    for error, count in sorted(errors.items()):
        print(f"{count:6} {error}")
    return errors


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binnacle")
    parser.add_argument("--idle-seconds", type=int, default=FIREWALL_TIMEOUT_S + 10)
    arguments = parser.parse_args()
    enter_sandbox()
    for address in [*MEMBERS, *BALANCERS.values()]:
        run(f"ip address add {address}/32 dev lo")
    run("iptables -A INPUT -m conntrack --ctstate INVALID -j DROP")
    for name, value in {"loose": 0, "be_liberal": 1, "timeout_established": FIREWALL_TIMEOUT_S}.items():
        Path(f"/proc/sys/net/netfilter/nf_conntrack_tcp_{name}").write_text(str(value))

    ours, theirs = (count_errors(program, arguments.idle_seconds) for program in (arguments.binnacle, None))
    for language, balancer in itertools.product(PROGRAMS, BALANCERS):
        name = f"{language}-{balancer}"
        only_ours = sorted(error for error in ours if error not in theirs and error.split(": ")[1] == name)
        record(f"{name}, errors only with Binnacle: {only_ours}", not only_ours)
    finish()


if __name__ == "__main__":
    main()

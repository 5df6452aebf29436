"""Hosts on which a procedure runs shell commands and one server each, and the checks that procedures share."""

import json
import os
import re
import subprocess
from pathlib import Path

from testbed import disks, network, sandbox
from testbed.machine import Machine
from testbed.processes import Process
from testbed.waiting import attempts

PATIENCE_S = 120
READY = "ready to serve client requests"


class Site:
    def __init__(self, root: Path, logs: Path, programs: dict[str, Path], is_etcd: bool) -> None:
        disks.keep_in_memory(root)
        network.create_switch(root)
        (root / "hosts").write_text("127.0.0.1 localhost\n")
        self.root = root
        self.logs = logs
        self.is_etcd = is_etcd

        for name, path in programs.items():
            sandbox.offer(path, root, name)

    def create_hosts(self, count: int, tls: bool = False) -> list["Host"]:
        hosts = [Host(self, number) for number in range(1, count + 1)]
        with (self.root / "hosts").open("a") as file:
            file.writelines(f"{host.address} {host.name}.test\n" for host in hosts)
        if tls:
            for host in hosts:
                host.enable_tls()
        return hosts


class Host:
    """Commands run in the host's own directory. Its parent stands for storage that all hosts share."""

    def __init__(self, site: Site, number: int) -> None:
        self.name = f"m{number}"
        self.address = f"192.168.7.{number}"
        self.scheme = "http"
        machine = Machine(self.name, site.root, site.logs, network.BRIDGE, f"{self.address}/24")
        machine.share_hosts_file()
        self.home = site.root / "storage" / self.name
        self.home.mkdir(parents=True)
        self.bash = [*machine.prefix, "env", "-C", self.home, "bash", "-eo", "pipefail", "-c"]
        self.env = {"HOME": str(self.home), "PATH": os.environ["PATH"]}

        self.log = site.logs / f"{self.name}.log"
        self.log_offset = 0
        self.process: Process | None = None

    @property
    def client_url(self) -> str:
        return f"{self.scheme}://{self.address}:2379"

    @property
    def peer_url(self) -> str:
        return f"{self.scheme}://{self.address}:2380"

    def enable_tls(self) -> None:
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes"
        self.run(f"[ -e ../ca.crt ] || {request} -subj /CN=ca -keyout ../ca.key -out ../ca.crt")
        self.run(
            f"{request} -CA ../ca.crt -CAkey ../ca.key -subj /CN={self.name} -keyout own.key -out own.crt "
            f"-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:{self.address},IP:127.0.0.1"
        )
        self.scheme = "https"
        files = {"CERT_FILE": "own.crt", "KEY_FILE": "own.key", "TRUSTED_CA_FILE": "../ca.crt"}
        for prefix in ("ETCD_", "ETCD_PEER_"):
            self.env |= {prefix + name: value for name, value in (files | {"CLIENT_CERT_AUTH": "true"}).items()}
        self.env |= {"ETCDCTL_CERT": "own.crt", "ETCDCTL_KEY": "own.key", "ETCDCTL_CACERT": "../ca.crt"}

    def attempt(self, line: str) -> subprocess.CompletedProcess[str]:
        done = subprocess.run(
            [*self.bash, line], env=self.env, input="", capture_output=True, text=True, timeout=PATIENCE_S, check=False
        )
        print(f"{self.name}$ {line} -> {done.returncode}\n{done.stdout}{done.stderr}".rstrip())
        return done

    def run(self, line: str) -> str:
        done = self.attempt(line)
        assert done.returncode == 0, f"{self.name}: `{line}` failed"
        return done.stdout.strip()

    def retry(self, line: str) -> str:
        for _ in attempts(PATIENCE_S):
            if (done := self.attempt(line)).returncode == 0:
                return done.stdout.strip()
            assert not self.has_exited(), f"{self.name} has exited: {self.read_log()[-500:]}"
        raise AssertionError(f"{self.name}: `{line}` keeps failing")

    def expect_failure(self, line: str, message: str) -> None:
        done = self.attempt(line)
        assert done.returncode != 0 and message in done.stderr, f"{self.name}: `{line}` should fail with: {message}"

    def start(self, line: str) -> None:
        assert self.process is None
        print(f"{self.name}$ {line} &")
        self.process = Process([*self.bash, f"exec {line}"], self.log, env=self.env)
        self.log_offset = self.process.offset

    def stop(self) -> None:
        if self.process:
            self.process.stop(limit_s=PATIENCE_S)
        self.process = None

    def kill(self) -> None:
        if self.process:
            self.process.kill()
        self.stop()

    def has_exited(self) -> bool:
        return self.process is not None and not self.process.is_running()

    def wait_for_exit(self) -> str:
        """Returns the server's output."""
        assert self.process
        self.process.entry.wait(PATIENCE_S)
        self.process = None
        return self.read_log()

    def read_log(self) -> str:
        """Returns the output since the last start."""
        return self.log.read_bytes()[self.log_offset :].decode(errors="replace")

    def wait_for_log(self, pattern: str) -> str | None:
        """Returns the match, or None if the server exits without one."""
        assert self.process
        return self.process.wait_for_match(pattern, PATIENCE_S)

    def start_etcd(self, flags: str = "") -> None:
        self.start(
            f"etcd --data-dir data --listen-peer-urls {self.peer_url} --advertise-client-urls {self.client_url} "
            f"--listen-client-urls {self.client_url},{self.scheme}://127.0.0.1:2379 {flags}"
        )

    def initial_flags(self, members: list["Host"]) -> str:
        return (
            f"--name {self.name} --initial-advertise-peer-urls {self.peer_url} --initial-cluster {list_peers(members)}"
        )

    def find_member_id(self, member: "Host") -> str:
        return self.retry(f"etcdctl member list | grep -w {member.peer_url} | cut -d, -f1")


def list_peers(hosts: list[Host]) -> str:
    return ",".join(f"{host.name}={host.peer_url}" for host in hosts)


def list_endpoints(hosts: list[Host]) -> str:
    return ",".join(host.client_url for host in hosts)


def parse_variables(member_add_output: str) -> dict[str, str]:
    return dict(re.findall(r'^(ETCD_\w+)="(.*)"$', member_add_output, re.MULTILINE))


def bootstrap(hosts: list[Host], flags: str = "") -> None:
    for host in hosts:
        host.start_etcd(f"{host.initial_flags(hosts)} {flags}")
    hosts[0].retry("etcdctl put key saved")
    check_cluster(hosts)


def save_and_destroy(hosts: list[Host]) -> None:
    """Leaves only ../snapshot.db, which lacks the last write."""
    hosts[0].run("etcdctl snapshot save ../snapshot.db; etcdctl put key later")
    for host in hosts:
        host.kill()
        host.run("rm -r data")


def check_cluster(hosts: list[Host]) -> None:
    """Checks that exactly these hosts are the voters of one cluster, which has the saved key and accepts writes."""
    token = os.urandom(4).hex()
    hosts[-1].retry(f"etcdctl put token {token}")
    for host in hosts:
        assert host.wait_for_log(READY), host.read_log()[-500:]
        assert host.retry("etcdctl get key --print-value-only") == "saved"
        assert host.retry("etcdctl get token --print-value-only") == token

    members = json.loads(hosts[0].retry("etcdctl member list -w json"))["members"]
    assert sorted(member["name"] for member in members) == sorted(host.name for host in hosts)
    assert not any(member.get("isLearner") for member in members)

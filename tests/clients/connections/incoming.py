"""Compares what clients see on whole connections with a recording of etcd and kube-apiserver. See README.md."""

import argparse
import itertools
import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from rig.protocols import Http1, Http2, build_write, measure_until_closed
from rig.scenarios import LARGE_LIST, QUICK, SLOW, Scenario
from rig.servers import CONFIG_MAPS, PATIENCE_S, UPSTREAM, Rig, Server, enter_sandbox, run, wait_until
from testbed.checks import finish, record

RECORDING = Path(__file__).with_name("upstream.txt")
DIFFERENCES = Path(__file__).with_name("differences.txt")
Results = dict[str, str]


def observe(scenario: Scenario, server: Server) -> str:
    try:
        return scenario(server)
    except OSError as error:
        return type(error).__name__


def run_scenarios(table: list[tuple[str, list[str], Scenario]], servers: dict[str, Server], jobs: int) -> Results:
    with ThreadPoolExecutor(jobs) as pool:
        running = {
            f"{kind}: {name}": pool.submit(observe, scenario, servers[kind])
            for name, kinds, scenario in table
            for kind in kinds
        }
    return {name: future.result() for name, future in running.items()}


def observe_server_names(rig: Rig, server: Server) -> Results:
    """Connects with a client certificate, and then resumes the session. X448 causes a HelloRetryRequest."""
    path = CONFIG_MAPS if server.kind == "api" else "/version"
    request = f"GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n".encode()
    results = {}
    for name, flags in itertools.product(["api:6443", "[::1]"], ["-tls1_2", "-tls1_3", "-groups X448:X25519"]):
        statuses = []
        for session in ("-sess_out", "-sess_in"):
            command = f"openssl s_client -quiet -cert crt -key key -port {server.port} -servername {name} {flags}"
            output = subprocess.run(
                [*command.split(), session, "session"],
                input=request,
                capture_output=True,
                check=False,
                cwd=rig.directory,
            ).stdout
            statuses.append(output[9:12].decode() or "rejected")
        results[f"{server.kind}: server name {name} with {flags}"] = ", ".join(statuses)
    return results


def is_refused(server: Server) -> bool:
    try:
        server.dial().close()
    except ConnectionError:
        return True
    return False


def observe_shutdown(server: Server, is_slow: bool) -> Results:
    """Sends SIGTERM while connections are in several states."""
    idle, idle_http2, writers = Http1(server), Http2(server), []
    idle.send("GET", "/version").read()
    idle_http2.call()
    for delay_s in [0, 15] if is_slow else [0]:
        path, body = build_write(server)
        writer = Http1(server).send("POST", path, f"Content-Length: {len(body)}", "Expect: 100-continue")
        writer.socket.recv(100)
        writers.append((delay_s, writer, body))

    server.process.terminate()
    wait_until("the port is closed", lambda: is_refused(server))
    results = {
        "idle": measure_until_closed(idle.socket, PATIENCE_S).split()[0],
        "HTTP/2 idle": idle_http2.read_to_end(),
    }
    for delay_s, writer, body in writers if server.kind == "api" else []:
        time.sleep(delay_s)
        writer.socket.sendall(body)
        results[f"write that ends {delay_s} s later"] = writer.read()
    return {f"{server.kind}: shutdown, {name}": result for name, result in results.items()}


def observe_all(binnacle: str | None, is_slow: bool) -> Results:
    rig = Rig(binnacle)
    store, store_tls = rig.start_store()
    api = rig.start_apiserver(f"http://127.0.0.1:{store.port}")
    servers = {server.kind: server for server in (api, store, store_tls)}

    results = observe_server_names(rig, api) | observe_server_names(rig, store_tls) | run_scenarios(QUICK, servers, 4)
    if is_slow:
        for _ in range(30):
            large = {"metadata": {"generateName": "large"}, "data": {"a": "x" * 700_000}}
            assert api.call("POST", LARGE_LIST, large) == 201
        results |= run_scenarios(SLOW, servers, 3 * len(SLOW))
    return results | observe_shutdown(api, is_slow) | observe_shutdown(store_tls, is_slow)


def read_results(path: Path) -> Results:
    return dict(line.split(" => ") for line in path.read_text().splitlines() if line and not line.startswith("#"))


def is_same(found: str, expected: str) -> bool:
    """Allows for a busy machine, and for the kernel's coarse timers."""
    ours, theirs = (re.fullmatch(r"(.* after) (\d+) s", text) for text in (found, expected))
    if not (ours and theirs):
        return found == expected
    return ours[1] == theirs[1] and abs(int(ours[2]) - int(theirs[2])) <= 3 + int(theirs[2]) // 15


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    target = parser.add_mutually_exclusive_group(required=True)
    target.add_argument("binnacle", nargs="?")
    target.add_argument("--record", action="store_true", help="run upstream and write upstream.txt")
    parser.add_argument("--slow", action="store_true", help="also wait for the timers, which takes six minutes")
    arguments = parser.parse_args()
    enter_sandbox()

    results = observe_all(arguments.binnacle, arguments.slow or arguments.record)
    if arguments.record:
        versions = [f"# {run(f'{program} --version').splitlines()[0]}\n" for program in UPSTREAM.values()]
        RECORDING.write_text("".join(versions + [f"{name} => {result}\n" for name, result in results.items()]))
        return

    expected = read_results(RECORDING) | read_results(DIFFERENCES)
    for name, result in results.items():
        is_expected = is_same(result, expected[name])
        record("" if is_expected else f"{name} => {result}, but expected {expected[name]}", is_expected)
    finish()


if __name__ == "__main__":
    main()

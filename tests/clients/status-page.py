#!/usr/bin/env python3
"""The status page in a real browser, without a window: status-page.py BINARY [PICTURES]

Starts a control plane with `binnacle up`, opens its page in Chromium, and compares what the page shows with what the API
says. Then it uses the page with the keyboard, on a phone's screen, light and dark, and with many nodes (STATUS_PAGE_NODES,
by default 120). With a second argument it leaves pictures in that folder.
Needs chromium and kubectl.
"""

import base64
import json
import os
import pathlib
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from browser import Browser
from testbed import sandbox
from testbed.checks import finish, record
from testbed.clusters import start_control_plane
from testbed.waiting import wait_until

until = partial(wait_until, limit_s=60)


@contextmanager
def control_plane(binary: str, folder: pathlib.Path, nodes: str) -> Iterator[str]:
    """Runs `binnacle up` and yields the address of its page."""
    process = start_control_plane(binary, folder, nodes, "--api=0", "--store=0", "--peer=0")
    link = process.wait_for_match(r"(?<=In a browser: )\S+")
    assert link, "`up` names no page"
    yield link
    process.stop()


def kubectl(folder: pathlib.Path, *arguments: str, standard_input: str | None = None) -> str:
    command = ["kubectl", "--kubeconfig", str(folder / "admin.kubeconfig"), *arguments]
    return subprocess.run(command, input=standard_input, capture_output=True, text=True, check=True).stdout


def facts_of_api(folder: pathlib.Path) -> dict[str, Any]:
    def read(kind: str) -> Any:
        return json.loads(kubectl(folder, "get", kind, "--all-namespaces", "-o", "json"))["items"]

    pods = read("pods")

    def on(node: str | None) -> list[str]:
        return sorted(pod["metadata"]["name"] for pod in pods if pod["spec"].get("nodeName") == node)

    nodes = {node["metadata"]["name"]: on(node["metadata"]["name"]) for node in read("nodes")}
    return {"nodes": nodes, "pending": on(None)}


FACTS_OF_PAGE = """(() => {
  const pods = element => [...element.querySelectorAll('[data-pod]')].map(pod => pod.textContent).sort();
  const nodes = [...document.querySelectorAll('#nodes > li')].map(node => [node.querySelector('.name')?.textContent, pods(node)]);
  return {nodes: Object.fromEntries(nodes), pending: pods(document.getElementById('pending'))};
})()"""

# Texts whose contrast with what is behind them is below 4.5 to 1, which WCAG 2 asks for.
PALE = """(() => {
  const parse = text => text.match(/[\\d.]+/g).map(Number);
  const light = ([r, g, b]) => [r, g, b].map(c => (c /= 255) <= .03928 ? c / 12.92 : ((c + .055) / 1.055) ** 2.4)
    .reduce((sum, c, i) => sum + c * [.2126, .7152, .0722][i], 0);
  const behind = element => {
    for (; element; element = element.parentElement) {
      const color = parse(getComputedStyle(element).backgroundColor);
      if (color.length < 4 || color[3] > 0) return color;
    }
    return [255, 255, 255];
  };
  return [...document.querySelectorAll('body *')].filter(element =>
    element.checkVisibility() && [...element.childNodes].some(node => node.nodeType === 3 && node.data.trim()))
    .map(element => {
      const [a, b] = [light(parse(getComputedStyle(element).color)), light(behind(element))];
      return [(Math.max(a, b) + .05) / (Math.min(a, b) + .05), element.textContent.trim().slice(0, 40)];
    }).filter(([contrast]) => contrast < 4.5);
})()"""

STUCK = {
    "apiVersion": "v1",
    "kind": "Pod",
    "metadata": {"name": "stuck"},
    "spec": {"nodeSelector": {"disk": "fast"}, "containers": [{"name": "c", "image": "registry.example/c"}]},
}


def check(browser: Browser, link: str, folder: pathlib.Path, picture: Callable[[str], None]) -> None:
    kubectl(folder, "create", "deployment", "web", "--image=registry.example/web", "--replicas=5")
    kubectl(folder, "create", "-f", "-", standard_input=json.dumps(STUCK))
    kubectl(folder, "rollout", "status", "deployment", "web", "--timeout=60s")

    browser.screen(1280, 900, "light")
    browser.call("Page.navigate", url=link)
    until("the page is connected", lambda: browser.ask("document.getElementById('link')?.textContent") == "live")

    def same() -> bool:
        return bool(browser.ask(FACTS_OF_PAGE) == facts_of_api(folder))

    until("the page shows the nodes and pods of the API", same)
    leader = "document.getElementById('members').textContent"
    until("the page shows the leader", lambda: "leader" in browser.ask(leader))

    kubectl(folder, "scale", "deployment", "web", "--replicas=6")
    kubectl(folder, "rollout", "status", "deployment", "web", "--timeout=60s")
    until("a new pod is shown without a reload", same)
    changes = browser.ask("document.getElementById('changes').textContent")
    assert "bound to" in changes, changes

    for scheme in ["light", "dark"]:
        for width, height in [(1280, 900), (360, 740)]:
            browser.screen(width, height, scheme)
            time.sleep(0.3)
            picture(f"{scheme}-{width}")
            wide = browser.ask("document.documentElement.scrollWidth")
            assert wide <= width, f"the page is {wide} wide on a screen of {width}"
            assert not (pale := browser.ask(PALE)), f"{scheme}: hard to read: {pale}"

    # Everything by keyboard: to the pod that waits, into its account, and back.
    focused = "document.activeElement.dataset.pod"
    for _ in range(50):
        browser.press("Tab", 9)
        if browser.ask(focused) == "default/stuck":
            break
    assert browser.ask(focused) == "default/stuck", browser.ask("document.activeElement.outerHTML")
    browser.press("Enter", 13, "\r")
    until("Enter opens the account of the pod", lambda: browser.ask("document.getElementById('pod').open"))
    steps = "document.getElementById('steps').textContent"
    until("it says why the pod waits", lambda: "didn't match Pod's node affinity/selector" in browser.ask(steps))
    remedy = "node-1, node-2, node-3the node needs the label disk=fast"
    until("it says what would have to change", lambda: remedy in browser.ask(steps))
    picture("pod-phone")
    browser.screen(1280, 900, "light")
    time.sleep(0.3)
    picture("pod")
    browser.press("Escape", 27)
    assert not browser.ask("document.getElementById('pod').open")
    until("the focus is where it was", lambda: browser.ask(focused) == "default/stuck")

    browser.ask("document.getElementById('a-user').value = 'jane'; document.querySelector('#access button').click()")
    until("it tells who may do what", lambda: browser.ask("document.getElementById('answer').textContent")[:3] == "No.")

    browser.ask(
        "document.getElementById('o-name').value = 'web'; document.querySelector('#history-form button').click()"
    )
    versions = "document.getElementById('versions').textContent"
    until("it shows a history", lambda: "- spec.replicas: 5+ spec.replicas: 6" in browser.ask(versions))
    picture("history")
    assert not (pale := browser.ask(PALE)), f"hard to read: {pale}"
    browser.press("Escape", 27)

    check_events(browser, link)


def pools(nodes: int) -> dict[str, Any]:
    zones = ["eu-west-1a", "eu-west-1b", "eu-west-1c"]
    small = {"name": "general", "count": nodes - nodes // 4, "cpu": 8, "memory": "32Gi", "zones": zones}
    return {"pools": [small, {"name": "large", "count": nodes // 4, "cpu": 32, "memory": "128Gi", "zones": zones}]}


def deployment(name: str, replicas: int, cpu: str, pool: str) -> dict[str, Any]:
    container = {"name": "c", "image": "registry.example/c", "resources": {"requests": {"cpu": cpu, "memory": "3Gi"}}}
    spec = {"containers": [container], "nodeSelector": {"simulation.binnacle.dev/pool": pool}}
    template = {"metadata": {"labels": {"app": name}}, "spec": spec}
    wanted = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template}
    return {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": wanted}


def check_at_size(browser: Browser, link: str, folder: pathlib.Path, picture: Callable[[str], None], size: int) -> None:
    def text(id_: str) -> str:
        return str(browser.ask(f"document.getElementById('{id_}')?.textContent"))

    def cards() -> list[str]:
        return list(browser.ask("[...document.querySelectorAll('#nodes .name')].map(name => name.textContent)"))

    def enter(id_: str, value: str) -> None:
        field = f"document.getElementById('{id_}')"
        browser.ask(
            f"{field}.value = {json.dumps(value)}; {field}.dispatchEvent(new Event('input', {{bubbles: true}}))"
        )

    browser.screen(1280, 900, "light")
    browser.call("Page.navigate", url=link)
    browser.events.clear()
    workloads = [
        ("search", size // 5, "5", "general"),
        ("shop", size // 2, "2500m", "general"),
        ("cart", size // 2, "1", "general"),
        ("index", size // 6, "17", "large"),
        ("cache", size // 5, "9", "large"),
        ("training", 2, "48", "large"),
    ]
    for workload in workloads:
        kubectl(folder, "create", "-f", "-", standard_input=json.dumps(deployment(*workload)))
    counts = f"{size:,} nodes, {sum(replicas for _, replicas, _, _ in workloads):,} pods"
    until("the page counts all nodes and pods", lambda: text("counts") == counts)
    until("only the large pods wait", lambda: browser.ask("document.querySelectorAll('#pending button').length") == 2)
    kubectl(folder, "cordon", "general-17")
    enter("filter", "trouble")
    until("the filter finds the cordoned node", lambda: cards() == ["general-17"])
    enter("filter", "all")
    until("it comes first", lambda: len(cards()) == 6 and cards()[0] == "general-17")
    until("there are three plots", lambda: browser.ask("document.querySelectorAll('#plots polyline').length") == 3)
    picture("size")
    height, elements = browser.ask("[document.documentElement.scrollHeight, document.querySelectorAll('*').length]")
    assert height < 1600 and elements < 1500, (height, elements)
    print(f"{counts}: {height} pixels tall, drawn in {browser.ask('render(), Math.round(drawnInMs)')} ms")

    pod = json.loads(kubectl(folder, "get", "pods", "-l", "app=cache", "-o", "json"))["items"][0]
    enter("search", pod["metadata"]["name"].upper())
    until("the search finds the node of a pod", lambda: cards() == [pod["spec"]["nodeName"]])
    enter("search", "app=cache topology.kubernetes.io/zone=nowhere")
    until("all words must match", lambda: text("nodes") == "no node matches")
    corner = browser.ask(
        "(({x, y}) => ({x: x + 2, y: y + 2}))(document.querySelector('#map canvas').getBoundingClientRect())"
    )
    for kind in ["mousePressed", "mouseReleased"]:
        browser.call("Input.dispatchMouseEvent", type=kind, button="left", clickCount=1, **corner)
    until("a click on the map shows that node", lambda: cards() == ["general-1"])
    enter("search", "")
    enter("grouping", "pool")
    titles = "[...document.querySelectorAll('#map h3')].map(title => title.firstChild.data)"
    until("the map shows the pools", lambda: browser.ask(titles) == ["general", "large"])
    browser.ask("document.querySelector('#pending button').click()")
    until("alike nodes share a line", lambda: "more" + "the pod wants 48 cpu, the whole node has 32" in text("steps"))
    browser.screen(1280, 900, "dark")
    time.sleep(0.3)
    picture("size-pod")
    check_events(browser, link)


def check_events(browser: Browser, link: str) -> None:
    for event in browser.events:
        method, parameters = event.get("method"), event.get("params", {})
        assert method != "Runtime.exceptionThrown", parameters
        assert method != "Log.entryAdded" or parameters["entry"]["level"] != "error", parameters
        if method == "Network.requestWillBeSent":
            url = parameters["request"]["url"]
            assert url.startswith((link.split("#")[0], "data:", "about:")), f"a foreign part: {url}"


def main() -> None:
    binary = sys.argv[1]
    pictures = pathlib.Path(sys.argv[2]) if len(sys.argv) > 2 else None
    if pictures:
        pictures.mkdir(parents=True, exist_ok=True)
    folder = sandbox.enter()
    browser, size = Browser(folder / "profile"), int(os.environ.get("STATUS_PAGE_NODES", "120"))

    def picture(name: str) -> None:
        if pictures:
            data = browser.call("Page.captureScreenshot", format="png")["data"]
            (pictures / f"{name}.png").write_bytes(base64.b64decode(data))

    with control_plane(binary, folder / "data", "--nodes=3") as link:
        check(browser, link, folder / "data", picture)
        browser.call("Page.navigate", url="about:blank")
    record("the page shows what the API says")

    (folder / "pools.json").write_text(json.dumps(pools(size)))
    with control_plane(binary, folder / "large", f"--pools={folder / 'pools.json'}") as link:
        check_at_size(browser, link, folder / "large", picture, size)
    record(f"the page is usable with {size} nodes")
    finish()


if __name__ == "__main__":
    main()

#!/usr/bin/env python3
"""Runs the commands of documents as they are written: pages.py BINNACLE PAGE...

The `sh` blocks of a page run one after the other in one bash, and the first command that fails ends the run. Each page
has an empty folder, a home folder and a network with nothing but loopback, so it can use the default ports; that needs
root. `binnacle` is on the PATH, and the folder has `target/release/binnacle` and this checkout's `scripts`.

A `text` block directly after an `sh` block is what that block prints: each of its lines must be in the output, in
this order. The width of spaces does not count, and `...` stands for any text. A comment on the line before a block
changes how it runs:

    <!-- not run: REASON -->
    <!-- until: TEXT -->       in another terminal; the page goes on when TEXT was printed
    <!-- eventually -->        again and again, until it succeeds and prints its `text` block
    <!-- file: PATH -->        not run, but written to this file; for a block of any language but `sh`

Blocks and their comments may be indented, as in a numbered list. The commands run without the indentation of the fence.
"""

import dataclasses
import os
import pathlib
import re
import shlex
import subprocess
import sys
import textwrap
from collections.abc import Callable

from testbed import sandbox
from testbed.checks import finish, record
from testbed.waiting import attempts

WAIT_S = 180
CHECKOUT = pathlib.Path(__file__).resolve().parents[2]
BLOCK = re.compile(
    r"^(?: *<!-- (?P<how>[^\n]*) -->\n)?(?P<indent> *)```sh\n(?P<commands>.*?)^(?P=indent)```$"
    r"(?:\s*^(?P=indent)```text\n(?P<prints>.*?)^(?P=indent)```$)?",
    re.MULTILINE | re.DOTALL,
)
FILE = re.compile(
    r"^(?P<indent> *)<!-- file: (?P<path>\S+) -->\n *```\w+\n(?P<content>.*?)^(?P=indent)```$", re.MULTILINE | re.DOTALL
)


@dataclasses.dataclass
class Block:
    line: int
    how: str
    commands: str
    prints: str


class Failed(Exception):
    """What a block did instead of what the page says."""


def blocks(text: str) -> list[Block]:
    found = [
        Block(
            line=text.count("\n", 0, match.start("commands")),
            how=match["how"] or "",
            commands=re.sub(f"(?m)^{match['indent']}", "", match["commands"]),
            prints=match["prints"] or "",
        )
        for match in BLOCK.finditer(text)
    ]
    for match in FILE.finditer(text):
        content, path = shlex.quote(textwrap.dedent(match["content"])), shlex.quote(match["path"])
        write = f'mkdir -p "$(dirname {path})"\nprintf %s {content} >{path}\n'
        found.append(Block(text.count("\n", 0, match.start("content")), "", write, ""))
    found.sort(key=lambda block: block.line)
    return [block for block in found if not block.how.startswith("not run: ")]


def missing_line(expected: str, output: str) -> str | None:
    """The first expected line that the output lacks."""
    lines = (" ".join(line.split()) for line in output.splitlines())
    for wanted in filter(str.strip, expected.splitlines()):
        pattern = ".*".join(map(re.escape, " ".join(wanted.split()).split("...")))
        if not any(re.fullmatch(pattern, line) for line in lines):
            return wanted
    return None


class Shell:
    """One bash, which keeps variables and jobs from block to block."""

    def __init__(self, binnacle: pathlib.Path, root: pathlib.Path) -> None:
        self.root, self.count = root, 0
        for folder in ["bin", "home", "work/target/release"]:
            (root / folder).mkdir(parents=True)
        for link in ["bin/binnacle", "work/target/release/binnacle"]:
            (root / link).symlink_to(binnacle)
        (root / "work/scripts").symlink_to(CHECKOUT / "scripts")
        of_user = ("KUBECONFIG", "XDG_STATE_HOME")
        environment = {name: value for name, value in os.environ.items() if name not in of_user}
        environment |= {"PATH": f"{root / 'bin'}:{os.environ['PATH']}", "HOME": str(root / "home")}
        self.bash = subprocess.Popen(
            [sandbox.ISOLATE, "bash"], stdin=subprocess.PIPE, cwd=root / "work", env=environment, text=True
        )
        # Without `set -e`, which would end the shell: a failed command returns from its block.
        self.send("set -o pipefail")

    def send(self, line: str) -> None:
        assert self.bash.stdin
        self.bash.stdin.write(line + "\n")
        self.bash.stdin.flush()

    def start(self, commands: str, in_background: bool) -> tuple[pathlib.Path, pathlib.Path]:
        """Returns the files that get the output and, at the end, the status."""
        self.count += 1
        script, output, status = (self.root / f"{self.count}.{end}" for end in ["sh", "out", "status"])
        script.write_text(f"trap 'return $?' ERR\n{commands}")
        output.touch()
        files = [shlex.quote(str(path)) for path in (script, output, status)]
        run = "{{ source {} >{} 2>&1 </dev/null; echo $? >{}; trap - ERR; }} 2>/dev/null".format(*files)
        self.send(f"{run} &" if in_background else run)
        return output, status

    def wait(self, is_done: Callable[[], bool], output: pathlib.Path) -> None:
        for _ in attempts(WAIT_S, pause_s=0.02):
            if is_done():
                return
            if self.bash.poll() is not None:
                break
        raise Failed(f"did not finish:\n{output.read_text()}")

    def run(self, block: Block) -> None:
        until = block.how.removeprefix("until: ") if block.how.startswith("until: ") else None
        output, status = self.start(block.commands, in_background=until is not None)

        def code() -> str:
            return status.read_text().strip() if status.exists() else ""

        self.wait(lambda: code() != "" or (until is not None and until in output.read_text()), output)
        printed = output.read_text()
        if code() not in ("", "0"):
            raise Failed(f"ended with status {code()}:\n{printed}")
        lacking = until if until is not None and until not in printed else missing_line(block.prints, printed)
        if lacking is not None:
            raise Failed(f"did not print {lacking!r}:\n{printed}")

    def run_as_marked(self, block: Block) -> None:
        if block.how not in ("", "eventually") and not block.how.startswith("until: "):
            raise Failed(f"has the unknown comment {block.how!r}")
        for _ in attempts(WAIT_S if block.how == "eventually" else 0):
            try:
                return self.run(block)
            except Failed as failure:
                last = failure
        raise last

    def end(self) -> None:
        """Also ends all that the page has started, with its namespace of processes."""
        self.bash.kill()
        self.bash.wait()


def run_page(binnacle: pathlib.Path, page: pathlib.Path, before: str = "", after: str = "") -> None:
    """`before` and `after` are commands that set up the page's prerequisites and check its results."""
    found = blocks(page.read_text())
    if not found:
        sys.exit(f"{page} has no commands to run")
    with sandbox.create_workspace() as root:
        shell = Shell(binnacle, root)
        try:
            for block in [Block(0, "", before, ""), *found, Block(0, "", after, "")]:
                shell.run_as_marked(block)
        except Failed as failure:
            sys.exit(f"{page}:{block.line}: the block {failure}")
        finally:
            shell.end()
    record(f"{page}, {len(found)} blocks")


def main() -> None:
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    for page in sys.argv[2:]:
        run_page(pathlib.Path(sys.argv[1]).resolve(), pathlib.Path(page))
    finish()


if __name__ == "__main__":
    main()

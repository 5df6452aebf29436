#!/usr/bin/env python3
"""Checks that the generated pages of docs/reference say what the program says: reference.py BINNACLE [--write]

Commands and variables come from `--help`, metrics from a running cluster. Needs kubectl.
"""

import difflib
import os
import pathlib
import re
import subprocess
import sys
import urllib.request
from collections.abc import Iterator

from testbed import sandbox
from testbed.checks import finish, record

CHECKOUT = pathlib.Path(__file__).resolve().parents[2]
MARK = "<!-- The rest of this page is written by `tests/clients/reference.py BINNACLE --write`. -->\n"
# They take the flags of the programs that they replace.
REPLACED = {"store", "apiserver", "scheduler", "controllers", "ctl", "utl"}
OF_TESTS = {"CRASH_STATES", "PROPTEST_CASES", "UPDATE_DOCS"}


def output(*words: str, program: str | None = None) -> str:
    # Without a terminal, on whose width the help would depend.
    ran = subprocess.run(words, executable=program, input="", capture_output=True, text=True, check=False)
    if ran.returncode != 0:
        sys.exit(f"{' '.join(words)}: {ran.stderr}")
    return ran.stdout


def helps(program: str, *path: str) -> Iterator[tuple[str, str]]:
    """The command with its help, then all commands below it."""
    is_replaced = bool(path) and path[0] in REPLACED
    text = output("binnacle", *(["help", *path] if is_replaced else [*path, "-h"]), program=program)
    yield " ".join(path), text

    if path:
        listed = text.partition("\nCommands:\n")[2].partition("\n\n")[0]
    else:
        listed = text.partition("\nUsage:")[2].partition("\nOptions:")[0]
    for name in re.findall(r"^  (\S+)", listed, re.MULTILINE):
        if name != "help":
            yield from helps(program, *path, name)


def check_examples(program: str, texts: dict[str, str]) -> None:
    """Exits unless every command has examples, and accepts their flags. `--help` keeps an example from running."""
    for name, text in texts.items():
        examples = re.findall(r"binnacle ([^|)\n]*)", text.partition("\nExamples:\n")[2])
        if name and not examples:
            sys.exit(f"`{name}` has no example in crates/binnacle/src/cli/examples.txt")
        for example in examples:
            output("binnacle", *example.partition(" -- ")[0].split(), "--help", program=program)


def commands(texts: dict[str, str]) -> str:
    page = ""
    for name, text in texts.items():
        lines = [line.rstrip() for line in text.splitlines() if "-h, --help" not in line]
        body = "\n".join(lines).replace("Options:\n\n", "").rstrip()
        page += f"\n{'###' if ' ' in name else '##'} {name or 'binnacle'}\n\n```text\n{body}\n```\n"
    return page


def variables(texts: dict[str, str]) -> str:
    users: dict[tuple[str, str], list[str]] = {}
    for name, text in texts.items():
        for option in re.split(r"^ {2,6}(?:-\w, )?(?=--)", text, flags=re.MULTILINE)[1:]:
            for variable in re.findall(r"\[env:\s+(\w+)", option):
                users.setdefault((variable, option.split()[0]), []).append(f"`{name}`")

    rows = [f"| `{variable}` | `{flag}` | {', '.join(names)} |\n" for (variable, flag), names in sorted(users.items())]
    return "\n## Variables that stand for a flag\n\n| variable | flag | of |\n|---|---|---|\n" + "".join(rows)


def undocumented_variables() -> list[str]:
    page = (CHECKOUT / "docs/reference/variables.md").read_text()
    source = "".join(path.read_text() for path in CHECKOUT.glob("crates/**/src/**/*.rs"))
    read = re.findall(r'(?:env::var(?:_os)?\("|"(?=BINNACLE_|AWS_))(\w+)"', source)
    return sorted(name for name in set(read) - OF_TESTS if f"`{name}`" not in page)


def metrics(program: str, folder: str) -> str:
    os.environ["KUBECONFIG"] = f"{folder}/data/admin.kubeconfig"
    output(program, "up", "--detach", "--dir", f"{folder}/data", "--backup-to", f"{folder}/backup")
    try:
        of_api = output("kubectl", "get", "--raw", "/metrics")
        with urllib.request.urlopen("http://127.0.0.1:2379/metrics") as answer:
            of_store = answer.read().decode()
    finally:
        output(program, "down")
    return metrics_table("The store", of_store) + metrics_table("The API server", of_api)


def metrics_table(title: str, text: str) -> str:
    families = sorted(re.findall(r"^# HELP (\S+) (.*)\n# TYPE \S+ (\w+)", text, re.MULTILINE))
    rows = [f"| `{name}` | {kind} | {about} |\n" for name, about, kind in families]
    return f"\n## {title}\n\n| name | type | tells |\n|---|---|---|\n" + "".join(rows)


def check_page(name: str, generated: str) -> None:
    path = CHECKOUT / "docs/reference" / name
    wanted = path.read_text().partition(MARK)[0] + MARK + generated
    if "--write" in sys.argv:
        path.write_text(wanted)
    stale = list(difflib.unified_diff(path.read_text().splitlines(), wanted.splitlines(), name, lineterm="", n=0))
    record("\n".join([*stale, name]), not stale)


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    program = os.path.abspath(sys.argv[1])

    folder, search_path = str(sandbox.enter()), os.environ["PATH"]
    os.environ.clear()
    os.environ.update(PATH=search_path, HOME=folder)
    texts = dict(helps(program))
    check_examples(program, texts)
    check_page("commands.md", commands(texts))
    check_page("variables.md", variables(texts))
    check_page("metrics-list.md", metrics(program, folder))
    for name in undocumented_variables():
        record(f"variables.md lacks {name}", has_passed=False)
    finish()


if __name__ == "__main__":
    main()

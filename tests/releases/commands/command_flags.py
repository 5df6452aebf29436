"""Derives the scenario `flags` from a release's help, and finds the commands that no other scenario runs."""

import itertools
import pathlib
import re
import shlex
import subprocess
from collections.abc import Iterator

from command_steps import Step

# The help mentions these only in a sentence.
UNLISTED = {"store": ["restore", "recover"]}
SAMPLES = [
    "1",
    "1s",
    "true",
    "127.0.0.1",
    "https://127.0.0.1:1",
    "10.0.0.0/16",
    "1.36",
    "a=b",
    "a=true",
    "1-2",
    "/a",
    "",
]
UNKNOWN_FLAG = "--no-such-flag"


def list_subcommands(text: str) -> list[str]:
    if "\nCOMMANDS:\n" in text:
        return re.findall(r"^\t(\S+(?: \S+)?)  ", text.split("\nCOMMANDS:\n")[1].split("\n\n")[0], re.MULTILINE)
    sections = re.findall(r"^(?!Examples|Questions|Start here)[A-Z].*:\n((?:  .*\n)+)", text, re.MULTILINE)
    return re.findall(r"^  ([a-z][a-z-]*)  ", "".join(sections), re.MULTILINE)


def read_help(binary: pathlib.Path, words: list[str]) -> Iterator[tuple[list[str], str]]:
    text = subprocess.check_output([binary, *words, "--help"], text=True)
    yield words, text
    for name in list_subcommands(text) + UNLISTED.get(" ".join(words), []):
        if name != "help":
            yield from read_help(binary, words + name.split())


def list_spellings(binary: pathlib.Path, words: list[str], text: str) -> Iterator[list[str]]:
    """Yields, for each flag, arguments that cover its names and its listed values."""

    def is_accepted(argument: str) -> bool:
        return subprocess.run([binary, *words, argument, "--help"], capture_output=True, check=False).returncode == 0

    parts = re.split(r"^ {2,6}(?:(-\w), )?(--?[\w-]+)", text, flags=re.MULTILINE)
    for short, flag, rest in zip(parts[1::3], parts[2::3], parts[3::3], strict=True):
        if flag in ("--help", "--version"):
            continue
        choices = re.findall(r"^ +- ([\w-]+):", rest, re.MULTILINE)
        choices += re.findall(r"[\w-]+", "".join(re.findall(r"\[possible\s+values:([^]]*)]", rest)))
        defaults = re.findall(r"(?:\A '|\A=\"|\[default: )([^]'\"\s]+)[]'\"]", rest)
        takes_value = re.match(r"=| <| '| \[<", rest)
        suffixes = [f"={value}" for value in choices + defaults + SAMPLES] if takes_value else [""]
        suffix = next((suffix for suffix in suffixes if is_accepted(flag + suffix)), None)
        if suffix is None:
            raise ValueError(f"`{' '.join(words)} {flag}` accepts none of the values in SAMPLES")
        names = [flag, short, *re.findall(r"\[alias:\s+(--[\w-]+)]", rest)]
        yield [name + suffix for name in names if name] + [f"{flag}={choice}" for choice in choices[1:]]


def build_flag_steps(binary: pathlib.Path) -> list[Step]:
    """A final --help makes a command parse its flags without running. An unknown flag proves that it parses them."""
    steps = []
    for words, text in read_help(binary, []):
        rounds = itertools.zip_longest(*list_spellings(binary, words, text))
        lines = [[argument for argument in arguments if argument] for arguments in rounds]
        for line in [*lines, [*lines[0], UNKNOWN_FLAG]] if lines else [[]]:
            steps.append(Step("run", shlex.join(["binnacle", *words, *line, "--help"])))
    return steps


def check_coverage(recordings: dict[str, list[Step]], skipped: dict[str, str]) -> list[str]:
    commands = {re.split(r" '?-", step.command)[0] for step in recordings["flags"]}
    scripts = "\n".join(step.command for name, steps in recordings.items() if name != "flags" for step in steps)
    missing = {command for command in commands if not re.search(rf"(?<!')\b{command}(?![\w-])", scripts)}
    excused = {f"binnacle {name}" for name, reason in skipped.items() if reason}
    problems = [f"`{command}` has neither a scenario nor a reason" for command in sorted(missing - excused)]
    problems += [f"`{command}` is listed as skipped, but is not" for command in sorted(excused - missing)]
    for step in recordings["flags"]:
        if (UNKNOWN_FLAG in step.command) == (step.results["status"] == 0):
            problems.append(f"`{step.command}` does not test its flags")
    return problems

"""Reads sections of the guides, for tests that run their blocks on several machines. pages.py defines the format."""

import re
import textwrap

import pages


def read_section(page: str, heading: str) -> str:
    """Returns the text up to the next heading, padded so that its lines keep their numbers."""
    before, found, after = read_page(page).partition(f"# {heading}\n")
    if not found:
        raise LookupError(f"{page}.md has no heading {heading!r}")
    return "\n" * (before + found).count("\n") + re.split(r"(?m)^##+ ", after)[0]


def read_page(page: str) -> str:
    return (pages.CHECKOUT / f"docs/guides/{page}.md").read_text()


def read_blocks(page: str, heading: str | None = None) -> list[pages.Block]:
    blocks = pages.blocks(read_section(page, heading) if heading else read_page(page))
    if not blocks:
        raise LookupError(f"{page}.md has no commands below {heading or 'its title'}")
    return blocks


def read_listing(page: str, language: str) -> str:
    """Returns the page's first code block in that language, such as a configuration file."""
    return textwrap.dedent(read_page(page).split(f"```{language}\n")[1].partition("```")[0])

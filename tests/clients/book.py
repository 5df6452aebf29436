#!/usr/bin/env python3
"""Builds the manual with mdBook and checks the site: book.py

Every page must be in SUMMARY.md, and every local link and anchor must exist. Each search in book-searches.txt must find
its answer through the site's own search box. Needs mdbook and chromium.
"""

import html.parser
import json
import pathlib
import subprocess
import sys
import tempfile
import urllib.parse
from collections.abc import Iterator

from browser import Browser
from testbed.checks import finish, record
from testbed.waiting import wait_until

HERE = pathlib.Path(__file__).resolve().parent
DOCS = HERE.parents[1] / "docs"
# About as many results as a reader sees without scrolling.
RANK_MAX = 5


class Page(html.parser.HTMLParser):
    """The anchors and links of one HTML file."""

    def __init__(self, path: pathlib.Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.links: set[str] = set()
        self.feed(path.read_text())

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.anchors.update(value for name, value in attrs if value and name == "id")
        self.links.update(value for name, value in attrs if value and name in ("href", "src") and tag != "base")


def find_unlisted_pages(site: pathlib.Path) -> Iterator[str]:
    for source in sorted(DOCS.rglob("*.md")):
        page = source.relative_to(DOCS)
        if page.name != "SUMMARY.md" and not (site / page).with_suffix(".html").exists():
            yield f"{page} is not in docs/SUMMARY.md"


def find_broken_links(site: pathlib.Path) -> Iterator[str]:
    pages = {path: Page(path) for path in sorted(site.rglob("*.html"))}
    for path, page in pages.items():
        for link in sorted(page.links):
            url = urllib.parse.urlsplit(urllib.parse.unquote(link))
            if url.scheme:
                continue
            target = (path.parent / url.path).resolve() if url.path else path
            if not target.is_relative_to(site) or not target.is_file():
                yield f"{path.relative_to(site)}: {link} is not in the site"
            elif url.fragment and target in pages and url.fragment not in pages[target].anchors:
                yield f"{path.relative_to(site)}: {link} has no such heading"
    print(f"checked the links of {len(pages)} pages")


def search(browser: Browser, words: str) -> list[str]:
    """Types into the search box, and returns the results as PAGE#HEADING."""
    browser.ask("document.getElementById('mdbook-searchbar').select()")
    browser.call("Input.insertText", text=words)
    browser.press("End", 35)
    wait_for_results(browser, words)
    links = browser.ask("[...document.querySelectorAll('#mdbook-searchresults a')].map(a => a.getAttribute('href'))")
    return [f"{url.path.removesuffix('.html')}#{url.fragment}" for url in map(urllib.parse.urlsplit, links)]


def wait_for_results(browser: Browser, words: str) -> None:
    is_shown = f"document.getElementById('mdbook-searchresults-header')?.textContent.includes({json.dumps(words)})"
    wait_until(f"results for {words!r}", lambda: browser.ask(is_shown))


def find_missed_searches(browser: Browser, site: pathlib.Path) -> Iterator[str]:
    # A first search opens the box and loads the index.
    browser.call("Page.navigate", url=f"{site.as_uri()}/index.html?search=Binnacle")
    wait_for_results(browser, "Binnacle")
    for line in (HERE / "book-searches.txt").read_text().splitlines():
        if not line or line.startswith("#"):
            continue
        words, answer = line.split(" -> ")
        results = search(browser, words)[:RANK_MAX]
        if answer in results:
            record(f"rank {results.index(answer) + 1}: {words}")
        else:
            yield f"searching for {words!r} finds {' '.join(results)}, but not {answer}"


def main() -> None:
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
        site = pathlib.Path(directory).resolve() / "site"
        build = ["mdbook", "build", str(DOCS), "--dest-dir", str(site)]
        built = subprocess.run(build, capture_output=True, text=True, check=False)
        if built.returncode != 0:
            sys.exit(built.stderr)
        # mdBook only warns about text such as <NAME>, which a browser would hide.
        problems = [line for line in built.stderr.splitlines() if "WARN" in line]
        problems += [*find_unlisted_pages(site), *find_broken_links(site)]
        browser = Browser(site.with_name("profile"))
        try:
            problems += find_missed_searches(browser, site)
        finally:
            browser.close()
    for problem in problems:
        record(problem, has_passed=False)
    finish()


if __name__ == "__main__":
    main()

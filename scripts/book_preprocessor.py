"""An mdBook preprocessor that keeps links to files outside docs/ working, by adding those files to the site.

The pages can then use ordinary relative links, which also work in a checkout. mdBook runs this in docs/.
"""

import json
import os
import pathlib
import re
import sys
from typing import Any

CHECKOUT = pathlib.Path(__file__).resolve().parents[1]
DOCS = CHECKOUT / "docs"
# Code is matched too, so that text in it is not taken for a link.
CODE_OR_LINK = re.compile(r"(`+).*?\1|\]\((?P<file>[^)#:\s]+)(?=[)#])", re.DOTALL)

Item = dict[str, Any]


def locate_in_site(file: pathlib.Path) -> pathlib.Path:
    if file == DOCS / "SUMMARY.md":  # It becomes the sidebar, and has no page.
        return pathlib.Path("index.md")
    if file.is_relative_to(DOCS):
        return file.relative_to(DOCS)
    return pathlib.Path("repository", str(file.relative_to(CHECKOUT)).removesuffix(".md") + ".md")


def rewrite_links(text: str, source: pathlib.Path, outside: list[pathlib.Path]) -> str:
    """Appends newly found targets outside docs/ to `outside`."""

    def rewrite(match: re.Match[str]) -> str:
        if not match["file"]:
            return match[0]
        target = (source.parent / match["file"]).resolve()
        if not target.exists() or not target.is_relative_to(CHECKOUT):
            sys.exit(f"{source}: the link target {match['file']} is not in the repository")
        if not target.is_relative_to(DOCS) and target not in outside:
            outside.append(target)
        return "](" + os.path.relpath(locate_in_site(target), locate_in_site(source).parent)

    return CODE_OR_LINK.sub(rewrite, text)


def rewrite_chapters(items: list[Item | str], outside: list[pathlib.Path]) -> None:
    for item in items:
        if isinstance(item, dict) and (chapter := item.get("Chapter")):
            chapter["content"] = rewrite_links(chapter["content"], DOCS / chapter["path"], outside)
            rewrite_chapters(chapter["sub_items"], outside)


def build_chapter(name: str, path: str, content: str, number: list[int], children: list[Item]) -> Item:
    position = {"number": number, "sub_items": children, "parent_names": []}
    return {"Chapter": {"name": name, "path": path, "source_path": path, "content": content, **position}}


def build_appendix(outside: list[pathlib.Path], number: int) -> Item:
    contents = {}
    for file in outside:  # The list grows as these files link to further ones.
        text = "\n".join(sorted(os.listdir(file))) if file.is_dir() else file.read_text()
        if file.suffix == ".md":
            contents[file] = rewrite_links(text, file, outside)
        else:
            contents[file] = f"# {file.relative_to(CHECKOUT)}\n\n`````{file.suffix[1:]}\n{text}\n`````\n"

    index = "# Repository files\n\nThe manual links to these files in Binnacle's source repository.\n\n"
    children = []
    for position, file in enumerate(sorted(outside), 1):
        name, path = str(file.relative_to(CHECKOUT)), str(locate_in_site(file))
        index += f"- [{name}](../{path})\n"
        children.append(build_chapter(name, path, contents[file], [number, position], []))
    return build_chapter("Repository files", "repository/index.md", index, [number], children)


def main() -> None:
    if sys.argv[1:2] == ["supports"]:
        return
    _, book = json.load(sys.stdin)
    outside: list[pathlib.Path] = []
    rewrite_chapters(book["items"], outside)
    book["items"].append(build_appendix(outside, len(book["items"])))
    json.dump(book, sys.stdout)


if __name__ == "__main__":
    main()

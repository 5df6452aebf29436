#!/usr/bin/env python3
"""Draws docs/reference/benchmarks.svg from the table "Store throughput" in benchmarks.md."""

import argparse
import sys
from html import escape
from pathlib import Path

from testbed.checks import finish, record

PAGE = Path(__file__).resolve().parent.parent / "docs/reference/benchmarks.md"
CHART = PAGE.with_suffix(".svg")
SECTION = "Store throughput"
COLORS = {"Binnacle": "#1b6ca8", "etcd": "#a5adb6"}
TEXT_STYLE = 'font-family="sans-serif" font-size="13" fill="#1f2328"'
WIDTH = 720
BARS_LEFT = 225
BARS_TOP = 72
BAR_WIDTH_MAX = 420
BAR_HEIGHT = 17
ROW_HEIGHT = 48

Row = dict[str, str]


def read_table(page: str) -> list[Row]:
    section = page.partition(f"\n## {SECTION}\n")[2].partition("\n#")[0]
    lines = [line.strip("| ") for line in section.splitlines() if line.startswith("|")]
    if len(lines) < 3:
        sys.exit(f'{PAGE} has no table under "{SECTION}"')
    header, _, *rows = ([cell.strip() for cell in line.split("|")] for line in lines)
    return [dict(zip(header, row, strict=True)) for row in rows]


def parse_rate(row: Row, system: str) -> int:
    return int(row[f"{system}, requests/s"].replace(" ", ""))


def draw_bar(x: int, y: int, width: int, color: str, label: str) -> str:
    return (
        f'<rect x="{x}" y="{y}" width="{width}" height="{BAR_HEIGHT - 1}" fill="{color}"/>'
        f'<text x="{x + width + 6}" y="{y + 13}">{label}</text>'
    )


def draw_chart(rows: list[Row]) -> str:
    height = BARS_TOP + ROW_HEIGHT * len(rows) + 4
    rate_max = max(parse_rate(row, system) for row in rows for system in COLORS)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" viewBox="0 0 {WIDTH} {height}" {TEXT_STYLE}>',
        # The background is opaque because an image cannot rely on knowing the theme of the page around it.
        f'<rect width="{WIDTH}" height="{height}" rx="8" fill="#f6f8fa"/>',
        f'<text x="20" y="30" font-size="16" font-weight="bold">{SECTION}</text>',
        '<text x="20" y="51">Requests per second, three members with TLS. Higher is better.</text>',
    ]
    for position, (system, color) in enumerate(COLORS.items()):
        parts.append(draw_bar(WIDTH - 180 + 100 * position, 18, BAR_HEIGHT, color, system))

    for number, row in enumerate(rows):
        top = BARS_TOP + ROW_HEIGHT * number
        parts.append(f'<text x="{BARS_LEFT - 10}" y="{top + 21}" text-anchor="end">{escape(row["Workload"])}</text>')
        for position, (system, color) in enumerate(COLORS.items()):
            width = round(BAR_WIDTH_MAX * parse_rate(row, system) / rate_max)
            parts.append(draw_bar(BARS_LEFT, top + BAR_HEIGHT * position, width, color, row[f"{system}, requests/s"]))
    return "\n".join([*parts, "</svg>\n"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="write nothing, and fail if the chart is out of date")
    options = parser.parse_args()

    chart = draw_chart(read_table(PAGE.read_text(encoding="utf-8")))
    if not options.check:
        CHART.write_text(chart, encoding="utf-8")
        return
    is_current = CHART.exists() and CHART.read_text(encoding="utf-8") == chart
    record(f"{CHART.name} is what bench/chart.py draws from the table", is_current)
    finish()


if __name__ == "__main__":
    main()

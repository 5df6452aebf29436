"""Replaces what differs between two runs of the real server by placeholders, which a replay matches as patterns."""

import json
import re
from collections.abc import Iterable

from compare.seeds.common import UID
from compare.servers import Answer
from compare.values import Json

PLACEHOLDERS = {
    "<uid>": r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}",
    "<now>": r"20(?:2[1-9]|[3-9][0-9])-[0-9-]{5}T[0-9:.]+Z",
    "<today>": r"20[0-9]{2}-[0-9]{2}-[0-9]{2}",
    "<address>": r"10\.0\.0\.[0-9]+",
    "<address6>": r"fd00:10::[0-9a-f]{3,4}",
    "<port>": r"3[0-2][0-9]{3}",
    "<any>": r"(?s:.*)",
}
IN_TEXTS = [
    (re.compile(rf"(?!{UID}){PLACEHOLDERS['<uid>']}"), "<uid>"),
    (re.compile(PLACEHOLDERS["<now>"]), "<now>"),
    # Below 17, an address is not chosen at random.
    (re.compile(r"\b10\.0\.0\.(?:1[7-9]|[2-9]\d|\d{3})\b"), "<address>"),
    # The same below fd00:10::101.
    (re.compile(rf"\b{PLACEHOLDERS['<address6>']}\b"), "<address6>"),
    (re.compile(r'("resourceVersion":")\d+'), r"\1<any>"),
    (re.compile(r"(?<=ResourceVersion in record \()\d+"), "<any>"),
    (re.compile(r"0x[0-9a-f]{8,}"), "<any>"),
    # The whole object that a patch has made, and the place in upstream's code that refuses it.
    (re.compile(r'(?<=Invalid value: )"(?:\{\\"|map\[)(?:[^"\\]|\\.)*"'), "<any>"),
    (re.compile(r' in scheme "[^"]*"'), "<any>"),
    # A difference of two of upstream's internal structs.
    (re.compile(r"\n(?:@@ |  &?[\w.]+\{).*", re.DOTALL), "<any>"),
]
QUOTED_STRUCT = re.compile(r"(?:value|Not found): (?=[\[{])")


def without_structs(text: str) -> str:
    """Errors quote upstream's internal structs, whose fields have their Go names."""
    for start in reversed([found.end() for found in QUOTED_STRUCT.finditer(text)]):
        try:
            _, end = json.JSONDecoder().raw_decode(text, start)
        except json.JSONDecodeError:
            continue
        if re.search(r'[{,]"[A-Z]\w*":', text[start:end]):
            text = f"{text[:start]}<any>{text[end:]}"
    return text


def masked_value(value: Json, name: str, extra: Iterable[str]) -> Json:
    if name == "columnDefinitions" and isinstance(value, list):
        return [{**column, "description": "<any>"} for column in value]
    if isinstance(value, dict):
        return {key: masked_value(each, key, extra) for key, each in value.items()}
    if isinstance(value, list):
        return [masked_value(each, name, extra) for each in value]
    if name in ("nodePort", "healthCheckNodePort") and isinstance(value, int):
        # Below 30086, a port is not chosen at random.
        return "<port>" if 30086 <= value <= 32767 else value
    if not isinstance(value, str):
        return value
    if name in ("resourceVersion", "token", "continue") and value:
        return "<any>"
    # The ConfigMap kube-apiserver-legacy-service-account-token-tracking has the day of the server's first start.
    if name == "since" and re.fullmatch(PLACEHOLDERS["<today>"], value):
        return "<today>"
    for pattern in extra:
        value = re.sub(pattern, "<any>", value)
    if len(value) < 9:
        return value
    value = without_structs(value)
    for compiled, placeholder in IN_TEXTS:
        value = compiled.sub(placeholder, value)
    return value


def masked(answer: Answer, extra: Iterable[str] = ()) -> Answer:
    """`extra` are regular expressions for more that is random, such as a generated name."""
    body = masked_value(answer.body, "", extra)
    if not answer.ok and isinstance(body, dict) and len((body.get("details") or {}).get("causes") or []) > 1:
        # It repeats the causes, in an order that is often that of a Go map.
        body["message"] = "<any>"
    return Answer(answer.code, body, masked_value(answer.warnings, "", extra))

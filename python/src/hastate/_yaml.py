# SPDX-License-Identifier: Apache-2.0
"""Reads the YAML that configuration files use, including JSON, so that the package needs no YAML library.

Scalars stay strings. Tags, complex keys and quoted text that spans lines are rejected with their line number.
"""

from __future__ import annotations

import json
import re
from typing import NoReturn, TypeAlias

Node: TypeAlias = "str | list[Node] | dict[str, Node] | None"

_QUOTED = r"""'(?:[^'\n]|'')*'|"(?:[^"\\\n]|\\.)*\""""
_START = r"""(?![\[\]{},#&*!|>'"%@`]|[-?:](?:\s|$))"""
_PLAIN = _START + r"(?:[^\s:]|:(?=\S)|[ \t]+(?=[^\s#:]|:\S))+"
_FLOW_PLAIN = _START + r"(?:[^\s:,\[\]{}]|:(?=[^\s,\[\]{}])|[ \t]+(?=[^\s#:,\[\]{}]))+"
_KEY = rf"({_QUOTED}|{_PLAIN})[ \t]*:(?=\s)"
_ITEM = r"-(?=\s)"
_NAME = r"([^\s,\[\]{}]+)"


def parse(text: str) -> Node:
    """Returns the first document. Raises ValueError."""
    # Document markers become blank, which keeps the line numbers.
    text = re.sub(r"\A((?:[ \t]*(?:#.*)?\n|%.*\n)*)---(?=\s|$)", lambda m: "\n" * m[1].count("\n") + "   ", text)
    parser = _Parser(re.split(r"(?m)^(?:---|\.\.\.)(?=\s|$)", text)[0] + "\n")
    node = parser.block(-1)
    if parser.skip() >= 0:
        parser.fail("unexpected text or indentation")
    return node


class _Parser:
    def __init__(self, text: str) -> None:
        self._text, self._at = text, 0
        self._anchors: dict[str, Node] = {}

    def fail(self, problem: str) -> NoReturn:
        number = self._text.count("\n", 0, min(self._at, len(self._text) - 1))
        line = self._text.split("\n")[number]
        if "\xa0" in line:
            problem = "replace the non-breaking space (U+00A0) with a space"
        raise ValueError(f"line {number + 1}: {problem}: {line.strip()[:80]!r}")

    def _peek(self, pattern: str) -> re.Match[str] | None:
        return re.compile(pattern).match(self._text, self._at)

    def _take(self, pattern: str) -> re.Match[str] | None:
        if match := self._peek(pattern):
            self._at = match.end()
        return match

    def _line_so_far(self) -> str:
        return self._text[self._text.rfind("\n", 0, self._at) + 1 : self._at]

    def skip(self) -> int:
        """Skips blanks and comments. Returns the column of what follows, or -1 at the end."""
        self._take(r"(?:[ \t\n]|#.*)*")
        return len(self._line_so_far()) if self._at < len(self._text) else -1

    def block(self, parent: int, after_key: bool = False) -> Node:
        """Parses a value inside the collection that is indented by `parent`."""
        column = self.skip()
        inline = after_key and bool(self._line_so_far().strip())
        if column <= parent and not (after_key and column == parent and self._peek(_ITEM)):
            return None
        if anchor := self._take("&" + _NAME):
            node = self._anchors[anchor[1]] = self.block(parent, after_key)
            return node
        if not inline and self._peek(_ITEM):
            items = []
            while self._continues(column) and self._take(_ITEM):
                items.append(self.block(column))
            return items
        if not inline and self._peek(_KEY):
            pairs: dict[str, Node] = {}
            while self._continues(column):
                key = self._new_key(pairs, self._take(_KEY))
                pairs[key] = self.block(column, after_key=True)
            return self._merge(pairs)
        node = self._scalar_block(parent) if self._peek(r"[|>]") else self._flow(_PLAIN, parent)
        if not self._peek(r"[ \t]*(?:#.*)?\n"):
            self.fail("unexpected text after the value")
        return node

    def _continues(self, column: int) -> bool:
        found = self.skip()
        if "\t" in self._line_so_far():
            self.fail("YAML allows only spaces for indentation, not tabs")
        if found > column:
            self.fail("unexpected indentation")
        return found == column

    def _scalar_block(self, parent: int) -> str:
        match = self._take(rf"([|>])([+-]?)[ \t]*(?:#.*)?((?:\n+ {{{parent + 1},}}.*)*)")
        assert match
        lines = [line.strip() for line in match[3].strip().split("\n")]
        return ("\n" if match[1] == "|" else " ").join(lines) + ("" if match[2] == "-" else "\n")

    def _flow(self, plain: str = _FLOW_PLAIN, parent: int | None = None) -> Node:
        self.skip()
        if anchor := self._take("&" + _NAME):
            node = self._anchors[anchor[1]] = self._flow()
            return node
        if alias := self._take(r"\*" + _NAME):
            if alias[1] not in self._anchors:
                self.fail("unknown anchor")
            return self._anchors[alias[1]]
        if self._take(r"\["):
            items: list[Node] = []
            while self._more("]", not items):
                items.append(self._flow())
            return items
        if self._take(r"\{"):
            pairs: dict[str, Node] = {}
            while self._more("}", not pairs):
                key = self._new_key(pairs, self._take(rf"({_QUOTED}|{_FLOW_PLAIN})\s*:"))
                pairs[key] = None if self._peek(r"\s*[,}]") else self._flow()
            return self._merge(pairs)
        wrapped = "" if parent is None else rf"(?:[ \t]*\n {{{parent + 1},}}{plain}(?=[ \t]*(?:#.*)?\n))*"
        scalar = self._take(f"{_QUOTED}|{plain}{wrapped}")
        if not scalar:
            self.fail("expected a value; quote text that starts with a special character")
        return None if scalar[0] in ("~", "null", "Null", "NULL") else self._unquote(scalar[0])

    def _more(self, closer: str, first: bool) -> bool:
        self.skip()
        separated = first or self._take(",")
        self.skip()
        if self._take(re.escape(closer)):
            return False
        if not separated:
            self.fail(f"expected a comma or {closer}")
        return True

    def _new_key(self, pairs: dict[str, Node], match: re.Match[str] | None) -> str:
        if not match:
            self.fail('expected "key: value"')
        if (key := self._unquote(match[1])) in pairs:
            self.fail(f"key {key!r} is repeated")
        return key

    def _unquote(self, text: str) -> str:
        if text[0] == "'":
            return text[1:-1].replace("''", "'")
        if text[0] != '"':
            return re.sub(r"\s*\n\s*", " ", text)
        try:
            return str(json.loads(text, strict=False))
        except ValueError:
            self.fail("unsupported escape; put a path with backslashes in single quotes")

    def _merge(self, pairs: dict[str, Node]) -> dict[str, Node]:
        bases = pairs.pop("<<", [])
        for base in bases if isinstance(bases, list) else [bases]:
            if not isinstance(base, dict):
                self.fail("<< needs a mapping")
            pairs = {**base, **pairs}
        return pairs

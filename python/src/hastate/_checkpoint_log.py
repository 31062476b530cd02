# SPDX-License-Identifier: Apache-2.0
"""One segment of a LangGraph thread's history. contributing/design/langgraph-layout.md specifies its records."""

from __future__ import annotations

import json
import zlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from ._delta import Delta, Piece, difference
from ._errors import Error

VERSION = 1
WINDOW = 32 << 10  # of earlier records, with which each is compressed
COMPRESSION = 4
MIN_GROWTH, MAX_SIZE = 16 << 10, 16 << 20
Typed = tuple[str, bytes]  # what a serializer returns


class Value(NamedTuple):
    version: object
    type: str
    delta: Delta


class Write(NamedTuple):
    """Its first three fields are in the order in which LangGraph applies writes."""

    path: str
    task: str
    position: int  # negative for an error or an interrupt, which replaces an earlier one
    channel: str
    value: Typed


@dataclass
class Entry:
    """A checkpoint."""

    id: str
    parent: str | None
    body: Typed  # without the channels' values
    metadata: Typed
    values: dict[str, Value]


def merge(writes: Iterable[Write]) -> list[Write]:
    """Returns the writes of one checkpoint that count, given all in the order of their arrival."""
    kept: dict[tuple[str, int], Write] = {}
    for write in writes:
        if write.position < 0 or (write.task, write.position) not in kept:
            kept[write.task, write.position] = write
    return sorted(kept.values())


class Segment:
    """Checkpoints and writes of one namespace. Its first checkpoint is whole, and later ones have what has changed."""

    def __init__(self) -> None:
        self.records: list[bytes] = []
        self.thread = self.namespace = self.newest = ""
        self.entries: dict[str, Entry] = {}
        self.writes: dict[str, list[Write]] = {}
        self.memory = 0  # roughly
        self._size = self._first_size = 0
        self._window = b""
        self._contents: dict[str, tuple[Delta, bytes]] = {}  # the last one that was used of each channel

    @property
    def is_full(self) -> bool:
        """Whether reading the newest checkpoint takes much longer than reading a whole one would."""
        return self._size > min(self._first_size + max(2 * self._first_size, MIN_GROWTH), MAX_SIZE)

    def content(self, channel: str, value: Value) -> Typed:
        cached = self._contents.get(channel)
        if not cached or cached[0] is not value.delta:
            cached = self._contents[channel] = value.delta, value.delta.content()
        return value.type, cached[1]

    def start(self, thread: str, namespace: str) -> None:
        self._add({"kind": "start", "version": VERSION, "thread": thread, "namespace": namespace}, [])

    def seal(self) -> None:
        """Adds a record without content, so that a writer who still takes this for the newest segment conflicts."""
        self._add({"kind": "end"}, [])

    def add_entry(
        self, id: str, parent: str | None, body: Typed, metadata: Typed, values: Mapping[str, tuple[Any, Typed] | None]
    ) -> None:
        """`values` has each channel's version and value, or None if both are those of the parent in this segment."""
        before = self.entries[parent].values if parent in self.entries else {}
        blobs = [body[1], metadata[1]]
        channels: dict[str, object] = dict.fromkeys(values)
        changed = {channel: value for channel, value in values.items() if value}
        for channel, (version, (type, data)) in changed.items():
            old = self.content(channel, before[channel])[1] if channel in before else b""
            pieces = difference(old, data)
            blobs += [piece for piece in pieces if isinstance(piece, bytes)]
            channels[channel] = version, type, [None if isinstance(piece, bytes) else piece for piece in pieces]
        header = {"kind": "checkpoint", "id": id, "parent": parent, "types": (body[0], metadata[0]), "values": channels}
        self._add(header, blobs)
        for channel, (_, (_, data)) in changed.items():
            self._contents[channel] = self.entries[id].values[channel].delta, data

    def add_writes(self, id: str, writes: list[Write]) -> None:
        described = [(write.path, write.task, write.position, write.channel, write.value[0]) for write in writes]
        self._add({"kind": "writes", "id": id, "writes": described}, [write.value[1] for write in writes])

    def _add(self, header: Mapping[str, object], blobs: list[bytes]) -> None:
        line = json.dumps({**header, "sizes": [len(blob) for blob in blobs]}, separators=(",", ":")).encode()
        compressor = zlib.compressobj(COMPRESSION, wbits=-zlib.MAX_WBITS, zdict=self._window)
        self.read(compressor.compress(b"".join([line, b"\n", *blobs])) + compressor.flush())

    def read(self, record: bytes) -> None:
        """Takes the next record."""
        plain = zlib.decompressobj(-zlib.MAX_WBITS, zdict=self._window).decompress(record)
        at = plain.index(b"\n") + 1
        header, blobs = json.loads(plain[:at]), []
        for size in header["sizes"]:
            blobs.append(plain[at : at + size])
            at += size

        if header["kind"] == "start":
            if header["version"] > VERSION:
                raise Error(f"thread {header['thread']!r} has layout {header['version']}: upgrade this package")
            self.thread, self.namespace = header["thread"], header["namespace"]
        elif header["kind"] == "checkpoint":
            self._read_entry(header, blobs)
        elif header["kind"] == "writes":
            self.writes.setdefault(header["id"], []).extend(
                Write(path, task, position, channel, (type, blob))
                for (path, task, position, channel, type), blob in zip(header["writes"], blobs, strict=True)
            )
        self.records.append(record)
        self._window = (self._window + plain[-WINDOW:])[-WINDOW:]
        self._size += len(record)
        self.memory += len(record) + 2 * len(plain)
        if self.entries and not self._first_size:
            self._first_size = self._size

    def _read_entry(self, header: dict[str, Any], blobs: list[bytes]) -> None:
        id, parent, literals = header["id"], header["parent"], iter(blobs[2:])
        before = self.entries[parent].values if parent in self.entries else {}
        values = {}
        for channel, described in header["values"].items():
            if described is None:
                values[channel] = before[channel]
                continue
            version, type, ranges = described
            pieces: list[Piece] = [(part[0], part[1]) if part else next(literals) for part in ranges]
            values[channel] = Value(version, type, Delta(pieces, before[channel].delta if any(ranges) else None))
        body_type, metadata_type = header["types"]
        self.entries[id] = Entry(id, parent, (body_type, blobs[0]), (metadata_type, blobs[1]), values)
        self.newest = max(self.newest, id)

# SPDX-License-Identifier: Apache-2.0
"""A checkpointer for LangGraph. It needs the extra `hastate[langgraph]`."""

from __future__ import annotations

import builtins
import functools
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from typing import Any

from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import (
    WRITES_IDX_MAP,
    BaseCheckpointSaver,
    ChannelVersions,
    Checkpoint,
    CheckpointMetadata,
    CheckpointTuple,
    DeltaChannelHistory,
    get_checkpoint_id,
    get_checkpoint_metadata,
)
from langgraph.checkpoint.serde.base import SerializerProtocol

from ._arguments import Duration, required, text_map, ttl_ms
from ._checkpoint_log import Entry, Segment, Write
from ._checkpoint_store import History, Store, Thread, digest
from ._errors import Error, InvalidArgument
from ._sessions import SessionOperations
from ._steps import Steps, awaitable, blocking, done

__all__ = ["Checkpointer"]

MAX_LABEL_BYTES = 256
DELETE_AT_ONCE = 16  # segments, which then fit one batch
Found = tuple[Segment, Entry]


def _config(thread: str, namespace: str, id: str) -> RunnableConfig:
    return {"configurable": {"thread_id": thread, "checkpoint_ns": namespace, "checkpoint_id": id}}


def _names(config: RunnableConfig) -> tuple[str, str]:
    """Returns the thread and the namespace."""
    return str(config["configurable"]["thread_id"]), config["configurable"].get("checkpoint_ns", "")


def _started(thread: str, namespace: str) -> Segment:
    segment = Segment()
    segment.start(thread, namespace)
    return segment


def _both_forms(operation: Callable[..., Steps[Any]]) -> tuple[Callable[..., Any], Callable[..., Any]]:
    return blocking(operation), awaitable(operation)


class Checkpointer(BaseCheckpointSaver[int]):
    """Keeps a graph's threads in conversations. Pass it as `compile(checkpointer=...)`.

    It serves both `invoke` and `ainvoke`, with sessions of either kind. In a turn, all checkpoints of a run are
    committed with the response. Otherwise each is stored at once.
    """

    def __init__(
        self,
        sessions: SessionOperations,
        *,
        ttl: Duration | None = None,
        labels: Callable[[str], Mapping[str, str]] | None = None,
        serde: SerializerProtocol | None = None,
    ) -> None:
        """A thread expires `ttl` after its last write, and its older checkpoints about `ttl` after theirs.

        For a purge, it has the label `thread` with its ID, and those that `labels` returns for that ID.
        """
        super().__init__(serde=serde)
        if labels is not None and not callable(labels):
            raise TypeError("labels must be a function that returns the labels for a thread's ID")

        def labels_of(thread: str) -> dict[str, str]:
            fits = thread.isprintable() and len(thread.encode()) <= MAX_LABEL_BYTES
            return {"thread": thread if fits else digest(thread)} | text_map("labels", labels(thread) if labels else {})

        self._store = Store(required("sessions", sessions, SessionOperations), ttl_ms(ttl), labels_of)

    def _tuple(self, history: History, found: Found) -> CheckpointTuple:
        (segment, entry), load = found, self.serde.loads_typed
        checkpoint = load(entry.body)
        checkpoint["channel_values"] = {name: load(segment.content(name, v)) for name, v in entry.values.items()}
        return CheckpointTuple(
            _config(segment.thread, segment.namespace, entry.id),
            checkpoint,
            load(entry.metadata),
            _config(segment.thread, segment.namespace, entry.parent) if entry.parent else None,
            [(write.task, write.channel, load(write.value)) for write in history.writes(entry.id)],
        )

    def _get_tuple(self, config: RunnableConfig) -> Steps[CheckpointTuple | None]:
        """Returns the checkpoint that `config` names, or the newest of its thread and namespace."""
        name, namespace = _names(config)

        def operation(thread: Thread) -> Steps[CheckpointTuple | None]:
            history = thread.history(digest(namespace))
            found = yield from history.find(get_checkpoint_id(config))
            return self._tuple(history, found) if found else None

        return self._store.run(digest(name), operation)

    def _put(
        self,
        config: RunnableConfig,
        checkpoint: Checkpoint,
        metadata: CheckpointMetadata,
        new_versions: ChannelVersions,
    ) -> Steps[RunnableConfig]:
        """Stores a checkpoint as its difference from its parent."""
        (name, namespace), id, parent = _names(config), checkpoint["id"], get_checkpoint_id(config)
        dump = self.serde.dumps_typed
        body = dump({key: value for key, value in checkpoint.items() if key != "channel_values"})
        described = dump(get_checkpoint_metadata(config, metadata))

        def add(segment: Segment) -> None:
            before = segment.entries[parent].values if parent in segment.entries else {}
            values = {}
            for channel, value in checkpoint["channel_values"].items():
                version = checkpoint["channel_versions"].get(channel)
                unchanged = channel not in new_versions and channel in before and before[channel].version == version
                values[channel] = None if unchanged and version is not None else (version, dump(value))
            segment.add_entry(id, parent, body, described, values)

        yield from self._extend(name, namespace, add, begins=id)
        return _config(name, namespace, id)

    def _put_writes(
        self, config: RunnableConfig, writes: Sequence[tuple[str, Any]], task_id: str, task_path: str = ""
    ) -> Steps[None]:
        """Stores the writes of a task. They may arrive before their checkpoint."""
        id = config["configurable"]["checkpoint_id"]
        stored = [
            Write(task_path, task_id, WRITES_IDX_MAP.get(channel, position), channel, self.serde.dumps_typed(value))
            for position, (channel, value) in enumerate(writes)
        ]
        return self._extend(*_names(config), lambda segment: segment.add_writes(id, stored))

    def _extend(self, name: str, namespace: str, add: Callable[[Segment], None], begins: str = "") -> Steps[None]:
        """Adds a record to the newest segment. If that is full, the checkpoint `begins` starts the next."""

        def operation(thread: Thread) -> Steps[None]:
            history = thread.history(digest(namespace))
            last = (yield from history.load_next()) or Segment()
            if last.records and not (last.is_full and begins > last.newest):
                add(last)
                yield from thread.save(history.items[-1], last)
                return
            segment = _started(name, namespace)
            add(segment)
            for id, writes in last.writes.items():
                if id > last.newest:  # their checkpoint is still to come
                    segment.add_writes(id, writes)
            if last.records:
                last.seal()
                yield from thread.save(history.items[-1], last)
            thread.relist([], [thread.create(segment)])

        return self._store.run(digest(name), operation)

    def _get_delta_channel_history(
        self, *, config: RunnableConfig, channels: Sequence[str]
    ) -> Steps[Mapping[str, DeltaChannelHistory]]:
        """Returns the last value of each DeltaChannel among a checkpoint's ancestors, and the writes since."""
        (name, namespace), load = _names(config), self.serde.loads_typed

        def operation(thread: Thread) -> Steps[Mapping[str, DeltaChannelHistory]]:
            history = thread.history(digest(namespace))
            result: dict[str, Any] = {channel: {"writes": []} for channel in channels}
            wanted, found = set(channels), (yield from history.find(get_checkpoint_id(config)))
            while wanted and found and (parent := found[1].parent):
                if not (found := (yield from history.find(parent))):
                    raise Error(f"checkpoint {parent} of thread {name!r} has expired, but a DeltaChannel needs it")
                segment, entry = found
                for write in reversed(history.writes(entry.id)):
                    if write.channel in wanted:
                        result[write.channel]["writes"].append((write.task, write.channel, load(write.value)))
                for channel in wanted & entry.values.keys():
                    result[channel]["seed"] = load(segment.content(channel, entry.values[channel]))
                wanted -= entry.values.keys()
            for channel_history in result.values():
                channel_history["writes"].reverse()
            return result

        return self._store.run(digest(name), operation)

    def _select(
        self,
        config: RunnableConfig | None,
        filter: dict[str, Any] | None,
        before: RunnableConfig | None,
        limit: int | None,
    ) -> Steps[builtins.list[tuple[History, Found]]]:
        """Returns the matching checkpoints, newest first. It leaves it to the caller to decode each."""
        named = config["configurable"] if config else {}
        namespace, only = named.get("checkpoint_ns"), named.get("checkpoint_id")
        below = get_checkpoint_id(before) if before else None

        def matches(entry: Entry) -> bool:
            if (only and entry.id != only) or (below and entry.id >= below):
                return False
            metadata = self.serde.loads_typed(entry.metadata) if filter else {}
            return all(metadata.get(key) == value for key, value in (filter or {}).items())

        def operation(thread: Thread) -> Steps[builtins.list[tuple[History, Found]]]:
            selected = []
            for key in thread.namespaces() if namespace is None else [digest(namespace)]:
                history, count = thread.history(key), 0
                while (limit is None or count < limit) and (segment := (yield from history.load_next())):
                    count += sum(map(matches, segment.entries.values()))
                selected += [(history, found) for found in history.entries() if matches(found[1])]
            return selected

        result = []
        for key in [digest(str(named["thread_id"]))] if "thread_id" in named else (yield from self._store.keys()):
            result += yield from self._store.run(key, operation)
        return sorted(result, key=lambda selected: selected[1][1].id, reverse=True)[:limit]

    def _rewrite(self, key: str, keep: Callable[[History], Steps[builtins.list[Found]]]) -> Steps[None]:
        """Reduces each namespace of a thread to some of its checkpoints."""

        def reduce(namespace: str, thread: Thread) -> Steps[builtins.list[bytes]]:
            history = thread.history(namespace)
            kept = yield from keep(history)
            if kept and len(history.segments) == len(history.items) and len(kept) == len(history.entries()):
                return []
            thread.relist(history.items, [thread.create(segment) for segment in _segments(history, kept)])
            for newest in history.items[-1:]:  # a writer who has missed this change must conflict
                yield from thread.delete(newest)
            return history.items[:-1]

        for namespace in (yield from self._store.run(key, lambda thread: done(thread.namespaces()))):
            for unlisted in (yield from self._store.run(key, functools.partial(reduce, namespace))):
                yield from self._store.run(key, functools.partial(Thread.delete, item=unlisted))

    def _delete_thread(self, thread_id: str) -> Steps[None]:
        """Deletes all checkpoints and writes of a thread."""
        key = digest(str(thread_id))

        def delete_oldest(thread: Thread) -> Steps[bool]:
            """The index lists a segment for as long as it exists, so a call that was interrupted can be repeated."""
            oldest = thread.items[:DELETE_AT_ONCE]
            for item in oldest:
                yield from thread.delete(item)
            if oldest:
                thread.relist(oldest, [])
            return bool(thread.items)

        while (yield from self._store.run(key, delete_oldest)):
            pass

    def _prune(self, thread_ids: Sequence[str], *, strategy: str = "keep_latest") -> Steps[None]:
        """With "keep_latest", keeps the newest checkpoint of each namespace, and what a DeltaChannel needs."""
        if strategy not in ("keep_latest", "delete") or isinstance(thread_ids, str):
            raise InvalidArgument('prune needs a list of thread IDs, and the strategy "keep_latest" or "delete"')

        def latest(history: History) -> Steps[builtins.list[Found]]:
            if not (found := (yield from history.find(None))):
                return []
            kept = [found]
            wanted = set(self.serde.loads_typed(found[1].metadata).get("counters_since_delta_snapshot") or ())
            while (wanted := wanted - found[1].values.keys()) and found[1].parent:
                if not (found := (yield from history.find(found[1].parent))):
                    break
                kept.append(found)
            return kept

        for name in thread_ids:
            yield from self._delete_thread(name) if strategy == "delete" else self._rewrite(digest(str(name)), latest)

    def _delete_for_runs(self, run_ids: Sequence[str]) -> Steps[None]:
        """Deletes the checkpoints whose metadata has one of these `run_id`. It reads all threads."""
        runs = set(map(str, run_ids))

        def others(history: History) -> Steps[builtins.list[Found]]:
            yield from history.load_all()
            load = self.serde.loads_typed
            return [found for found in history.entries() if str(load(found[1].metadata).get("run_id")) not in runs]

        for key in (yield from self._store.keys()) if runs else ():
            yield from self._rewrite(key, others)

    def _copy_thread(self, source_thread_id: str, target_thread_id: str) -> Steps[None]:
        """Copies all checkpoints and writes to a thread that has none."""
        target = str(target_thread_id)

        def read(thread: Thread) -> Steps[builtins.list[Segment]]:
            copies = []
            for namespace in thread.namespaces():
                yield from (history := thread.history(namespace)).load_all()
                copies += _segments(history, history.entries(), target)
            return copies

        def add(segment: Segment, thread: Thread) -> Steps[None]:
            thread.relist([], [thread.create(segment)])
            return done(None)

        if (yield from self._store.run(digest(target), lambda thread: done(thread.items))):
            raise InvalidArgument(f"thread {target!r} has checkpoints: delete it first")
        for segment in (yield from self._store.run(digest(str(source_thread_id)), read)):
            yield from self._store.run(digest(target), functools.partial(add, segment))

    def list(
        self,
        config: RunnableConfig | None,
        *,
        filter: dict[str, Any] | None = None,
        before: RunnableConfig | None = None,
        limit: int | None = None,
    ) -> Iterator[CheckpointTuple]:
        """Yields the matching checkpoints, newest first."""
        for history, found in blocking(self._select)(config, filter, before, limit):
            yield self._tuple(history, found)

    async def alist(
        self,
        config: RunnableConfig | None,
        *,
        filter: dict[str, Any] | None = None,
        before: RunnableConfig | None = None,
        limit: int | None = None,
    ) -> AsyncIterator[CheckpointTuple]:
        """Yields the matching checkpoints, newest first."""
        for history, found in await awaitable(self._select)(config, filter, before, limit):
            yield self._tuple(history, found)

    get_tuple, aget_tuple = _both_forms(_get_tuple)
    put, aput = _both_forms(_put)
    put_writes, aput_writes = _both_forms(_put_writes)
    get_delta_channel_history, aget_delta_channel_history = _both_forms(_get_delta_channel_history)
    delete_thread, adelete_thread = _both_forms(_delete_thread)
    delete_for_runs, adelete_for_runs = _both_forms(_delete_for_runs)
    copy_thread, acopy_thread = _both_forms(_copy_thread)
    prune, aprune = _both_forms(_prune)


def _segments(history: History, kept: list[Found], thread: str = "") -> list[Segment]:
    """Encodes some checkpoints of a history, given newest first, and optionally for another thread."""
    segments: list[Segment] = []
    ids = {entry.id for _, entry in kept}
    for source, entry in reversed(kept):
        if not segments or segments[-1].is_full:
            segments.append(_started(thread or source.thread, source.namespace))
        values = {name: (value.version, source.content(name, value)) for name, value in entry.values.items()}
        parent = entry.parent if entry.parent in ids else None
        segments[-1].add_entry(entry.id, parent, entry.body, entry.metadata, values)
        if writes := history.writes(entry.id):
            segments[-1].add_writes(entry.id, writes)
    return segments

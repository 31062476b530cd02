# SPDX-License-Identifier: Apache-2.0
"""Writes that are applied together."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from ._arguments import ID, Duration, required, text_map, to_id, ttl_ms
from ._errors import InvalidArgument
from .v1 import session_pb2 as pb


@dataclass(frozen=True)
class Result:
    """The result of one write in a batch."""

    revision: int
    end_offset: int
    deleted: bool


class Batch:
    """Collects writes for `Sessions.commit`. Its methods mirror those of Sessions, and can be chained."""

    def __init__(self) -> None:
        self._ops: list[pb.SessionOp] = []

    def _add(self, op: pb.SessionOp) -> Batch:
        self._ops.append(op)
        return self

    def put(
        self,
        id: ID,
        value: bytes,
        *,
        if_revision: int | None = None,
        ttl: Duration | None = None,
        owner: str = "",
        labels: Mapping[str, str] | None = None,
        pointers: Mapping[str, str] | None = None,
        base_offset: int = 0,
        model_digest: str = "",
        adapter: str = "",
    ) -> Batch:
        session = pb.Session(
            id=to_id(id),
            value=required("value", value, bytes),
            base_offset=base_offset,
            ttl_ms=ttl_ms(ttl),
            owner=owner,
            labels=text_map("labels", labels),
            pointers=text_map("pointers", pointers),
            model_digest=model_digest,
            adapter=adapter,
        )
        put = pb.PutRequest(session=session, if_revision=if_revision, if_absent=if_revision == 0)
        return self._add(pb.SessionOp(put=put))

    def append(
        self,
        id: ID,
        data: bytes,
        *,
        offset: int,
        trim_before: int = 0,
        ttl: Duration | None = None,
        owner: str = "",
        labels: Mapping[str, str] | None = None,
    ) -> Batch:
        append = pb.AppendRequest(
            id=to_id(id),
            offset=required("offset", offset, int),
            data=required("data", data, bytes),
            trim_before=trim_before,
            owner=owner,
            ttl_ms=ttl_ms(ttl),
            labels=text_map("labels", labels),
        )
        return self._add(pb.SessionOp(append=append))

    def delete(self, id: ID, *, if_revision: int | None = None) -> Batch:
        if if_revision == 0:  # the API would take it for no condition
            raise InvalidArgument("if_revision must be the revision of an existing session, not 0")
        delete = pb.DeleteRequest(id=to_id(id), if_revision=if_revision)
        return self._add(pb.SessionOp(delete=delete))

    def touch(self, id: ID, *, ttl: Duration | None = None) -> Batch:
        touch = pb.TouchRequest(id=to_id(id), ttl_ms=ttl_ms(ttl))
        return self._add(pb.SessionOp(touch=touch))

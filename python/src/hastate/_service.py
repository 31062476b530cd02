# SPDX-License-Identifier: Apache-2.0
"""Serves InstanceService, through which hanode watches, promotes and demotes a server."""

from __future__ import annotations

import dataclasses
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc

from ._errors import STATUS_DETAILS, Error, Fenced, InvalidArgument
from ._role import Role, boot_time, log
from ._types import Model, same_model, to_model
from .v1 import common_pb2, errors_pb2, rpc_status_pb2
from .v1 import instance_pb2 as pb

MAX_CALLS = 16
DEFAULT_DEADLINE = 30.0
MAX_DEADLINE = 7 * 24 * 3600.0


def _clock_us() -> int:
    return int(boot_time() * 1e6)


def _time_left(context: grpc.ServicerContext) -> float:
    left: float | None = context.time_remaining()
    return DEFAULT_DEADLINE if left is None or left > MAX_DEADLINE else left


@dataclasses.dataclass
class Service:
    role: Role[Any]
    group_for: Callable[[str], str]  # returns the server's group, given the one that a call names
    stalled: Callable[[], str]  # returns why the server hangs, if it does
    load: Callable[[Model], None] | None
    _loading: threading.Lock = dataclasses.field(default_factory=threading.Lock)

    def serve(self, address: str) -> tuple[grpc.Server, int]:
        handlers = {
            "GetInfo": self._unary(self._get_info, pb.GetInfoRequest),
            "Promote": self._unary(self._promote, pb.PromoteRequest),
            "Demote": self._unary(self._demote, pb.DemoteRequest),
            "Load": self._unary(self._load, pb.LoadRequest),
            "WatchStatus": grpc.unary_stream_rpc_method_handler(
                self._watch_status, pb.WatchStatusRequest.FromString, pb.WatchStatusResponse.SerializeToString
            ),
        }
        server = grpc.server(
            ThreadPoolExecutor(MAX_CALLS, "hastate-instance"),
            [grpc.method_handlers_generic_handler("hastate.v1.InstanceService", handlers)],
            options=[("grpc.so_reuseport", 0)],  # a second worker process must fail, not share the node's calls
            maximum_concurrent_rpcs=MAX_CALLS,
        )
        try:
            port = server.add_insecure_port(address)
        except RuntimeError:
            raise Error(f"cannot listen on {address}: is it in use, for example by another worker process?") from None
        server.start()
        return server, port

    def _unary(self, method: Callable[[Any, grpc.ServicerContext], Any], request_type: Any) -> grpc.RpcMethodHandler:
        def handle(request: Any, context: grpc.ServicerContext) -> Any:
            try:
                return method(request, context)
            except InvalidArgument as error:
                context.abort(grpc.StatusCode.INVALID_ARGUMENT, str(error))
            except Error as error:
                code = grpc.StatusCode.FAILED_PRECONDITION
                if isinstance(error, Fenced):
                    status = rpc_status_pb2.RpcStatus(code=code.value[0], message=str(error))
                    fenced = errors_pb2.Fenced(group=request.group, epoch=error.epoch, newest_epoch=error.newest_epoch)
                    status.details.add().Pack(fenced)
                    context.set_trailing_metadata([(STATUS_DETAILS, status.SerializeToString())])
                context.abort(code, str(error)[:1000])

        return grpc.unary_unary_rpc_method_handler(handle, request_type.FromString, lambda m: m.SerializeToString())

    def _get_info(self, *_: object) -> pb.GetInfoResponse:
        capabilities = [pb.CAPABILITY_STATUS, pb.CAPABILITY_LEASE, *([pb.CAPABILITY_LOAD] if self.load else [])]
        return pb.GetInfoResponse(
            engine="python", capabilities=capabilities, clock_us=_clock_us(), turns=self.role.turns
        )

    def _model(self) -> common_pb2.ModelRef | None:
        model = self.role.model
        return common_pb2.ModelRef(name=model.name, version=model.version, digest=model.digest) if model else None

    def _status(self) -> pb.WatchStatusResponse:
        role = self.role
        with role.changed:
            state, reason, lease = role.state, role.reason, role.lease
            if failure := role.demote_error or (state == pb.INSTANCE_STATE_READY and self.stalled()):
                state, reason = pb.INSTANCE_STATE_FAILED, failure
            elif role.closed or (lease and lease._draining):
                state, reason = pb.INSTANCE_STATE_DRAINING, "shutting down" if role.closed else "being demoted"
            primary = lease and lease._serving
            return pb.WatchStatusResponse(
                state=state,
                reason=reason[:1000].encode(errors="replace").decode(),
                role=pb.ROLE_PRIMARY if primary else pb.ROLE_STANDBY,
                epoch=role.newest,
                models=filter(None, [self._model()]),
                # After a Demote that timed out, the node takes a standby with nothing in flight for stopped.
                in_flight=role.in_flight or int(not primary and not role.is_stopped()),
                queued=role.queued,
                steps_total=role.steps,
                clock_us=_clock_us(),
            )

    def _watch_status(
        self, request: pb.WatchStatusRequest, context: grpc.ServicerContext
    ) -> Iterator[pb.WatchStatusResponse]:
        interval = min(max(request.interval_ms or 1000, 10), 60_000) / 1000
        role, seen = self.role, -1
        context.add_callback(role.wake)
        while context.is_active():
            with role.changed:
                role.changed.wait_for(lambda: role.version != seen or not context.is_active(), interval)  # noqa: B023
                seen, status = role.version, self._status()
            yield status

    def _check(self, group: str, epoch: int) -> None:
        if not epoch:
            raise InvalidArgument("the epoch is missing")
        if group not in ("", own := self.group_for(group)):
            raise InvalidArgument(f"this server belongs to group {own!r}, not {group!r}: remove Instance's group")

    def _promote(self, request: pb.PromoteRequest, context: grpc.ServicerContext) -> pb.PromoteResponse:
        received = boot_time()
        self._check(request.group, request.epoch)
        if not request.lease_ms:
            raise InvalidArgument("lease_ms is missing")
        start = request.clock_us / 1e6 or received
        if start > received:
            raise Error("clock_us is ahead of this server's clock")
        model, wanted = self.role.model, to_model(request.model)
        if model and wanted and wanted.digest and not same_model(model, wanted):
            raise Error(f"this server has {model}, but the group requires {wanted.digest!r}")
        self.role.promote(request.epoch, start, request.lease_ms / 1000, _time_left(context), request.draining)
        return pb.PromoteResponse(state=self._status().state, model=self._model(), clock_us=_clock_us())

    def _demote(self, request: pb.DemoteRequest, context: grpc.ServicerContext) -> pb.DemoteResponse:
        self._check(request.group, request.epoch)
        grace = (request.deadline_ms / 1000 or DEFAULT_DEADLINE) if request.mode == pb.DEMOTE_MODE_DRAIN else 0
        self.role.demote(request.epoch, grace, _time_left(context))
        return pb.DemoteResponse(state=self._status().state)

    def _load(self, request: pb.LoadRequest, context: grpc.ServicerContext) -> pb.LoadResponse:
        if not self.load or not (model := to_model(request.model)):
            raise InvalidArgument("loading needs a model and an on_load callback")
        self.replace_model(model, _time_left(context), pb.INSTANCE_STATE_LIVE)
        return pb.LoadResponse(state=self._status().state)

    def replace_model(self, model: Model, timeout: float, after_failure: pb.InstanceState) -> None:
        role = self.role
        if not self._loading.acquire(timeout=timeout):
            raise Error("another model is still being loaded")
        try:
            if self.load and not same_model(role.model, model):
                role.set_state(pb.INSTANCE_STATE_LOADING, f"loading {model.name} {model.version}")
                role.model = None  # a failed load may have replaced part of the old one
                self.load(model)
                role.model = model
                role.set_state(pb.INSTANCE_STATE_READY)
        except Exception as error:
            log.exception("on_load failed for %s:%s", model.name, model.version)
            role.set_state(after_failure, f"on_load failed: {error!r}")
            raise Error(role.reason) from error
        finally:
            self._loading.release()

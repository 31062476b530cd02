# SPDX-License-Identifier: Apache-2.0
"""The client's side of gRPC on one HTTP/2 connection. ADR 37 says why this is not grpcio or h2."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import functools
import math
import socket
import ssl
import struct
import threading
import time
from collections.abc import Callable, Mapping
from typing import Any
from urllib.parse import unquote

import hpack
from google.protobuf.message import DecodeError

from ._dial import dial, host_of
from ._errors import STATUS_DETAILS, Error, Interrupted, Refused, from_status
from ._loops import READ_BYTES, Loop, Transport, attach, call_soon
from .v1 import rpc_status_pb2

MAX_RECEIVED_BYTES = 8 << 20  # of a message; a page of sessions may be larger than a request
MAX_HEADER_BYTES = 64 << 10
MAX_FRAME_BYTES = 16 << 10  # which every peer accepts
INITIAL_WINDOW = 65_535
WINDOW = 1 << 30  # the receivers of a call limit what they keep
LAST_STREAM = (1 << 31) - 1

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = 0, 1, 3, 4, 6, 7, 8, 9
END_STREAM, ACK, END_HEADERS, PADDED, PRIORITY = 1, 1, 4, 8, 32
TABLE_SIZE, ENABLE_PUSH, INITIAL_WINDOW_SIZE = 1, 2, 4
CANCEL = 8

_FRAME = struct.Struct(">IBI")  # the length and the type, the flags, the stream
_PREFIX = struct.Struct(">BI")  # of a gRPC message: whether it is compressed, and its length
_SETTING = struct.Struct(">HI")


def _frame(kind: int, flags: int, stream: int, payload: bytes | bytearray = b"") -> bytes:
    return _FRAME.pack(len(payload) << 8 | kind, flags, stream) + payload


@functools.lru_cache(16)  # most calls have the same timeout
def _encode(*headers: tuple[str, str]) -> bytes:
    """Adds nothing to the peer's header table, so any connection can send the result at any time."""
    return hpack.Encoder().encode([hpack.NeverIndexedHeaderTuple(*header) for header in headers], huffman=False)


@functools.lru_cache(16)  # all successful responses have the same few
def _decode(block: bytes) -> Mapping[str, str]:
    """A block refers to no earlier one, because the client has turned off its header table."""
    return {str(name): str(value) for name, value in hpack.Decoder().decode(block)}


@functools.lru_cache(64)
def _request_headers(scheme: str, host: str, method: str, cluster: str) -> bytes:
    headers = [
        (":method", "POST"),
        (":scheme", scheme),
        (":path", f"/hastate.v1.{method}"),
        (":authority", f"[{host}]" if ":" in host else host),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ]
    if cluster:  # so that a node of another one rejects a write before applying it
        headers.append(("hastate-cluster-bin", base64.b64encode(cluster.encode()).decode()))
    return _encode(*headers)


class Call:
    """One RPC. `on_end` gets None after a success, and is not called after `cancel`."""

    def __init__(
        self,
        connection: Connection,
        stream: int,
        on_message: Callable[[bytes], object],
        on_end: Callable[[Error | None], object],
    ) -> None:
        self.connection = connection
        self.stream = stream
        self.on_message = on_message
        self.on_end = on_end
        self.window = 0  # what may be sent beyond the peer's initial window
        self.unsent = bytearray()
        self.last = False  # nothing follows `unsent`
        self.received = bytearray()  # the beginning of a message
        self.unacknowledged = 0

    def send(self, message: bytes, *, last: bool = False) -> None:
        self.unsent += _PREFIX.pack(0, len(message))
        self.unsent += message
        self.last = last
        self.connection.push(self)

    def cancel(self) -> None:
        self.connection.reset(self)


class Connection(asyncio.BufferedProtocol):
    """Connects at once. Calls can begin before it has, and fail with it."""

    def __init__(self, loop: Loop, address: str, tls: ssl.SSLContext | None) -> None:
        self.address = address
        self.tls = tls
        self.failure: Error | None = None
        self.heard_at = -math.inf
        self._loop = loop
        self._host = host_of(address)
        self._transport: Transport | None = None
        self._calls: dict[int, Call] = {}
        self._next_stream = 1
        self._window = self._initial_window = INITIAL_WINDOW
        self._unacknowledged = 0
        self._buffer = memoryview(bytearray(READ_BYTES))
        self._input = b""  # the beginning of a frame
        self._header_block = b""
        self._headers_end_stream = False

        self._encrypted_in, self._encrypted_out = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._session = tls and tls.wrap_bio(self._encrypted_in, self._encrypted_out, server_hostname=self._host)
        self._established = False

        settings = ((TABLE_SIZE, 0), (ENABLE_PUSH, 0), (INITIAL_WINDOW_SIZE, WINDOW))
        self._output = [PREFACE, _frame(SETTINGS, 0, 0, b"".join(_SETTING.pack(*pair) for pair in settings))]
        self._open_window(0, WINDOW - INITIAL_WINDOW)
        threading.Thread(target=self._dial, name="hastate-dial", daemon=True).start()

    # Calls

    def begin(
        self,
        method: str,
        cluster: str,
        on_message: Callable[[bytes], object],
        on_end: Callable[[Error | None], object],
        timeout: float | None = None,
    ) -> Call:
        """Begins a call, which leaves with its first message. The connection must not have failed."""
        call = self._calls[self._next_stream] = Call(self, self._next_stream, on_message, on_end)
        self._next_stream += 2
        block = _request_headers("https" if self.tls else "http", self._host, method, cluster)
        if timeout is not None:
            block += _encode(("grpc-timeout", f"{min(math.ceil(timeout * 1000), 99_999_999)}m"))
        self._output.append(_frame(HEADERS, END_HEADERS, call.stream, block))
        if self._next_stream > LAST_STREAM:
            self.close("the connection has no stream numbers left")
        return call

    def push(self, call: Call) -> None:
        """Sends as much of a call's messages as the peer has room for."""
        unsent = call.unsent
        while unsent and call.stream in self._calls:
            size = min(len(unsent), MAX_FRAME_BYTES, self._window, self._initial_window + call.window)
            if size <= 0:
                break
            self._window -= size
            call.window -= size
            flags = END_STREAM if call.last and size == len(unsent) else 0
            self._output.append(_frame(DATA, flags, call.stream, unsent[:size]))
            del unsent[:size]
        self._flush()

    def reset(self, call: Call) -> None:
        if self._calls.pop(call.stream, None):
            self._output.append(_frame(RST_STREAM, 0, call.stream, CANCEL.to_bytes(4, "big")))
            call_soon(self._loop, self._flush)  # a finalizer may call this, in any thread

    def close(self, reason: object) -> None:
        """Fails all calls."""
        if self.failure:
            return
        self.failure = Interrupted(f"{self.address}: {reason}")
        if self._transport:
            with contextlib.suppress(RuntimeError):  # its loop is closed
                self._transport.abort()
        calls, self._calls = self._calls, {}
        for call in calls.values():
            call.on_end(self.failure)

    # The socket

    def _dial(self) -> None:
        try:
            sock = dial(self.address)
        except (OSError, UnicodeError) as error:
            call_soon(self._loop, functools.partial(self.close, error))
            return
        if not call_soon(self._loop, functools.partial(self._attach, sock)):
            sock.close()

    def _attach(self, sock: socket.socket) -> None:
        if self.failure:
            sock.close()
        else:
            attach(self._loop, sock, self)

    def connection_made(self, transport: Any) -> None:
        self._transport = transport
        if self.failure:
            transport.abort()
        elif self._session:
            self._receive(b"")  # begins the handshake
        else:
            self._established = True
            self._flush()

    def connection_lost(self, exc: Exception | None) -> None:
        self.close(exc or "the connection was closed")

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self.heard_at = time.monotonic()
        self._receive(self._buffer[:nbytes])

    def _flush(self) -> None:
        if not (self._output and self._established and self._transport) or self.failure:
            return
        output, self._output = self._output, []
        data = b"".join(output)
        if self._session:
            try:
                self._session.write(data)
            except ssl.SSLError as error:
                self.close(f"TLS: {error}")
                return
            data = self._encrypted_out.read()
        self._transport.write(data)

    def _receive(self, data: bytes | memoryview) -> None:
        try:
            self._parse(self._decrypt(self._session, data) if self._session else data)
        except ssl.SSLError as error:
            self.close(f"TLS: {error}")
        except (ValueError, IndexError, struct.error, hpack.HPACKError, DecodeError) as error:
            self.close(f"the response is not hastate's gRPC: {error}")
        self._flush()

    def _decrypt(self, session: ssl.SSLObject, data: bytes | memoryview) -> bytes:
        self._encrypted_in.write(data)
        parts = []
        try:
            if not self._established:
                session.do_handshake()
                self._established = True
            while self._encrypted_in.pending and (part := session.read(MAX_FRAME_BYTES)):
                parts.append(part)
        except ssl.SSLWantReadError:
            pass
        if self._encrypted_out.pending and self._transport:
            self._transport.write(self._encrypted_out.read())
        return b"".join(parts)

    # Frames

    def _parse(self, received: bytes | memoryview) -> None:
        data, at = memoryview(self._input + received if self._input else received), 0
        while len(data) - at >= _FRAME.size and not self.failure:
            head, flags, stream = _FRAME.unpack_from(data, at)
            size, kind = head >> 8, head & 255
            if size > MAX_FRAME_BYTES:
                raise ValueError("it is not HTTP/2")
            end = at + _FRAME.size + size
            if end > len(data):
                break
            payload, at = data[end - size : end], end
            if kind in (DATA, HEADERS) and flags & PADDED:
                payload = payload[1 : size - payload[0]]
            if kind == DATA:
                self._on_data(stream, payload, size)
            elif kind in (HEADERS, CONTINUATION):
                self._on_headers(kind, flags, stream, bytes(payload))
            else:
                self._on_control(kind, flags, stream, bytes(payload))
        self._input = bytes(data[at:])

    def _on_data(self, stream: int, payload: memoryview, size: int) -> None:
        self._unacknowledged += size
        if self._unacknowledged > WINDOW // 2:
            self._open_window(0, self._unacknowledged)
            self._unacknowledged = 0
        call = self._calls.get(stream)
        if not call:
            return
        call.unacknowledged += size
        if call.unacknowledged > WINDOW // 2:
            self._open_window(stream, call.unacknowledged)
            call.unacknowledged = 0

        received = call.received
        received += payload
        while len(received) >= _PREFIX.size and stream in self._calls:
            compressed, length = _PREFIX.unpack_from(received)
            if compressed or length > MAX_RECEIVED_BYTES:
                raise ValueError(f"a message is compressed, or has more than {MAX_RECEIVED_BYTES} bytes")
            end = _PREFIX.size + length
            if len(received) < end:
                return
            message = bytes(memoryview(received)[_PREFIX.size : end])
            del received[:end]
            call.on_message(message)

    def _open_window(self, stream: int, size: int) -> None:
        self._output.append(_frame(WINDOW_UPDATE, 0, stream, size.to_bytes(4, "big")))

    def _on_headers(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if kind == HEADERS:
            self._headers_end_stream = bool(flags & END_STREAM)
            self._header_block = payload[5:] if flags & PRIORITY else payload
        else:
            self._header_block += payload
        if len(self._header_block) > MAX_HEADER_BYTES:
            raise ValueError("its headers are too long")
        call = self._calls.get(stream)
        if not (call and flags & END_HEADERS):
            return

        headers = _decode(self._header_block)
        if self._headers_end_stream or headers.get(":status") != "200":
            error = self._error_of(headers)
            if call.last and self._headers_end_stream and not call.unsent:
                del self._calls[stream]
            else:
                self.reset(call)
            call.on_end(error)

    def _error_of(self, headers: Mapping[str, str]) -> Error | None:
        if "grpc-status" not in headers:  # from a proxy, or another program
            status = headers.get(":status", "")
            kind = Refused if status in ("401", "403", "404") else Interrupted
            return kind(f"{self.address}: HTTP status {status} without a gRPC status")
        if code := int(headers["grpc-status"]):
            details = rpc_status_pb2.RpcStatus.FromString(base64.b64decode(headers.get(STATUS_DETAILS, "") + "=="))
            return from_status(code, unquote(headers.get("grpc-message", "")), details.details, self.address)
        return None

    def _on_control(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        call = self._calls.get(stream)
        if kind == PING and not flags & ACK:
            self._output.append(_frame(PING, ACK, 0, payload))
        elif kind == GOAWAY:
            self.close("the node is closing the connection")
        elif kind == RST_STREAM and call:
            del self._calls[stream]
            call.on_end(Interrupted(f"{self.address}: the node has reset the call"))
        elif kind == WINDOW_UPDATE and call:
            call.window += int.from_bytes(payload, "big")
            self.push(call)
        elif kind == WINDOW_UPDATE and not stream:
            self._window += int.from_bytes(payload, "big")
            self._push_all()
        elif kind == SETTINGS and not flags & ACK:
            self._initial_window = dict(_SETTING.iter_unpack(payload)).get(INITIAL_WINDOW_SIZE, self._initial_window)
            self._output.append(_frame(SETTINGS, ACK, 0))
            self._push_all()

    def _push_all(self) -> None:
        for call in [call for call in self._calls.values() if call.unsent]:
            self.push(call)

# SPDX-License-Identifier: Apache-2.0
"""Decides where and how to connect, from arguments, the environment and hactl's contexts."""

from __future__ import annotations

import codecs
import contextlib
import ipaddress
import json
import os
import re
import ssl
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import grpc
import yaml

from ._errors import InvalidArgument

DEFAULT_ENDPOINT = "127.0.0.1:7001"
_HOST_PORT = re.compile(r"(?:\[(?P<v6>[^\]\s]+)\]|(?P<host>[^\s:/\[\]]+)):(?P<port>[0-9]{1,5})")
_BRACKETED_IPV4 = re.compile(r"^\[([0-9.]+)\]")  # templates write [$IP]:PORT for both families
# Only libyaml, which PyYAML's wheels include, accepts tabs where hactl does, as in indented JSON.
_LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
_NULL = "tag:yaml.org,2002:null"
_TRUE, _FALSE = ("true", "t", "yes", "y", "on", "1"), ("false", "f", "no", "n", "off", "0", "")


@dataclass(frozen=True)
class TLS:
    """Paths of PEM files: the cluster's CA, and the client's certificate and key."""

    ca: str | os.PathLike[str] | None = None
    cert: str | os.PathLike[str] | None = None
    key: str | os.PathLike[str] | None = None

    def credentials(self) -> grpc.ChannelCredentials:
        """Returns the same files for a grpcio channel."""
        self._context()  # gRPC would report a wrong key only as a failure to connect
        return grpc.ssl_channel_credentials(*self._read())

    def _read(self) -> tuple[bytes | None, bytes | None, bytes | None]:
        if bool(self.cert) != bool(self.key):
            raise InvalidArgument("the TLS certificate and key must be given together")
        ca, key, cert = _pem(self.ca, "CERTIFICATE"), _pem(self.key, "PRIVATE KEY"), _pem(self.cert, "CERTIFICATE")
        if key and (b"BEGIN ENCRYPTED" in key or b"4,ENCRYPTED" in key):
            raise InvalidArgument(f"{self.key} is encrypted: decrypt it with 'openssl pkey -in KEY -out NEW_KEY'")
        return ca, key, cert

    def _context(self) -> ssl.SSLContext:
        ca, key, cert = self._read()
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.set_alpn_protocols(["h2"])
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # as in Go, the CA need not be a root
        try:
            if ca:
                context.load_verify_locations(cadata=ca.decode("ascii", "ignore"))
            else:
                context.load_default_certs()
            if self.cert and self.key and cert and key:
                with _file_with(cert, self.cert) as cert_file, _file_with(key, self.key) as key_file:
                    context.load_cert_chain(cert_file, key_file)
        except ssl.SSLError as error:
            if error.reason in ("KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH", "NO_CERTIFICATE_ASSIGNED"):
                raise InvalidArgument(f"{self.key} is not the key of {self.cert}") from None
            raise InvalidArgument(f"cannot use {self}: {error}") from None
        return context


@contextlib.contextmanager
def _file_with(pem: bytes, path: str | os.PathLike[str]) -> Iterator[Path]:
    """OpenSSL takes only files, and not as every editor saves them."""
    if Path(path).read_bytes() == pem:
        yield Path(path)
        return
    with tempfile.TemporaryDirectory() as directory:  # only this user can enter it
        Path(directory, "pem").write_bytes(pem)
        yield Path(directory, "pem")


@dataclass(frozen=True)
class Target:
    endpoints: tuple[str, ...] = ()
    tls: TLS | None = None
    plaintext: bool = False

    def over(self, base: Target) -> Target:
        """Fills in from `base` what this target leaves open."""
        endpoints = self.endpoints or base.endpoints
        if self.plaintext:
            return replace(self, endpoints=endpoints)
        if not (self.tls and base.tls):
            return Target(endpoints, self.tls or base.tls, base.plaintext and not self.tls)
        pair = self.tls if self.tls.cert or self.tls.key else base.tls
        return Target(endpoints, replace(pair, ca=self.tls.ca or base.tls.ca))


def own_node() -> Target | None:
    """Returns how to reach the node that has started this process, if one has."""
    if not (endpoints := os.environ.get("HASTATE_ENDPOINTS")):
        return None
    files = [os.environ.get(f"HASTATE_TLS_{name}") for name in ("CA", "CERT", "KEY")]
    return Target(
        _split([endpoints]), TLS(*files) if any(files) else None, os.environ.get("HASTATE_PLAINTEXT") == "true"
    )


def resolve(endpoints: str | Sequence[str] | None, context: str | None, tls: TLS | None, plaintext: bool) -> Target:
    named = endpoints is not None  # a program that names its nodes must not get an operator's certificate
    if endpoints is None and not context:
        endpoints = os.environ.get("HACTL_ENDPOINTS") or None
    node = own_node() if endpoints is None and not context else None
    target = Target(_split([endpoints] if isinstance(endpoints, str) else endpoints or ()), tls, plaintext)
    if endpoints is not None and not target.endpoints:  # the default endpoint may be another cluster
        raise InvalidArgument("the list of endpoints is empty: give the host:port of at least one node")
    directory = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    path = Path(os.environ.get("HACTL_CONFIG") or Path(directory, "hactl", "config.yaml"))
    current, contexts = _load(path, required=bool(context) or not (target.endpoints or node))
    if node and not current:  # all of the program's own settings come before those that it inherits
        return target.over(node)
    if name := context or ("" if named else current):
        if name not in contexts:
            raise InvalidArgument(f"context {name!r} is not in {path}: see hactl context list")
        base = contexts[name]
        # The current context's credentials are not for other endpoints than its own.
        if context or not base.endpoints or set(target.endpoints) <= set(base.endpoints):
            target = target.over(base)
    if context and not target.endpoints:
        raise InvalidArgument(f"context {name!r} has no endpoints: add them with hactl context set")
    target = replace(target, endpoints=target.endpoints or (DEFAULT_ENDPOINT,))
    for endpoint in target.endpoints:
        if not is_local(endpoint) and not target.tls and not target.plaintext:
            raise InvalidArgument(f"plaintext to {endpoint} is refused: pass tls, or allow_plaintext=True")
    return target


def is_local(endpoint: str) -> bool:
    """Validates an endpoint, and returns whether it is on this host."""
    if endpoint.startswith("unix:"):
        return True
    match = _HOST_PORT.fullmatch(endpoint.removeprefix("dns:///"))
    if not match or int(match["port"]) > 65535:
        raise InvalidArgument(f"endpoint {endpoint!r} is not host:port, such as 10.0.0.1:7001")
    try:
        return ipaddress.ip_address(match["v6"] or match["host"]).is_loopback
    except ValueError:
        return match["host"] == "localhost"


def _split(items: Sequence[str]) -> tuple[str, ...]:
    """Splits items that are lists themselves: JSON arrays, or endpoints separated by commas or spaces."""
    endpoints: list[str] = []
    for item in map(str.strip, items):
        parts = [item] if item.startswith("unix:") else item.replace(",", " ").split()
        if item.startswith("["):
            with contextlib.suppress(ValueError):  # an IPv6 address
                parts = [str(part).strip() for part in json.loads(item)]
        endpoints += (_BRACKETED_IPV4.sub(r"\1", part.rstrip("/")) for part in parts)
    return tuple(endpoints)


def _text(path: str | os.PathLike[str]) -> str:
    """Reads a file as editors save it: UTF-8, or UTF-16 with a byte order mark, with any line ending."""
    data = Path(path).read_bytes()
    text = data.decode("utf-16" if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8-sig")
    return text.replace("\r\n", "\n").replace("\r", "\n")


def _pem(path: str | os.PathLike[str] | None, kind: str) -> bytes | None:
    if not path:
        return None
    try:
        text = _text(path).replace("\ufeff", "\n").replace("----------BEGIN ", "-----\n-----BEGIN ")
    except (OSError, UnicodeError) as error:
        raise InvalidArgument(f"cannot read the TLS file {path}: {error}") from None
    if f"{kind}-----" not in text:
        raise InvalidArgument(f"{path} holds no PEM {kind.lower()}")
    return "".join(line.strip() + "\n" for line in text.splitlines()).encode()


def _load(path: Path, required: bool) -> tuple[str, dict[str, Target]]:
    try:
        config = _mapping(_parse(_text(path)), "top level", "current", "contexts")
        contexts = _mapping(config.get("contexts"), "contexts")
        return _scalar(config.get("current"), "current"), {n: _context(n, c) for n, c in contexts.items()}
    except (FileNotFoundError, NotADirectoryError):
        return "", {}
    except (OSError, ValueError, RecursionError, yaml.YAMLError) as error:
        if isinstance(error, PermissionError) and not required:  # services often run with another user's HOME
            return "", {}
        raise InvalidArgument(f"configuration file {path}: {error}") from None


def _parse(text: str) -> yaml.Node | None:
    """Returns the first document as nodes, whose scalars stay text: a context may be named 007 or no."""
    text = re.sub(r"(?m)^[ \t]+(?=#|$)", "", text)  # libyaml refuses a tab even before a comment
    try:
        return next(yaml.compose_all(text, _LOADER), None)
    except yaml.MarkedYAMLError as error:
        lines = text.split("\n")[: error.problem_mark.line + 1 if error.problem_mark else 1]
        # The parser fails only in a later line, and does not say why.
        for number, line in enumerate(lines, 1):
            if "\xa0" in line.partition("#")[0]:
                raise ValueError(f"line {number}: replace the non-breaking space (U+00A0) with a space") from None
        problem = "YAML allows only spaces for indentation, not tabs" if re.match(r" *\t", lines[-1]) else error.problem
        raise ValueError(f"line {len(lines)}: {problem}: {lines[-1].strip()[:80]!r}") from None


def _context(name: str, node: yaml.Node) -> Target:
    where = f"contexts.{name}"
    values = _mapping(node, where, "endpoints", "tls_ca", "tls_cert", "tls_key", "plaintext")
    listed = values.get("endpoints")
    items = listed.value if isinstance(listed, yaml.SequenceNode) else [listed]
    endpoints = _split([_scalar(item, f"{where}.endpoints") for item in items])
    files = [_scalar(values.get(key), f"{where}.{key}") or None for key in ("tls_ca", "tls_cert", "tls_key")]
    plaintext = _scalar(values.get("plaintext"), f"{where}.plaintext").strip().lower()
    if plaintext not in _TRUE + _FALSE:
        raise ValueError(f"{where}.plaintext: expected true or false, not {plaintext!r}")
    return Target(endpoints, TLS(*files) if any(files) else None, plaintext in _TRUE)


def _mapping(node: yaml.Node | None, where: str, *keys: str) -> dict[str, yaml.Node]:
    if node is None or node.tag == _NULL:
        return {}
    if not isinstance(node, yaml.MappingNode):
        raise ValueError(f'{where}: expected a mapping ("key: value" lines)')

    values: dict[str, yaml.Node] = {}
    for key_node, value in node.value:
        key = _scalar(key_node, where) or key_node.value
        if key in values:
            raise ValueError(f"line {key_node.start_mark.line + 1}: key {key!r} is repeated")
        if keys and key not in (*keys, "<<"):
            raise ValueError(f"{where}: key {key!r} is not known (valid keys: {', '.join(keys)})")
        values[key] = value

    bases = values.pop("<<", None)
    for base in bases.value if isinstance(bases, yaml.SequenceNode) else [bases]:
        values = _mapping(base, where, *keys) | values
    return values


def _scalar(node: yaml.Node | None, where: str) -> str:
    if isinstance(node, yaml.CollectionNode):
        raise ValueError(f"{where}: expected a single value, not a list or mapping")
    return "" if node is None or node.tag == _NULL else str(node.value)

# SPDX-License-Identifier: Apache-2.0
import json
import re

import pytest
from cluster import hactl

import hastate
from hastate._target import Target, resolve

PLAIN = """\
current: prod
contexts:
    prod:
        endpoints:
            - a:7001
            - '[::1]:7001'
        tls_ca: /etc/my certs/ca#1.pem
"""
PROD = Target(("a:7001", "[::1]:7001"), hastate.TLS("/etc/my certs/ca#1.pem"))
AS_JSON = {"current": "prod", "contexts": {"prod": {"endpoints": PROD.endpoints, "tls_ca": PROD.tls.ca}}}
FORMS = {
    "plain": PLAIN.encode(),
    "bom": PLAIN.encode("utf-8-sig"),
    "powershell": PLAIN.replace("\n", "\r\n").encode("utf-16"),
    "no final newline": PLAIN.rstrip().encode(),
    "comments": ("# top\n---\n" + PLAIN.replace("\n", "  # it's: [x\n\n") + "...\n").encode(),
    "second document": (PLAIN + "---\ncurrent: other\n").encode(),
    "unindented list": PLAIN.replace("    - ", "- ").encode(),
    "json": json.dumps(AS_JSON, separators=(",", ":")).encode(),
    "json with tabs": json.dumps(AS_JSON, indent="\t").encode(),
    "flow": b'current: prod\ncontexts: {prod: {endpoints: [a:7001,\n "[::1]:7001",], tls_ca: /etc/my certs/ca#1.pem}}',
    "one string": re.sub(r"\n +- a:7001\n.*", " a:7001/, [::1]:7001", PLAIN).encode(),
    "wrapped": re.sub(r"\n +- a:7001\n.*", " >-\n          a:7001\n          [::1]:7001", PLAIN).encode(),
    "merge": PLAIN.replace("prod:", "base: &base").encode() + b"    prod:\n        <<: *base\n        plaintext: No\n",
}


@pytest.mark.parametrize("form", FORMS)
def test_reads_what_hactl_reads(config_file, form):
    config_file.write_bytes(FORMS[form])
    assert resolve(None, None, None, False) == PROD
    assert "a:7001" in hactl("context", "list")


def test_tabs_before_comments_and_in_empty_lines(config_file):
    config_file.write_text(PLAIN.replace("\n", "\n\t\n\t# note\n"))
    assert resolve(None, None, None, False) == PROD


@pytest.mark.parametrize("name", ["prod", "true", "7", "it's: #1", "größe", "a b"])
def test_reads_what_hactl_writes(config_file, name):
    hactl("context", "set", name, "--endpoints", ",".join(PROD.endpoints), "--tls-ca", PROD.tls.ca)
    assert resolve(None, name, None, False) == resolve(None, None, None, False) == PROD


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (PLAIN.replace("    prod", "\tprod"), "line 3: .*tabs"),
        (PLAIN.replace("    tls_ca", "  tls_ca"), "line 7: .*expected"),
        (PLAIN.replace("current: ", "current:\xa0"), "line 1: .*non-breaking"),
        (PLAIN.replace("tls_ca", "tls-ca"), "'tls-ca' is not known"),
        (PLAIN + "current: other\n", "line 8: key 'current' is repeated"),
        (PLAIN + "        plaintext: maybe\n", "true or false"),
        (PLAIN.replace("current: prod", "current: gone"), "context 'gone' is not in"),
        ("```yaml\n" + PLAIN, "line 1"),
        ("contexts: [a, b", "expected ',' or ']'"),
        ("[" * 5000, "line [12]: "),
        ("contexts: &loop {<<: *loop}", "recursion"),
        ("current: \x00", "unacceptable character"),
    ],
    ids=range(12),
)
def test_names_the_mistake(config_file, text, message):
    config_file.write_text(text)
    with pytest.raises(hastate.InvalidArgument, match=message) as error:
        resolve(None, None, None, False)
    assert str(config_file) in str(error.value)


def test_hactl_config_selects_the_file(config_file, monkeypatch):
    config_file.write_text(PLAIN)
    monkeypatch.setenv("HACTL_CONFIG", str(config_file.with_name("pod.yaml")))
    hactl("context", "set", "pod", "--endpoints", "localhost:1")
    assert resolve(None, None, None, False) == Target(("localhost:1",))


def test_brackets_around_ipv4():
    assert resolve("[127.0.0.1]:1,[::1]:2", None, None, False).endpoints == ("127.0.0.1:1", "[::1]:2")


def test_precedence(config_file, monkeypatch):
    assert resolve(None, None, None, False) == Target(("127.0.0.1:7001",))
    config_file.write_text(PLAIN)
    monkeypatch.setenv("HACTL_ENDPOINTS", "localhost:1, localhost:2")
    assert resolve(None, None, None, False) == Target(("localhost:1", "localhost:2"))  # without prod's credentials
    assert resolve(None, "prod", None, False) == PROD
    assert resolve("a:7001", None, None, True) == Target(("a:7001",), None, True)
    with pytest.raises(hastate.InvalidArgument, match="pass tls"):  # a program's own nodes, without an operator's key
        resolve("a:7001", None, None, False)
    monkeypatch.setenv("HACTL_ENDPOINTS", "a:7001")
    assert resolve(None, None, None, False) == Target(("a:7001",), PROD.tls)
    assert resolve("b:7001", "prod", None, False) == Target(("b:7001",), PROD.tls)


def test_own_settings_come_before_those_of_the_node(config_file, monkeypatch):
    monkeypatch.setenv("HASTATE_ENDPOINTS", "localhost:9")
    assert resolve(None, None, None, False) == Target(("localhost:9",))
    assert resolve(None, None, PROD.tls, False) == Target(("localhost:9",), PROD.tls)
    config_file.write_text(PLAIN)
    assert resolve(None, None, None, False) == PROD
    monkeypatch.setenv("HACTL_ENDPOINTS", "localhost:1")
    assert resolve(None, None, None, False) == Target(("localhost:1",))


@pytest.mark.parametrize(
    ("endpoints", "message"),
    [("192.0.2.1:7001", "plaintext"), ("http://a:7001", "not host:port"), ("a", "not host:port"), ([], "empty")],
)
def test_refuses_endpoints(endpoints, message):
    with pytest.raises(hastate.InvalidArgument, match=message):
        resolve(endpoints, None, None, False)


def test_unreadable_file_matters_only_without_endpoints(monkeypatch):
    def deny(_):
        raise PermissionError("permission denied")

    monkeypatch.setattr("hastate._target._text", deny)
    assert resolve("localhost:1", None, None, False) == Target(("localhost:1",))
    with pytest.raises(hastate.InvalidArgument, match="permission denied"):
        resolve(None, None, None, False)

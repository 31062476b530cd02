# SPDX-License-Identifier: Apache-2.0
"""The client against nodes that hang, die, lose responses or belong to another cluster."""

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from cluster import PATIENCE, Cluster, hactl, wait_for

import hastate
from hastate import _primary_watch
from hastate._errors import STATUS_DETAILS
from hastate.v1 import errors_pb2, group_pb2, rpc_status_pb2, session_pb2


def abort(context, code, detail):
    status = rpc_status_pb2.RpcStatus(code=code.value[0], message="injected")
    status.details.add().Pack(detail)
    context.set_trailing_metadata([(STATUS_DETAILS, status.SerializeToString())])
    context.abort(code, "injected")


class Proxy(grpc.GenericRpcHandler):
    """Forwards calls to a node. A script for a method replaces its next call, or the next message of a Pipeline."""

    def __init__(self, address):
        self.channel, self.scripts = grpc.insecure_channel(address), {}
        self.server = grpc.server(ThreadPoolExecutor(8), [self])
        self.address = f"127.0.0.1:{self.server.add_insecure_port('127.0.0.1:0')}"
        self.server.start()

    def service(self, details):
        def handle(request, context):
            def forward():
                try:
                    if details.method.endswith("Pipeline"):
                        return next(self.channel.stream_stream(details.method)(iter([request]), timeout=PATIENCE))
                    return self.channel.unary_unary(details.method)(request, timeout=PATIENCE, wait_for_ready=True)
                except grpc.RpcError as error:
                    context.set_trailing_metadata(error.trailing_metadata())
                    context.abort(error.code(), error.details())

            script = self.scripts.get(details.method.rpartition("/")[2])
            return script.pop(0)(forward, context) if script else forward()

        if details.method.endswith("Pipeline"):
            return grpc.stream_stream_rpc_method_handler(
                lambda requests, context: (handle(r, context) for r in requests)
            )
        if details.method.endswith("SharedWatch"):
            return grpc.stream_stream_rpc_method_handler(lambda *call: self.scripts["SharedWatch"].pop(0)(*call))
        if "Watch" in details.method:
            return grpc.unary_stream_rpc_method_handler(handle)
        return grpc.unary_unary_rpc_method_handler(handle)


@pytest.fixture(scope="module")
def single_node(tmp_path_factory):
    """Has no elections, whose errors would use up a proxy's script."""
    with Cluster(tmp_path_factory.mktemp("single"), 1) as running:
        yield running


@pytest.fixture
def proxy(single_node):
    proxy = Proxy(single_node.endpoints[0])
    with hastate.Client(proxy.address, timeout=PATIENCE, attempt_timeout=PATIENCE, discover=False) as proxy.client:
        proxy.client.sessions().put("registered", b"")
        yield proxy
    proxy.server.stop(None).wait()
    proxy.channel.close()


def lose_response(forward, context):
    forward()
    context.abort(grpc.StatusCode.UNAVAILABLE, "the response was lost")


def forget_client(_, context):
    abort(context, grpc.StatusCode.FAILED_PRECONDITION, errors_pb2.ClientExpired())


def test_retry_is_applied_once(proxy):
    sessions = proxy.client.sessions()
    proxy.scripts["Pipeline"] = [lose_response, lose_response]
    assert sessions.put("once", b"1", if_revision=0) == sessions.get("once").create_revision
    assert not proxy.scripts["Pipeline"]


def test_expired_client_registers_again_unless_in_doubt(proxy):
    sessions = proxy.client.sessions()
    proxy.scripts["Pipeline"] = [forget_client]
    sessions.put("again", b"1", if_revision=0)
    proxy.scripts["Pipeline"] = [lose_response, forget_client]
    with pytest.raises(hastate.OutcomeUnknown):
        sessions.put("doubt", b"1", if_revision=0)
    assert sessions.get("doubt").value == b"1"


def test_full_queue_is_retried(proxy):
    full = errors_pb2.LimitExceeded(limit="propose_queue_bytes")
    proxy.scripts["Pipeline"] = [lambda _, context: abort(context, grpc.StatusCode.RESOURCE_EXHAUSTED, full)]
    assert proxy.client.sessions().put("queued", b"")


def test_internal_error_leaves_the_outcome_unknown(proxy):
    proxy.scripts["Pipeline"] = [lambda _, context: context.abort(grpc.StatusCode.INTERNAL, "broken")]
    with pytest.raises(hastate.OutcomeUnknown, match="broken"):
        proxy.client.sessions().put("vague", b"")


def test_primary_never_goes_back(proxy):
    def answer(epoch, phase=group_pb2.GROUP_PHASE_SERVING):
        primary = group_pb2.Primary(group="default", node_id="n", epoch=epoch, phase=phase)
        return lambda *_: group_pb2.GetPrimaryResponse(primary=primary, gates=[f"http://g{epoch}"]).SerializeToString()

    proxy.scripts["GetPrimary"] = [answer(7), answer(6), answer(8), answer(9, group_pb2.GROUP_PHASE_GRANTED)]
    answers = [proxy.client.primary() for _ in range(2)]
    assert [(primary.epoch, primary.gates) for primary in answers] == [(7, ("http://g7",)), (8, ("http://g8",))]
    with pytest.raises(hastate.NoPrimary, match="being promoted"):
        proxy.client.primary()


def test_watch_resyncs_after_compaction_and_after_a_cut_listing(proxy):
    def notice(request, **fields):
        (begin,) = session_pb2.SharedWatchRequest.FromString(request).begin
        notices = [session_pb2.SharedWatchNotice(ids=[begin.id], **fields)]
        return session_pb2.SharedWatchResponse(notices=notices).SerializeToString()

    def listing(request, name, complete_up_to):
        yield notice(request, event=session_pb2.SessionEvent(revision=9, session=session_pb2.Session(id=name)))
        yield notice(request, revision=complete_up_to)

    def greet(requests):
        next(requests)
        yield b""

    def compacted(requests, _):
        yield from greet(requests)
        detail = rpc_status_pb2.RpcStatus().details.add()
        detail.Pack(errors_pb2.Compacted())
        yield notice(next(requests), code=grpc.StatusCode.OUT_OF_RANGE.value[0], details=[detail.SerializeToString()])
        yield from listing(next(requests), "a", 8)  # which is older than what was listed

    def whole(requests, _):
        yield from greet(requests)
        yield from listing(next(requests), "b", 9)

    proxy.scripts["SharedWatch"] = [compacted, whole]
    with contextlib.closing(proxy.client.sessions().watch(after=3)) as watch:
        changes = [next(watch) for _ in range(5)]
    seen = [(change.resync, change.session and change.session.id, change.revision) for change in changes]
    assert seen == [(True, None, 0), (False, "a", 0), (True, None, 0), (False, "b", 0), (False, None, 9)]


@pytest.mark.parametrize("loss", ["refused", "silent", "run out"])
def test_watch_withdraws_a_primary_that_is_not_confirmed(proxy, monkeypatch, loss):
    monkeypatch.setattr(_primary_watch, "MIN_LEASE", 0.05)
    restored = threading.Event()

    def heartbeat(**fields):
        primary = group_pb2.Primary(group="default", epoch=7, phase=group_pb2.GROUP_PHASE_SERVING, **fields)
        return group_pb2.WatchResponse(heartbeat=True, primaries=[primary]).SerializeToString()

    def serving(*_):
        yield heartbeat(node_id="n1", address="a:1")

    def lost(*_):
        if loss == "silent":
            restored.wait(PATIENCE)
        if restored.is_set():
            yield from serving()
        elif loss == "run out":
            yield heartbeat()

    proxy.scripts["Watch"] = [serving, *[lost] * 1000]
    with contextlib.closing(proxy.client.watch_primary()) as watch:
        first = next(watch)
        assert first.serving
        assert next(watch) == hastate.Primary("default", address="a:1", epoch=7, unconfirmed=True)
        restored.set()
        assert next(watch) == first


def test_leaves_a_node_that_hangs(cluster):
    options = {"attempt_timeout": 0.3, "discover": False}  # so that the watch stays at the first node
    with cluster.client(**options) as watcher, cluster.client(**options) as writer:
        sessions = writer.sessions("hang")
        first = sessions.put("a", b"1")
        watch = watcher.sessions("hang").watch()
        next(change for change in watch if change.revision >= first)  # the watched node may be behind
        watched = watcher._pool.nodes.order[0].address
        with next(host for host in cluster.hosts if host.address == watched).paused():
            revision = sessions.put("b", b"2", if_revision=0)
            change = next(change for change in watch if change.session or change.resync)
            assert (change.session.id, change.revision) == ("b", revision)


def eventually_raises(kind, call):
    def attempt():
        with pytest.raises(hastate.Error) as raised:
            call()
        return type(raised.value) is kind

    wait_for(attempt)


def test_without_a_quorum(tmp_path):
    with Cluster(tmp_path) as cluster, cluster.client() as client:
        sessions = client.sessions()
        sessions.put("a", b"1")
        with hastate.Client(cluster.endpoints[0], timeout=PATIENCE) as first:
            wait_for(lambda: first.sessions().get("a", local=True))
        for host in cluster.hosts[1:]:
            host.kill()
        eventually_raises(hastate.NoLeader, lambda: sessions.put("b", b"", timeout=0.5))
        assert sessions.get("a", local=True).value == b"1"


def test_stays_with_its_cluster(tmp_path):
    with Cluster(tmp_path / "a", 1) as first, Cluster(tmp_path / "b", 1) as second, second.client() as other:
        with first.client() as started:
            started.sessions().get("a")
        other.sessions().put("registered", b"")
        with hastate.Client(first.endpoints + second.endpoints, attempt_timeout=PATIENCE) as client:
            client.sessions().put("a", b"1", timeout=PATIENCE)
            first.hosts[0].kill()
            eventually_raises(hastate.OtherCluster, lambda: client.sessions().put("a", b"2", timeout=0.5))
        assert other.sessions().get("a") is None


def test_mutual_tls_through_a_context(tmp_path, config_file):
    certs = tmp_path / "certs"
    hactl("cert", "init", "--dir", certs)
    hactl("cert", "issue", "n1", "--role", "node", "--host", "127.0.0.1", "--dir", certs)
    hactl("cert", "issue", "chat", "--role", "app", "--group", "llm", "--dir", certs)

    def flags(name):
        return ["--tls-ca", certs / "ca.pem", "--tls-cert", certs / f"{name}.pem", "--tls-key", certs / f"{name}.key"]

    with Cluster(tmp_path, 1, flags=flags("n1")) as cluster:
        cluster.hactl("context", "set", "prod", *flags("chat"))
        (certs / "ca.pem").with_name("windows.pem").write_text((certs / "ca.pem").read_text(), "utf-16", newline="\r\n")
        for tls in (None, hastate.TLS(ca=certs / "windows.pem")):
            with hastate.Client(context="prod", tls=tls, timeout=PATIENCE) as client:
                assert client.sessions("llm").put("a", b"1")
                with pytest.raises(hastate.PermissionDenied):
                    client.sessions("other").get("a")
                with pytest.raises(hastate.PermissionDenied):
                    next(client.sessions("other").watch())
        with pytest.raises(hastate.InvalidArgument, match="is not the key of"):
            hastate.Client(context="prod", tls=hastate.TLS(cert=certs / "chat.pem", key=certs / "n1.key"))
        config_file.unlink()
        with cluster.client(timeout=0.3) as plain, pytest.raises(hastate.Unavailable, match="use TLS"):
            plain.sessions("llm").put("a", b"2")


def test_learns_of_the_other_members(tmp_path):
    with Cluster(tmp_path) as cluster, hastate.Client(cluster.endpoints[0], timeout=PATIENCE) as client:
        sessions = client.sessions()
        sessions.put("a", b"1")
        cluster.hosts[0].kill()
        assert sessions.get("a").value == b"1"
        assert sessions.put("b", b"2")


def test_learns_no_address_that_it_may_not_use_in_plaintext():
    with hastate.Client("127.0.0.1:1") as client:
        client._pool.nodes.learn(["192.0.2.1:7001", "unix:/run/other", "no port", "127.0.0.2:7001"])
        assert [node.address for node in client._pool.nodes.order] == ["127.0.0.1:1", "127.0.0.2:7001"]
        client._pool.nodes.learn(["127.0.0.3:7001"])
        assert [node.address for node in client._pool.nodes.order] == ["127.0.0.1:1", "127.0.0.3:7001"]

# SPDX-License-Identifier: Apache-2.0
"""The contract of InstanceService, with the test as the node and a clock that it moves."""

import asyncio
import contextlib
import contextvars
import queue
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from cluster import PATIENCE, free_address, wait_for

import hastate
from hastate import _role, _service
from hastate._errors import STATUS_DETAILS, from_status
from hastate.v1 import common_pb2, rpc_status_pb2
from hastate.v1 import instance_pb2 as pb


class Node:
    def __init__(self, **options):
        self.now = 1000.0
        self.client = hastate.Client(free_address())
        self.instance = hastate.Instance(self.client, free_address(), **options)
        self.channel = grpc.insecure_channel(self.instance.address)
        self.calls = queue.SimpleQueue()
        self.instance.on_promote(lambda lease: self.calls.put(("promote", lease.epoch)))
        self.instance.on_demote(lambda lease: self.calls.put(("demote", lease.epoch)))

    def call(self, method, request, timeout=PATIENCE):
        try:
            return self.channel.unary_unary(f"/hastate.v1.InstanceService/{method}")(
                request.SerializeToString(), timeout
            )
        except grpc.RpcError as error:
            status = rpc_status_pb2.RpcStatus.FromString(dict(error.trailing_metadata()).get(STATUS_DETAILS, b""))
            raise from_status(error.code().value[0], error.details(), status.details, "instance") from None

    def promote(self, epoch, age=0, **fields):
        self.call(
            "Promote", pb.PromoteRequest(epoch=epoch, lease_ms=10_000, clock_us=int((self.now - age) * 1e6), **fields)
        )

    def demote(self, epoch, timeout=PATIENCE, **fields):
        self.call("Demote", pb.DemoteRequest(epoch=epoch, **fields), timeout)

    def status(self):
        stream = self.channel.unary_stream("/hastate.v1.InstanceService/WatchStatus")(b"", PATIENCE)
        status = pb.WatchStatusResponse.FromString(next(stream))
        stream.cancel()
        return status

    def next_call(self):
        return self.calls.get(timeout=PATIENCE)


@pytest.fixture
def make_node(monkeypatch):
    with contextlib.ExitStack() as stack:

        def make(**options):
            node = Node(**options)
            for module in (_role, _service):
                monkeypatch.setattr(module, "boot_time", lambda: node.now)
            stack.enter_context(node.client)
            stack.enter_context(node.channel)
            return node

        yield make


@pytest.fixture
def node(make_node):
    return make_node()


def test_clock_is_boot_time():
    def uptime():
        with open("/proc/uptime") as file:
            return float(file.read().split()[0])

    assert uptime() <= _role.boot_time() <= uptime() + 0.011


def test_epochs(node):
    with node.instance:
        with pytest.raises(hastate.NotPrimary), node.instance.work():
            pass
        node.promote(5)
        node.promote(5)
        with node.instance.work() as lease:
            assert lease.sessions.epoch == 5
        for order in (node.promote, node.demote):
            with pytest.raises(hastate.Fenced) as fenced:
                order(4)
            assert fenced.value.newest_epoch == 5
        node.promote(5, group="notes")  # the first group that a node names is the server's
        assert node.instance.sessions.group == "notes"
        with pytest.raises(hastate.InvalidArgument, match="group"):
            node.promote(9, group="other")
        node.promote(6)
        assert lease.ended
        node.demote(6)
        node.demote(6)
        with pytest.raises(hastate.Fenced):
            node.promote(6)
        assert (node.status().role, node.status().epoch) == (pb.ROLE_STANDBY, 6)
    assert [node.next_call() for _ in range(4)] == [("promote", 5), ("demote", 5), ("promote", 6), ("demote", 6)]
    assert node.calls.empty()


def test_lease_counts_from_the_clock_reading(node):
    with node.instance:
        with pytest.raises(hastate.Error, match="expired"):
            node.promote(1, age=10)
        with pytest.raises(hastate.Error, match="ahead"):
            node.promote(1, age=-1)
        node.promote(1, age=8)
        with node.instance.work() as lease:
            node.promote(1, age=9)  # a delayed renewal does not shorten it
            node.now += 1.8
            lease.check()
            node.now += 0.15  # within the allowance for the clock's rate
            with pytest.raises(hastate.NotPrimary):
                lease.check()
        assert [node.next_call(), node.next_call()] == [("promote", 1), ("demote", 1)]


def test_slow_on_promote_serves_only_after_a_renewal(node):
    node.instance.on_promote(lambda _: setattr(node, "now", node.now + 60))
    with node.instance:
        node.promote(1)
        assert node.status().role == pb.ROLE_PRIMARY
        with pytest.raises(hastate.NotPrimary, match="expired"), node.instance.work():
            pass
        node.promote(1)
        with node.instance.work() as lease:
            lease.check()


def test_failing_callbacks(node):
    failures = [RuntimeError("still running")]

    @node.instance.on_promote
    def self_test(lease):
        assert lease.epoch > 1, "self-test"

    @node.instance.on_demote
    def stop(lease):
        if lease.epoch == 2 and failures:
            raise failures.pop()

    with node.instance:
        with pytest.raises(hastate.Error, match="self-test"):
            node.promote(1)
        node.promote(2)
        with pytest.raises(hastate.Error, match="still running"):
            node.demote(2)
        assert node.status().state == pb.INSTANCE_STATE_FAILED
        node.demote(2)
        assert node.status().state == pb.INSTANCE_STATE_READY


def test_wrong_callbacks_are_refused_before_a_failover(node):
    with pytest.raises(TypeError, match="one argument, the lease"):
        node.instance.on_demote(lambda: None)
    node.instance.on_demote(asyncio.sleep)
    with pytest.raises(hastate.Error, match="on_demote is asynchronous"), node.instance:
        pass


def test_demote_waits_for_work(node):
    with node.instance, ThreadPoolExecutor(1) as pool:
        node.promote(1)
        with node.instance.work() as lease:
            draining = pool.submit(node.demote, 1, mode=pb.DEMOTE_MODE_DRAIN, deadline_ms=PATIENCE * 1000)
            wait_for(lambda: node.status().state == pb.INSTANCE_STATE_DRAINING)
            node.promote(1)
            lease.check()
            with pytest.raises(hastate.NotPrimary, match="draining"):
                contextvars.Context().run(node.instance.work().__enter__)  # another request
        draining.result()
        node.promote(2)
        with node.instance.work() as lease:
            aborting = pool.submit(node.demote, 2, mode=pb.DEMOTE_MODE_ABORT)
            wait_for(lambda: lease.ended)
            with pytest.raises(hastate.Error):
                node.demote(2, timeout=0.1)
            assert not aborting.done()
        aborting.result()


def test_asyncio_work_is_interrupted(node):
    loops = []

    @node.instance.on_promote
    async def promoted(_):
        loops.append(asyncio.get_running_loop())

    async def run():
        async with node.instance:
            await asyncio.to_thread(node.promote, 1)
            assert loops == [asyncio.get_running_loop()]
            with pytest.raises(hastate.NotPrimary, match="demoted"):
                async with node.instance.work():
                    demotion = asyncio.create_task(asyncio.to_thread(node.demote, 1))
                    await asyncio.sleep(PATIENCE)
            await demotion

    asyncio.run(run())


def test_progress_and_stalls(make_node):
    node = make_node(ready=False, stall_timeout=0.05)
    with node.instance:
        with pytest.raises(hastate.Error, match="not ready"):
            node.promote(1)
        node.instance.set_ready()
        node.promote(1)
        with node.instance.work() as lease:
            lease.progress()
            node.instance.progress(2, queued=4)
            with pytest.raises(hastate.InvalidArgument):
                lease.progress(-1)
            status = node.status()
            assert (status.in_flight, status.steps_total, status.queued) == (1, 3, 4)
            wait_for(lambda: lease.progress(0) or node.status().state == pb.INSTANCE_STATE_FAILED)
        assert node.status().state == pb.INSTANCE_STATE_READY
        node.instance.set_failed("out of memory")
        assert (node.status().state, node.status().reason) == (pb.INSTANCE_STATE_FAILED, "out of memory")


def test_blocked_event_loop_is_reported(make_node):
    node = make_node(stall_timeout=0.05)

    async def run():
        async with node.instance:
            wait_for(lambda: "event loop" in node.status().reason)

    asyncio.run(run())


def test_models(make_node):
    node = make_node(model=hastate.Model("m", "1", "sha256:1"))
    wanted, loaded = common_pb2.ModelRef(name="m", version="2", digest="sha256:2"), []
    node.instance.on_load(loaded.append)
    with node.instance:
        with pytest.raises(hastate.Error, match="requires 'sha256:2'"):
            node.promote(1, model=wanted)
        for _ in range(2):
            node.call("Load", pb.LoadRequest(model=wanted))
        assert loaded == [hastate.Model("m", "2", "sha256:2")]
        node.promote(1, model=wanted)
        assert list(node.status().models) == [wanted]


def test_listen_address(node):
    with pytest.raises(hastate.InvalidArgument, match="loopback"):
        hastate.Instance(node.client, "0.0.0.0:9101")
    with node.instance, pytest.raises(hastate.Error, match="in use"):
        hastate.Instance(node.client, node.instance.address).__enter__()
    wait_for(lambda: not any(thread.name == "hastate-lease" for thread in threading.enumerate()))


def test_a_version_without_a_digest_is_known_by_its_name(make_node):
    node, loaded = make_node(model=hastate.Model("m", "1")), []
    node.instance.on_load(loaded.append)
    with node.instance:
        with pytest.raises(hastate.Error, match="requires"):
            node.promote(1, model=common_pb2.ModelRef(name="m", version="2", digest="sha256:2"))
        registered = common_pb2.ModelRef(name="m", version="1", digest="sha256:1")
        node.call("Load", pb.LoadRequest(model=registered))
        node.promote(1, model=registered)
    assert loaded == []


def test_starts_with_the_version_that_its_node_names(make_node, monkeypatch):
    monkeypatch.setenv("HASTATE_MODEL", "m:v2")
    named = hastate.Model("m", "v2")
    plain = make_node()
    assert plain.instance.model == named
    with plain.instance:
        assert plain.status().models[0].version == "v2"

    loading = make_node(model=hastate.Model("m", "v1"))
    loading.instance.on_load(loading.calls.put)
    with loading.instance:
        assert loading.next_call() == named
        wait_for(lambda: loading.status().state == pb.INSTANCE_STATE_READY)
        assert loading.instance.model == named

    failing = make_node()
    failing.instance.on_load(lambda _: 1 / 0)
    with failing.instance:
        wait_for(lambda: failing.status().state == pb.INSTANCE_STATE_FAILED)

    with pytest.raises(hastate.InvalidArgument, match="remove Instance's model"):
        make_node(model=hastate.Model("m", "v1")).instance.__enter__()


def test_one_port_for_the_node_and_the_clients_is_refused(monkeypatch):
    for name in ("HASTATE_LISTEN", "HASTATE_ADDRESS"):
        monkeypatch.setenv(name, "127.0.0.1:7302")
    with pytest.raises(hastate.InvalidArgument, match="preset: stateful"):
        hastate.Instance()


def test_while_primary_in_a_thread(node):
    @node.instance.while_primary
    def schedule(lease):
        node.calls.put(("working", lease.epoch))
        assert lease.epoch == 1, "gives up"
        lease.wait()
        node.calls.put(("stopped", lease.epoch))

    with node.instance:
        node.promote(1)
        assert [node.next_call(), node.next_call()] == [("promote", 1), ("working", 1)]
        node.demote(1)
        assert [node.calls.get_nowait(), node.calls.get_nowait()] == [("stopped", 1), ("demote", 1)]

        with contextlib.suppress(hastate.Error):  # it may have given up already
            node.promote(2)
        assert [node.next_call() for _ in range(3)] == [("promote", 2), ("working", 2), ("demote", 2)]
        with pytest.raises(hastate.Fenced):
            node.promote(2)


def test_while_primary_waits_for_a_valid_lease_and_is_canceled_with_it(node):
    node.instance.on_promote(lambda _: setattr(node, "now", node.now + 60))
    started = asyncio.Event()

    @node.instance.while_primary
    async def schedule(lease):
        lease.check()
        started.set()
        try:
            await asyncio.sleep(PATIENCE)
        finally:
            node.calls.put("canceled")

    async def run():
        async with node.instance:
            await asyncio.to_thread(node.promote, 1)
            await asyncio.to_thread(node.promote, 1)
            await started.wait()
            node.now += 60
            assert await asyncio.to_thread(node.next_call) == "canceled"

    asyncio.run(run())
    assert node.next_call() == ("demote", 1)

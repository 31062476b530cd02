# SPDX-License-Identifier: Apache-2.0
"""Which writes carry an epoch although the program has not passed one."""

import asyncio
import contextvars

import pytest
from cluster import PATIENCE, Cluster, wait_for

import hastate


def test_a_servers_writes_are_fenced(tmp_path, monkeypatch, cluster):
    stranger = cluster.client()

    def in_work():
        with instance.work() as lease:
            client.sessions().put("own", b"")
            instance.blocking_sessions.put("instance", b"")
            other.sessions().put("other", b"")
            client.sessions("elsewhere").put("group", b"")
            stranger.sessions().put("cluster", b"")
            return lease, contextvars.copy_context()

    async def in_asyncio():
        return (await instance.sessions.get("instance")).id

    # The node's server does nothing, because this process takes its part.
    with Cluster(tmp_path, 1, server=lambda _: ["-c", ""]) as own, own.client() as other, stranger:
        monkeypatch.setenv("HASTATE_LISTEN", own.hosts[0].control)
        monkeypatch.setenv("HASTATE_ENDPOINTS", own.endpoints[0])
        client = hastate.Client(timeout=PATIENCE)
        instance = hastate.Instance(client)
        with pytest.raises(hastate.NotPrimary):
            instance.sessions.put("standby", b"")
        with client, instance:
            lease, old_request = wait_for(in_work, hastate.NotPrimary)
            other.sessions().put("outside", b"")
            epochs = {session.id: session.epoch for session in other.sessions().list()}
            assert epochs == {"outside": 0, "own": lease.epoch, "instance": lease.epoch, "other": lease.epoch}
            assert other.sessions().get("outside").epoch == stranger.sessions().get("cluster").epoch == 0
            assert other.sessions("elsewhere").get("group").epoch == 0

            # The same server becomes the primary again, while a request of its former lease still runs.
            lease.resign()
            wait_for(lambda: instance.lease.epoch > lease.epoch, hastate.NotPrimary)
            for sessions in (instance.sessions, client.sessions(), lease.blocking_sessions):
                with pytest.raises(hastate.Fenced):
                    old_request.run(sessions.put, "late", b"")
                with pytest.raises(hastate.Fenced):
                    old_request.run(sessions.delete_prefix, "own")
            wait_for(lambda: instance.sessions.put("background", b""), hastate.NotPrimary)
            assert other.sessions().get("background").epoch > lease.epoch

        instance = hastate.Instance()
        assert instance.blocking_sessions.get("instance", timeout=PATIENCE).id == asyncio.run(in_asyncio())
        with pytest.raises(TypeError, match="blocking_sessions"):
            instance.sessions.put("not awaited", b"")

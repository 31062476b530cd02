# SPDX-License-Identifier: Apache-2.0
"""Which writes carry an epoch although the program has not passed one."""

import asyncio
import contextvars

import pytest
from cluster import PATIENCE, Cluster, wait_for

import hastate


def test_a_servers_writes_are_fenced(tmp_path, monkeypatch):
    def in_work():
        with instance.work() as lease:
            client.sessions().put("own", b"")
            instance.sessions.put("instance", b"")
            other.sessions().put("other", b"")
            client.sessions("elsewhere").put("group", b"")
            return lease, contextvars.copy_context()

    async def in_asyncio():
        return (await instance.sessions.get("instance")).id

    # The node's server does nothing, because this process takes its part.
    with Cluster(tmp_path, 1, server=lambda _: ["-c", ""]) as cluster, cluster.client() as other:
        monkeypatch.setenv("HASTATE_LISTEN", cluster.hosts[0].control)
        monkeypatch.setenv("HASTATE_ENDPOINTS", cluster.endpoints[0])
        client = hastate.Client(timeout=PATIENCE)
        instance = hastate.Instance(client)
        with pytest.raises(hastate.NotPrimary):
            instance.sessions.put("standby", b"")
        with client, instance:
            lease, old_request = wait_for(in_work, hastate.NotPrimary)
            epochs = {session.id: session.epoch for session in other.sessions().list()}
            assert epochs == {"own": lease.epoch, "instance": lease.epoch, "other": 0}
            assert other.sessions("elsewhere").get("group").epoch == 0

            # The same server becomes the primary again, while a request of its former lease still runs.
            lease.resign()
            wait_for(lambda: instance.lease.epoch > lease.epoch, hastate.NotPrimary)
            for sessions in (instance.sessions, client.sessions()):
                with pytest.raises(hastate.Fenced):
                    old_request.run(sessions.put, "late", b"")
                with pytest.raises(hastate.Fenced):
                    old_request.run(sessions.delete_prefix, "own")
            wait_for(lambda: instance.sessions.put("background", b""), hastate.NotPrimary)
            assert other.sessions().get("background").epoch > lease.epoch

        instance = hastate.Instance()
        assert instance.sessions.get("instance", timeout=PATIENCE).id == asyncio.run(in_asyncio())

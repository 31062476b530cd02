# SPDX-License-Identifier: Apache-2.0
import signal

import pytest
from cluster import PATIENCE, Cluster


def pytest_addoption(parser):
    parser.addoption("--kills", type=int, default=2, help="how often the primary's host is killed")


@pytest.fixture(scope="session", autouse=True)
def _no_user_settings(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_CONFIG_HOME", str(tmp_path_factory.mktemp("config")))
        for name in ("HACTL_CONFIG", "HACTL_ENDPOINTS"):
            patch.delenv(name, raising=False)
        yield


@pytest.fixture(autouse=True)
def _watchdog(pytestconfig):
    """Fails a test that hangs, such as one that waits for a change that a watch never delivers."""
    signal.signal(signal.SIGALRM, lambda *_: pytest.fail("the test hangs"))
    signal.alarm(PATIENCE * (3 + pytestconfig.getoption("kills")))
    yield
    signal.alarm(0)


@pytest.fixture
def config_file(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    (tmp_path / "hactl").mkdir()
    return tmp_path / "hactl" / "config.yaml"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster")) as running:
        yield running

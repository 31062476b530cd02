# SPDX-License-Identifier: Apache-2.0
import pytest
from cluster import Cluster


def pytest_addoption(parser):
    parser.addoption("--kills", type=int, default=2, help="how often the primary's host is killed")


@pytest.fixture(scope="session", autouse=True)
def _no_user_settings(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_CONFIG_HOME", str(tmp_path_factory.mktemp("config")))
        patch.delenv("HACTL_ENDPOINTS", raising=False)
        yield


@pytest.fixture
def config_file(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    (tmp_path / "hactl").mkdir()
    return tmp_path / "hactl" / "config.yaml"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster")) as running:
        yield running

"""A data directory keeps the name of its cluster: a copy of it cannot pose as another one's."""

from dataclasses import replace

import pytest

from kvraft.config import load
from kvraft.datadir.open_disk import open_disk
from kvraft.storage.errors import WrongDirectory


@pytest.fixture
def config(tmp_path):
    """Settings of a node whose data is of the cluster shop."""
    peers = "n1=127.0.0.1:1,n2=127.0.0.1:2,n3=127.0.0.1:3"
    config = load(["--name", "n1", "--data-dir", str(tmp_path / "n1"), "--peers", peers], {})
    opened = open_disk(config)
    assert opened.directory.cluster_name == ""
    opened.directory.save_name("shop")
    opened.close()
    return config


def contents(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def test_another_name_is_refused_with_the_way_out_and_changes_nothing(config):
    before = contents(config.data_dir)
    with pytest.raises(WrongDirectory) as refused:
        open_disk(replace(config, cluster="staging"))
    assert "data of the cluster shop, but --cluster is staging" in str(refused.value)
    assert "`kvraft snapshot save`" in str(refused.value)
    assert "--restore" in str(refused.value)
    assert contents(config.data_dir) == before


@pytest.mark.parametrize("name", ["shop", ""])
def test_the_same_name_and_none_are_right(config, name):
    opened = open_disk(replace(config, cluster=name))
    assert opened.directory.cluster_name == "shop"
    opened.close()

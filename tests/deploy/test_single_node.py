"""A store of one node must be asked for, and shares no data directory with a larger cluster."""

import os
import re
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from kvraft.config import load
from kvraft.config.values import ConfigError
from kvraft.consensus.interface import Hello
from kvraft.consensus.transport.hello import MAX_BODY_BYTES, MAX_ENDPOINT_BYTES, encode_hello
from kvraft.datadir.offline import outdated
from kvraft.datadir.open_disk import open_disk
from kvraft.storage.disk import OsDisk
from kvraft.storage.errors import WrongDirectory
from kvraft.storage.node_metadata import NodeMetadata
from tests.harness.commands import captured
from tests.harness.paths import ROOT
from tests.support.manual.docker_pages import TRIAL

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

THREE = ["--name", "n1", "--peers", "n1=127.0.0.1:1,n2=127.0.0.1:2,n3=127.0.0.1:3"]


def test_it_needs_only_a_directory():
    config = load(["--single", "--data-dir", "d", "--listen", "127.0.0.1:4380"], {})

    assert (config.is_single, config.name, config.peer_listen) == (True, "n1", None)
    assert load(["--data-dir", "d"], {"KVRAFT_SINGLE": "true", "KVRAFT_NAME": "a"}).name == "a"


@pytest.mark.parametrize(
    ("words", "told"),
    [
        (["--name", "n1"], "--peers is missing .* only --single"),
        (["--name", "n1", "--peers", "n1=127.0.0.1:1"], "for a single node, use --single"),
        (["--single", *THREE], "--single and --peers conflict"),
        (["--single", "--join", "127.0.0.1:1"], "--single and --join"),
        (
            ["--single", "--dial", "n2=127.0.0.1:1"],
            "--single with --dial also requires --peer-listen",
        ),
        (["--single", "--peer-listen", "0.0.0.0:1"], "--peer-advertise: 0.0.0.0:1 is a wildcard"),
    ],
)
def test_forgotten_or_needless_peers_are_refused(words, told):
    with pytest.raises(ConfigError, match=told):
        load([*words, "--data-dir", "d"], {})


@pytest.mark.parametrize("cluster_id", [0, 5])
@pytest.mark.parametrize(("before", "now"), [(THREE, ["--single"]), (["--single"], THREE)])
def test_data_of_another_size_is_refused_once_it_has_voted(tmp_path, before, now, cluster_id):
    config = load([*before, "--rejoin=false", "--data-dir", str(tmp_path / "d")], {})
    with closing(open_disk(config)) as opened:
        opened.directory.facts.save(NodeMetadata(members=dict.fromkeys(config.peers or ["n1"], 1)))
        opened.directory.save_identity(replace(opened.directory.identity, cluster_id=cluster_id))

    with pytest.raises(
        WrongDirectory, match=r"a cluster with the members n1.*as before, with --.*--restore"
    ):
        open_disk(load([*now, "--data-dir", str(tmp_path / "d")], {}))


def test_a_store_that_has_grown_needs_its_port_for_peers(tmp_path):
    where = ["--data-dir", str(tmp_path / "d")]
    with closing(open_disk(load(["--single", *where], {}))) as opened:
        grown = dict.fromkeys(("n1", "n4", "n5"), "h:1")
        opened.directory.facts.save(NodeMetadata(members={"n1": 1}, addresses=grown))

    with pytest.raises(WrongDirectory, match="a cluster with the members n1, n4, n5"):
        open_disk(load(["--single", *where], {}))
    for words in (["--single", "--peer-listen", "127.0.0.1:1"], THREE):
        open_disk(load([*words, *where], {})).close()


def test_it_does_not_join_with_its_data(tmp_path):
    where = ["--name", "n1", "--data-dir", str(tmp_path / "d"), "--peer-listen", "127.0.0.1:1"]
    with closing(open_disk(load(["--single", "--rejoin=false", *where], {}))) as opened:
        opened.directory.facts.save(NodeMetadata(members={"n1": 1}))

    with pytest.raises(WrongDirectory, match="holds the data of a single-node store"):
        open_disk(load(["--join", "127.0.0.1:2", *where], {}))


def test_the_partial_data_of_a_rejoining_node_is_refused(tmp_path):
    where = ["--data-dir", str(tmp_path / "d"), "--rejoin"]
    with closing(open_disk(load([*THREE, *where], {}))) as opened:
        opened.wal.append(3, 1, bytes(10))
        opened.wal.write(opened.wal.take())
        opened.wal.close()

    with pytest.raises(WrongDirectory, match="was rejoining a larger cluster"):
        open_disk(load(["--single", *where], {}))


@pytest.mark.parametrize(
    ("old", "words", "members"),
    [
        ({"KVRAFT_JOIN": "h:9"}, THREE[2:], {"n1", "n2", "n3"}),
        ({"KVRAFT_SINGLE": "true"}, THREE[2:], {"n1", "n2", "n3"}),
        ({"KVRAFT_JOIN": "h:9", "KVRAFT_PEERS": THREE[3]}, [], {"n1", "n2", "n3"}),
        ({"KVRAFT_JOIN": "h:9", "KVRAFT_PEER_LISTEN": "127.0.0.1:1"}, ["--single"], set()),
        ({"KVRAFT_PEERS": THREE[3], "KVRAFT_REJOIN": "true"}, ["--single"], set()),
    ],
)
def test_a_restore_overrides_the_old_members_and_keeps_the_peer_listener(old, words, members):
    words = ["--name", "n1", "--data-dir", "d", "--restore", "f", *words]
    config = load(words, {"KVRAFT_PEER_LISTEN": "127.0.0.1:1", **old} if members else old)

    assert (set(config.peers), config.join, config.rejoin) == (members, None, False)
    assert str(config.peer_listen) == str(config.peer_advertise) == "127.0.0.1:1"


def test_a_restore_does_not_guess_the_members_of_a_node_that_had_joined():
    old = {"KVRAFT_JOIN": "h:9", "KVRAFT_PEER_LISTEN": "127.0.0.1:1"}
    with pytest.raises(ConfigError, match="pass --restore with --peers or --single"):
        load(["--name", "n4", "--data-dir", "d", "--restore", "f"], old)


def test_an_unfinished_copy_is_outdated_unless_a_current_directory_is_read_too(tmp_path):
    paths = {name: str(tmp_path / name) for name in ("copying", "empty", "current")}
    for name, path in paths.items():
        with closing(open_disk(load([*THREE, "--data-dir", path], {}))) as opened:
            identity = replace(opened.directory.identity, cluster_id=0 if name == "empty" else 5)
            opened.directory.save_identity(replace(identity, rejoining=name != "current"))

    (reason,) = outdated(OsDisk(), [paths["copying"], paths["empty"]])
    assert reason.startswith(f"{paths['copying']}: its node had not finished copying")
    assert outdated(OsDisk(), [*paths.values()]) == []


def seven(length):
    names = [str(number) * length for number in range(1, 8)]
    peers = ",".join(f"{name}=127.0.0.1:{name[0]}" for name in names)
    return load(["--name", names[0], "--peers", peers, "--data-dir", "d"], {})


def test_the_names_of_seven_members_fit_into_a_hello():
    config = seven(32)
    members = dict.fromkeys(config.peers, 1)
    endpoint = "e" * MAX_ENDPOINT_BYTES
    hello = Hello(
        1, 1, config.name, 1, 1, 1, 1, 4, endpoint, members=members, cluster_name="c" * 64
    )

    assert len(encode_hello(hello)) < MAX_BODY_BYTES - 100, "with room for its history"
    with pytest.raises(ConfigError, match="with 7 members, a name may have at most 32"):
        seven(33)


# -- The image


def entered(tmp_path, *words, status=0, **variables):
    """Run the image's entry point; return the arguments that `kvraft` gets, and what is told."""
    program = tmp_path / "kvraft"
    program.write_text('#!/bin/sh\nprintf "%s\\n" "$@"\n')
    program.chmod(0o755)
    ran = captured(
        ["bash", ROOT / "docker/entrypoint.sh", *words],
        env={"PATH": f"{tmp_path}:{os.defpath}", **variables},
    )
    assert ran.returncode == status
    return ran.stdout.splitlines(), ran.stderr


def test_the_image_passes_arguments_on(tmp_path):
    assert entered(tmp_path, "put", "a b", "") == (["put", "a b", ""], "")


@pytest.mark.skipif(Path("/etc/kvraft.toml").exists(), reason="this machine has settings")
def test_without_any_it_prints_the_command_for_a_store_to_try(tmp_path):
    words, told = entered(tmp_path, status=1)
    assert (words, told.splitlines()[-1]) == ([], TRIAL)

    variables = dict(re.findall(r"-e (\w+)=(\S+)", TRIAL))
    (command, *words), told = entered(tmp_path, **variables)

    config = load(words, variables)
    assert config.insecure
    assert (command, config.is_single, config.rejoin) == ("serve", True, False)
    assert (str(config.data_dir), str(config.listen)) == ("/var/lib/kvraft", "0.0.0.0:4379")
    assert "single-node trial store" in told


@pytest.mark.parametrize("other", ["KVRAFT_DATA_DIR", "KVRAFT_NAME"])
def test_but_not_if_it_has_other_settings(tmp_path, other):
    words, told = entered(tmp_path, KVRAFT_INSECURE="true", **{other: "x"})

    assert words == ["--help"]
    assert "settings but no command" in told

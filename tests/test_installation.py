"""The advice for a missing extra names this environment and this installation's source."""

import json
import shlex
import sys

import pytest

from kvraft import installation
from kvraft.installation import extra_advice

GIT = {"vcs_info": {"vcs": "git", "commit_id": "abc123", "requested_revision": "main"}}
PIP = [sys.executable, "-P", "-m", "pip", "install"]
UNKNOWN = ["/path/to/kvraft[chaos]"]


@pytest.fixture
def advised(tmp_path, monkeypatch):
    """Return the words of the advised command, given an installer's record."""
    metadata = tmp_path / "kvraft-1.0.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text("Name: kvraft\nVersion: 1.0\n")
    monkeypatch.syspath_prepend(tmp_path)

    def run(record, installer="pip", has_pip=True):
        monkeypatch.setattr(installation, "find_spec", lambda _: has_pip or None)
        (metadata / "INSTALLER").write_text(f"{installer}\n")
        if record is not None:
            (metadata / "direct_url.json").write_text(json.dumps(record))
        return shlex.split(extra_advice("chaos").partition("run: ")[2])

    return run


def test_a_local_source_is_named_while_it_exists(advised, tmp_path):
    (source := tmp_path / "Ann's source").mkdir()
    url = {"url": source.as_uri()}

    assert advised(url | {"dir_info": {}}) == [*PIP, f"{source}[chaos]"]
    assert advised(url | {"archive_info": {}}) == [*PIP, f"{source}[chaos]"]
    assert advised(url | {"dir_info": {"editable": True}}) == [*PIP, "-e", f"{source}[chaos]"]
    pinned = source.as_uri().replace("file://", "git+file://") + "@abc123"
    assert advised(url | GIT) == [*PIP, f"kvraft[chaos] @ {pinned}"]
    source.rmdir()
    assert advised(url | {"dir_info": {}}) == [*PIP, *UNKNOWN]


@pytest.mark.parametrize(
    ("record", "address"),
    [
        ({"url": "https://host/k.git", **GIT}, "git+https://host/k.git@abc123"),
        ({"url": "https://host/my k.git", **GIT}, "git+https://host/my%20k.git@abc123"),
        ({"url": "ssh://git@host/k.git", **GIT}, "git+ssh://git@host/k.git@abc123"),
        ({"url": "https://me:s@cret@host:8/k.git", **GIT}, "git+https://host:8/k.git@abc123"),
        ({"url": "https://secret@host/k.whl#secret"}, "https://host/k.whl"),
        ({"url": "https://git@secret@host/k.whl"}, "https://host/k.whl"),
        ({"url": "https://host/k.zip", "subdirectory": "kv"}, "https://host/k.zip#subdirectory=kv"),
    ],
)
def test_a_remote_source_is_named_without_its_credentials(advised, record, address):
    assert advised(record) == [*PIP, f"kvraft[chaos] @ {address}"]


@pytest.mark.parametrize("record", [None, [], {}, {"url": "https://host/k.whl?signature=secret"}])
def test_without_a_usable_source_the_index_is_not_asked_for_kvraft(advised, record):
    assert advised(record) == [*PIP, *UNKNOWN]


@pytest.mark.parametrize(
    ("installer", "command"),
    [
        ("uv", ["uv", "pip", "install", "--python", sys.executable]),
        ("pip", ["pip", "--python", sys.executable, "install"]),
    ],
)
def test_an_environment_without_pip_is_named_to_its_installer(advised, installer, command):
    assert advised(None, installer, has_pip=False) == [*command, *UNKNOWN]

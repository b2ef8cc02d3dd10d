"""Names from other tools are translated, but never to what does harm where they were typed."""

import pytest

from kvraft.cli.ui import reachability
from kvraft.cli.ui.suggestions import meaning

HERE, NODES = "kvraft cluster start --restore", "kvraft serve --restore"


@pytest.mark.parametrize(
    ("endpoints", "settings", "meant"),
    [
        (None, False, HERE),
        ("127.0.0.1:26100,localhost:26110,[::1]:26120", False, HERE),
        ("http://127.0.0.1:26100/", False, HERE),
        ("10.0.0.1:4379,10.0.0.2:4379", False, NODES),
        (None, True, NODES),
    ],
)
def test_a_backup_is_restored_here_only_on_a_newcomers_machine(
    monkeypatch, tmp_path, endpoints, settings, meant
):
    """With an operator's nodes stopped, it would begin a second store at the default endpoints."""
    monkeypatch.setattr(reachability, "SYSTEM", tmp_path)
    if endpoints is not None:
        monkeypatch.setenv("KVRAFT_ENDPOINTS", endpoints)
    if settings:
        (tmp_path / "etc").mkdir()
        (tmp_path / "etc/kvraft.toml").touch()

    assert meaning("restore", ["save"]) == meant

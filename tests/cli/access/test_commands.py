"""`kvraft user`, `role`, `token`, `access` and `quota`, and the credential of other commands."""

import json
import os
import sys

import pytest
from click.testing import CliRunner

from kvraft.cli.app import app
from kvraft.cli.ui import credentials
from tests.harness.commands import captured
from tests.harness.waiting import until
from tests.support.nodes.access_node import closed_node, open_node  # noqa: F401 - fixtures
from tests.support.processes.command_line import run

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]


@pytest.fixture
def node(closed_node, monkeypatch, tmp_path):  # noqa: F811 - the fixture
    monkeypatch.setenv("KVRAFT_TOKEN", closed_node.admin_token)
    monkeypatch.chdir(tmp_path)
    return closed_node


def as_json(line, status=0, **environment):
    return json.loads(run(f"-o json {line}", status, **environment).stdout)


@pytest.mark.usefixtures("node")
def test_users_and_roles():
    done = run("role set shop 'read,write shop/' 'lock job'")
    assert done.stdout == "role shop set to: read shop/*, write shop/*, lock job\n"
    run("role grant shop 'see *'")
    run("role revoke shop 'write shop/*'")
    (role,) = as_json("role list shop")["roles"]
    assert [each["text"] for each in role["grants"]] == ["see *", "lock job", "read shop/*"]
    assert [role["grants"][2][it] for it in ("verb", "start", "end")] == ["read", "shop/", "shop0"]

    run("user add ann --role shop --certificate ann.test")
    run("user grant ann viewer")
    run("user revoke ann shop --certificate ann.test")
    run("user disable ann")
    (ann,) = as_json("user list ann")["users"]
    assert (ann["roles"], ann["certificate_names"], ann["enabled"]) == (["viewer"], [], False)
    assert "disabled" in run("user list").stdout
    assert "built in" in run("role list").stdout
    run("user remove ann")
    run("role remove shop")
    assert "there is no user ann" in run("user list ann", 1).stderr
    assert "no enabled administrator" in run("user disable root", 1).stderr


def test_a_token_is_shown_once_and_can_be_revoked(node, tmp_path):
    node.user("shop", "read shop/")
    done = run("token create shop --ttl 90d --label laptop")
    token = done.stdout.strip()

    assert token not in done.stderr + run("token list").output + str(as_json("user list"))
    me = as_json("access whoami", KVRAFT_TOKEN=token)
    assert (me["user"], me["mode"]) == ("shop", "on")
    assert as_json("token list shop")["tokens"][-1]["label"] == "laptop"
    assert token not in run(f"token revoke {token}", 1).output
    run(f"token revoke {me['token_id']}")
    assert "UNAUTHENTICATED" in run("get shop/1", 1, KVRAFT_TOKEN=token).stderr

    assert "kvr_" not in run("token create shop --file shop.token").output
    assert (tmp_path / "shop.token").stat().st_mode & 0o777 == 0o600
    assert "user: shop" in run("access whoami --token-file shop.token").stdout
    assert "File exists" in run("token create shop --file shop.token", 1).stderr
    run("token create nobody --file other.token", 1)
    assert os.listdir(tmp_path) == ["shop.token"]  # noqa: PTH208 - only the names matter


def test_a_password_comes_from_stdin_a_file_or_a_prompt(node, tmp_path, monkeypatch):
    node.user("ann", "read a")
    run("user passwd ann", stdin="first\n")
    assert "user: ann" in run("access whoami --user ann", KVRAFT_PASSWORD="first").stdout
    (tmp_path / "password").write_text("second\n")
    run("user passwd ann --new-password-file password")
    assert "user: ann" in run("--user ann access whoami --password-file password").stdout
    assert "password is wrong" in run("get a --user ann", 1, KVRAFT_PASSWORD="first").stderr
    assert "needs a password" in run("get a --user ann", 1).stderr

    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    monkeypatch.setattr(credentials, "_prompted", {"ann": "second"}.get)
    given = credentials.credential_arguments(None, "ann", None)
    assert given == {"user": "ann", "password": "second"}


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("get a", "set $KVRAFT_TOKEN, or give --token-file or --user"),
        ("role grant shop read a/", "as one quoted argument"),
        ("role grant shop 'read, write a/'", "'read,write item/'"),
        ("token create root --file used", "use a new name, and then rename the file"),
    ],
)
@pytest.mark.usefixtures("node")
def test_an_ordinary_mistake_is_answered_with_advice(tmp_path, line, advice):
    (tmp_path / "used").touch()
    assert advice in run(line, 1, KVRAFT_TOKEN="").stderr


@pytest.mark.parametrize("command", ["get a", "status"])
def test_the_error_for_a_wrong_credential_does_not_ask_for_one(node, tmp_path, command):
    node.user("ann", "read a")
    (tmp_path / "wrong").write_text(wrong := node.admin_token[:-16] + "0" * 16)
    for options, variables in (
        ("--token-file wrong", {}),
        ("--user ann --password-file wrong", {}),
        ("", {"KVRAFT_TOKEN": wrong}),
        ("", {"KVRAFT_USER": "ann", "KVRAFT_PASSWORD": "wrong"}),
    ):
        told = run(f"{command} {options}", 1, **{"KVRAFT_TOKEN": "", **variables}).stderr
        assert ("error: " in told, "--token-file" in told) == (True, False), told


@pytest.mark.parametrize(
    "line",
    [
        "get a --token={}",
        "get a --password={}",
        "get a --user ann:{}",
        "get a --token-file {}",
        "user add ann:{}",
        "user passwd ann {}",
    ],
)
def test_a_secret_on_the_command_line_is_refused_and_not_repeated(node, line):
    assert node.admin_token not in run(line.format(node.admin_token), 1).output


def test_from_dry_run_to_on_and_off(node):
    shop = node.user("shop", "write shop/")
    run("access off")
    run("access dry-run")
    assert " dry-run" in run("status").stdout
    assert run("access refused").stdout == "no refusals\n"
    run("put bank/1 1", KVRAFT_TOKEN=shop)
    assert "write bank/1" in run("access refused").stdout
    (refusal,) = as_json("access refused")["refusals"]
    assert (refusal["user"], refusal["count"]) == ("shop", 1)
    run("get bank/1", KVRAFT_TOKEN="")
    assert "control is on" not in str(as_json("access refused"))
    assert "obstacle: this caller would lock" in run("access status", KVRAFT_TOKEN=shop).stdout
    run("access on", 1, KVRAFT_TOKEN=shop)

    run("access on")
    assert "`kvraft access off`" in run("access dry-run", 1).stderr
    assert run("access status").stdout == "mode: on\nusers: 2\nadmins: root\n"
    assert as_json("status", KVRAFT_TOKEN=shop)["nodes"][0]["access_mode"] == "on"
    refused = run("status", 1, KVRAFT_TOKEN="")
    assert "set $KVRAFT_TOKEN" in refused.stderr
    assert refused.output.count("no valid credential") == 1
    assert run("access check shop write shop/1").stdout == "allowed by role shop: write shop/*\n"
    assert "read on 'shop/1'" in run("access check shop read shop/1", 2).stdout
    run("access off", 1, KVRAFT_TOKEN=shop)
    assert as_json("access off") == {"mode": "off"}


@pytest.mark.usefixtures("node")
def test_quotas():
    run("quota set 'a/*' --keys 1 --bytes 1KiB")
    run("put a/1 1")
    assert "quota of 1 key on" in run("put a/2 1", 1).stderr
    (quota,) = as_json("quota list")["quotas"]
    assert (quota["prefix"], quota["used_keys"], quota["max_bytes"]) == ("a/", 1, 1_024)
    assert "a/*" in run("quota list").stdout
    assert [as_json("quota remove a/")["existed"] for _ in range(2)] == [True, False]
    run("quota set a/ --bytes 1KB", 1)


@pytest.mark.parametrize("verb", ["lock job", "once job --for v1"])
def test_a_command_under_a_lock_inherits_the_credential(node, tmp_path, verb):
    token = node.user("cron", "lock job", "read,write kvraft/once/job/")
    (tmp_path / "token").write_text(token)
    program = [sys.executable, "-m", "kvraft", "--timeout", "60"]
    words = ["--token-file", "token", *verb.split(), "--", *program, "access", "whoami"]

    done = captured([*program, *words])
    assert (done.returncode, "user: cron" in done.stdout) == (0, True), done.stderr
    assert node.refusals() == ()


def test_bench_takes_the_credential(node):
    before = node.store._node.store.revision
    words = "bench --workload put --callers 1 --seconds 0.2 --timeout 60"
    # On a starved machine, a run may end before its first write.
    until(lambda: CliRunner().invoke(app, words).exit_code == 0)

    assert node.store._node.store.revision > before
    assert node.refusals() == ()


def test_a_reader_sees_the_ttl_of_another_users_key_and_checks_the_quorum(node):
    reader = node.user("reader", "read shop/")
    run("access on")
    run("put shop/1 v --ttl 1h")

    assert as_json("get shop/1 --show-ttl", KVRAFT_TOKEN=reader)["ttl_ms"] == 3_600_000
    run("status --require-quorum", KVRAFT_TOKEN=reader)

"""Help pages: every command has one, short, with an example of itself."""

import re

import click
import pytest
from click.testing import CliRunner

from kvraft.cli import app as cli

pytestmark = pytest.mark.tier("slow")


def commands(command, path=()):
    """Every command that does something, with the words that reach it."""
    context = click.Context(command)
    names = command.list_commands(context) if hasattr(command, "list_commands") else []
    for name in names:
        yield from commands(command.get_command(context, name), (*path, name))
    if not names:
        yield path, command


def every_command():
    found = dict(commands(cli.app))
    return {path: each for path, each in found.items() if path[0] != "serve"}


EVERY = every_command()
NO_CLIENTS = {"cluster", "drill", "chaos", "verify", "resume"}
"""They make a cluster of their own, or none, and ask nothing of another."""
OF_FILES = {
    ("snapshot", "check"),
    ("snapshot", "read"),
    ("archive", "restore"),
    ("archive", "check"),
}
CLIENTS = [path for path in EVERY if path[0] not in NO_CLIENTS and path not in OF_FILES]
OF_ACCESS = {
    "user": "add list grant revoke passwd disable enable remove",
    "role": "set list grant revoke remove",
    "token": "create list revoke",
    "access": "status whoami check dry-run refused on off",
    "quota": "set list remove",
}


def test_all_commands_of_the_design_are_there():
    assert set(CLIENTS) == {
        ("get",),
        ("put",),
        ("delete",),
        ("update",),
        ("cas",),
        ("txn",),
        ("import",),
        ("export",),
        ("archive", "run"),
        ("list",),
        ("watch",),
        ("bootstrap",),
        ("outcome",),
        ("lock",),
        ("once",),
        ("runs", "list"),
        ("runs", "settle"),
        ("runs", "repeat"),
        ("history",),
        ("undo",),
        ("dead-letters", "list"),
        ("dead-letters", "retry"),
        ("dead-letters", "discard"),
        ("locks",),
        ("guard", "set"),
        ("guard", "list"),
        ("guard", "remove"),
        ("contention",),
        ("bench",),
        ("lease", "grant"),
        ("lease", "keepalive"),
        ("lease", "revoke"),
        ("lease", "show"),
        ("lease", "list"),
        ("invariant", "set"),
        ("invariant", "list"),
        ("invariant", "remove"),
        ("status",),
        ("member", "list"),
        ("member", "add"),
        ("member", "remove"),
        ("member", "replace"),
        ("member", "confirm-move"),
        ("hash",),
        ("transfer",),
        ("limits",),
        ("upgrade",),
        ("snapshot", "save"),
        *((group, name) for group, names in OF_ACCESS.items() for name in names.split()),
    }


@pytest.mark.parametrize("path", EVERY, ids=" ".join)
def test_every_command_shows_an_example_of_itself(path):
    result = CliRunner().invoke(cli.app, [*path, "--help"])

    assert result.exit_code == 0
    assert f"xample: kvraft {' '.join(path)}" in result.stdout


@pytest.mark.parametrize("path", [(), *EVERY], ids=" ".join)
def test_a_help_page_has_plain_words_for_values_and_fits(path):
    page = CliRunner().invoke(cli.app, [*path, "--help"]).stdout

    assert not re.search(r"<[a-z]+|\[x|x<=|None", page)
    assert max(map(len, page.partition("xample: ")[0].splitlines())) <= 100
    if path:  # said once, by `kvraft --help`
        assert "PEM file with the CA" not in page


@pytest.mark.parametrize("path", [("resume",), ("verify",)], ids=" ".join)
def test_an_option_that_must_be_given_says_so(path):
    assert "[required]" in CliRunner().invoke(cli.app, [*path, "--help"]).stdout


def test_the_options_of_all_commands_are_explained_once():
    page = CliRunner().invoke(cli.app, ["--help"]).stdout

    assert "--timeout TIME " in page
    assert "--output table|json" in page


@pytest.mark.parametrize(
    "path", [path for path in EVERY if path[0] not in {"cluster", "resume", "bench"}], ids=" ".join
)
def test_the_help_shows_both_ways_to_ask_for_json(path):
    page = CliRunner().invoke(cli.app, [*path, "--help"]).stdout

    assert {*re.findall(r"--[\w-]+", page)} >= {"--output", "--json"}


@pytest.mark.parametrize(
    ("command", "form"),
    [("bench", "--json FILE "), ("list", "[PREFIX]"), ("guard set", "[PREFIX]")],
)
def test_the_help_shows_the_forms_that_the_manual_teaches(command, form):
    assert form in CliRunner().invoke(cli.app, [*command.split(), "--help"]).stdout


@pytest.mark.parametrize("path", CLIENTS, ids=" ".join)
def test_every_client_command_takes_the_shared_options(path):
    names = {name for each in EVERY[path].params for name in each.opts}

    assert names >= {"--endpoints", "--output", "-o", "--timeout", "--ca", "--cert", "--key"}
    assert names >= {"--token-file", "--user", "--password-file", "--allow-cleartext"}
    assert names.isdisjoint({"--token", "--password"})  # a process list would show the secret


def test_the_help_lists_each_command_once_by_task_and_before_the_options():
    page = CliRunner().invoke(cli.app, ["--help"]).stdout.partition("\nOptions:")[0]
    sections = re.findall(r"^\w.*:\n((?:  .*\n)+)", page, re.MULTILINE)
    groups = [re.findall(r"^  (\S+) +\w", each, re.MULTILINE) for each in sections]
    group_of = {name: number for number, names in enumerate(groups) for name in names}

    assert sorted(name for names in groups for name in names) == sorted(cli.COMMANDS)
    assert group_of["cluster"] < group_of["get"] == group_of["cas"] < group_of["chaos"]


def test_help_without_arguments():
    result = CliRunner().invoke(cli.app, [])

    assert result.exit_code == 0
    assert "--install-completion" in result.stdout
    for name in ("serve", "cluster", "cas", "snapshot"):
        assert name in result.stdout
    assert "2 condition false, 3 outcome unknown" in result.stdout

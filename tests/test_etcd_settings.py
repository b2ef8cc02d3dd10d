"""`kvraft serve` points from etcd's flags and variables to its own."""

import re

import pytest

from kvraft.cli.admin.serve import main
from kvraft.config import load
from kvraft.config.table import SETTINGS
from kvraft.etcd_settings import (
    DIFFERENCES,
    EQUIVALENTS,
    GUIDE,
    RESTRICTIONS,
    about_variables,
    advice,
)
from tests.support.manual.reader import section

OWN_FLAGS = {each.flag for each in SETTINGS.values()}


def test_every_equivalent_exists_and_no_own_flag_is_taken_for_etcds():
    texts = (EQUIVALENTS | DIFFERENCES | RESTRICTIONS).values()
    assert {*re.findall(r"--[a-z-]+", " ".join(texts))} <= OWN_FLAGS
    assert {flag for flag in OWN_FLAGS if advice(flag[2:])} == {"--name", "--data-dir"}


@pytest.mark.parametrize(
    ("heading", "table"),
    [
        ("Equivalent flags", EQUIVALENTS),
        ("Flags that behave differently", DIFFERENCES),
        ("Flags that restrict access", RESTRICTIONS),
    ],
)
def test_the_guide_classifies_each_flag_like_the_command(heading, table):
    without_later_columns = re.sub(r" \| .*", "", section(GUIDE, heading))
    assert {*re.findall(r"`--(?:experimental-)?([\w-]+)`", without_later_columns)} == table.keys()


def test_each_of_etcds_flags_gets_a_line(capsys):
    given = "--name n1 --listen-client-urls=http://a:1 -cert-file c.pem --snapshot-count 9"
    with pytest.raises(SystemExit) as exit_:
        load([*given.split(), "--experimental-watch-progress-notify-interval=5s"], {})

    lines = capsys.readouterr().err.splitlines()[-4:]
    assert exit_.value.code == 2
    assert [re.findall(r"(?<!\w)--?[a-z-]+", line) for line in lines] == [
        ["--listen-client-urls", "--listen", "--client-tls-cert"],
        ["-cert-file", "--client-tls-cert"],
        ["--snapshot-count"],
        ["--experimental-watch-progress-notify-interval", "--etcd-progress-ms"],
    ]


def test_etcds_variables_change_nothing(tmp_path):
    environment = {"ETCD_NAME": "other", "ETCD_LISTEN_CLIENT_URLS": "http://0.0.0.0:2379"}
    arguments = ["--single", "--data-dir", str(tmp_path)]
    assert load(arguments, environment) == load(arguments, {})


def test_only_a_servers_variables_cause_a_warning():
    of_others = dict.fromkeys(("ETCD_SERVICE_HOST", "ETCD_PORT", "ETCDCTL_API", "NAME"), "1")
    (warning,) = about_variables({**of_others, "ETCD_DATA_DIR": "/var/lib/etcd"})
    assert re.findall(r"ETCD_\w+|--[a-z-]+", warning) == ["ETCD_DATA_DIR", "--data-dir"]


def test_the_warning_precedes_the_error_about_a_missing_flag(monkeypatch, capsys):
    monkeypatch.setattr("signal.signal", lambda *_: None)
    monkeypatch.setenv("ETCD_DATA_DIR", "/var/lib/etcd")
    assert main(["--single"]) == 1
    assert "ETCD_DATA_DIR" in capsys.readouterr().err.splitlines()[0]

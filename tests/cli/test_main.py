"""The command as a whole: options, help, errors, what it imports."""

import json
import re
import socket

import pytest

from kvraft.cli import app as cli
from kvraft.cli.ui import reachability
from kvraft.cli.ui.options import Format, Settings, settings_of
from kvraft_client import Client, DeadlineExceeded
from tests.harness.waiting import own_time

pytestmark = pytest.mark.tier("slow")


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (["bogus"], "No such command 'bogus'"),
        (["get"], "Missing argument 'KEY'"),
        (["get", "k", "--bogus"], "No such option"),
        (
            ["put", "k", "-5"],
            "(put -- before an argument that begins with -; see 'kvraft put --help')",
        ),
        (["get", "k", "-o", "xml"], "'xml'"),
        (["put", "k", "v", "--ttl", "5x"], "a time such as 500ms"),
        (["lease", "grant", "2e9"], "(30 years), got 2e9"),
        (["list", "--limit", "9" * 20], "'--limit'"),
        (["locks", "--limit", "9" * 20], "'--limit'"),
        (["list", "--limit", "10k"], "without a unit"),
        (["cluster", "start", "--nodes", "three"], "without a unit"),
        (["put", "k", "v", "--ttl", "-1"], "positive number of seconds"),
        (["lease"], "Missing command"),
        (["cluster"], "Missing command"),
        (["get", "k", "--endpoints", "nowhere"], "'nowhere' is not HOST:PORT"),
        (["put", "k", "v", "--endpoints", "memory:"], "memory: is an in-memory test store"),
        (["get", "k", "--timeout", "0"], "'--timeout'"),
        (["get", ""], "the key is empty"),
        (["update", "k"], "give an ACTION, such as 'value += 3'"),
        (["update", "", "delete"], "the key is empty"),
        (["txn"], "give --then OPERATION or --else OPERATION"),
        (["txn", "--then", "get"], "invalid operation 'get': expected get KEY (quote"),
        (
            ["txn", "--else", "frob k"],
            "--else: invalid operation 'frob k': expected get KEY, list PREFIX, list-range",
        ),
        (["txn", "--then", "put k 'v"], "no closing quotation"),
        (["watch"], "give KEY, --prefix P, or --start and --end"),
        (["watch", "k", "--prefix", "p"], "give KEY, --prefix P, or --start and --end"),
        (["watch", "k", "--end", "p"], "give KEY, --prefix P, or --start and --end"),
        (["delete"], "give KEY, --prefix P, or --start and --end"),
        (["delete", "--prefix", "--start", "a"], "--prefix needs a prefix"),
        (["list", "p", "--start", "a"], "--prefix cannot be combined with --start or --end"),
        (["list", "p", "--prefix", "q"], "give only one prefix: --prefix P"),
        (["guard", "remove"], "give --prefix P"),
        (["gett", "k"], "No such command 'gett': did you mean 'kvraft get'?"),
        (["set", "k", "v"], "did you mean 'kvraft put'?"),
        (["del", "k"], "did you mean 'kvraft delete'?"),
        (["ls"], "did you mean 'kvraft list'?"),
        (["lease", "gran"], "did you mean 'kvraft lease grant'?"),
        (["lease", "renew", "1"], "did you mean 'kvraft lease keepalive'?"),
        (["lease", "timetolive", "1"], "did you mean 'kvraft lease show'?"),
        (["snapshot", "restore", "f"], "did you mean 'kvraft cluster start --restore'?"),
        (["put", "k", "v", "--when", "value = 1"], "did you mean --if CONDITION?"),
        (["get", "job/", "--prefix"], "did you mean kvraft list PREFIX?"),
        (["put", "k", "-param"], "put -- before an argument that begins with -"),
        (["get", "k", "-p", "4379"], "did you mean --endpoints HOST:PORT?"),
        (["put", "k", "v", "--fence", "="], "so expand them there: sh -c"),
        (["get", "k", "--cacert", "ca.pem"], "did you mean --ca FILE?"),
        (["lock", "-n", "job", "true"], "did you mean --wait 0?"),
        (["delete", "-r", "k/"], "did you mean --prefix P?"),
        (["watch", "k", "--rev", "5"], "did you mean --from-revision N?"),
        (["get", "k", "--rev", "5"], "--revision"),
        (["cluster", "start", "--port", "4379"], "did you mean --base-port"),
        (["guard", "add", "p"], "did you mean 'kvraft guard set'?"),
        (["guard", "rm", "p"], "did you mean 'kvraft guard remove'?"),
        (["cluster", "up"], "did you mean 'kvraft cluster start'?"),
        (["snapshot", "save", ""], "expected a path"),
        (["snapshot", "check", ""], "expected a path"),
        (["snapshot", "save", "f", "--data-dir", ""], "expected a path"),
        (["resume", "--data-dir="], "expected a path"),
        (["cluster", "start", "--restore", ""], "expected a path"),
        (["transfer", "\udcff"], "'utf-8' codec can't encode"),
        (["snapshot", "save", "~nobody-here/backup"], "~nobody-here/backup: "),
        (["snapshot", "save", "/backups/"], "/backups/ is a directory"),
        (["watch", ""], "the key is empty"),
        (["outcome"], "give --idempotency-key K, or --session ID and --sequence N"),
        (["outcome", "--session", "1"], "--sequence N"),
        (["outcome", "--session", "1", "--sequence", "1", "--idempotency-key", "k"], "give"),
        (["put", "k", "v", "--idempotency-key", ""], "1 to 128 bytes, not 0"),
        (["invariant", "set", "k"], "give --min, --max or --immutable"),
        (["invariant", "set", "--min", "1"], "give KEY or --prefix P"),
        (["invariant", "remove"], "give KEY or --prefix P"),
        (["get", "k", "--ca", "/none.pem"], "cannot read ca /none.pem"),
        (["get", "k", "--cert", "/none.pem"], "both cert and key"),
    ],
)
def test_a_mistake_is_one_line_on_stderr_and_status_1(kvraft, arguments, text):
    result = kvraft(*arguments)

    assert result.exit_code == 1
    assert result.stdout == ""
    assert re.fullmatch(r"kvraft: error: [^\n]+\n", result.stderr)
    assert text in result.stderr


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (["list", "--prefix", "a", "--prefix=b"], "--prefix is given 2 times, and only the last"),
        (["lock", "a", "true", "--ttl", "5"], "kvraft took --ttl as its own option"),
        (["lock", "a", "--timeout", "5", "--", "true"], "use --wait"),
        (["lock", "a", "--timeout", "5", "--wait", "5", "--", "true"], ""),
        (["txn", "--then", "get a", "--then", "get b"], ""),
        (["lock", "a", "--ttl", "5", "true"], ""),
        (["lock", "true", "--ttl", "5", "true", "-"], ""),
        (["list", "--timeout", "5", "--timeout", "6"], ""),
        (["lock", "a", "--", "true", "--ttl", "5"], ""),
    ],
)
def test_an_option_that_is_not_used_as_it_stands_is_named(kvraft, words, text):
    result = kvraft(*words)

    assert result.exit_code == 0
    assert text in result.stderr
    assert bool(text) == ("note: " in result.stderr)


NOBODY = "nothing listens at {}; the nodes are down or still starting\n"


@pytest.mark.usefixtures("patient_probe")
@pytest.mark.parametrize(
    ("words", "status"),
    [
        (["get", "k"], 1),
        (["get", "k", "--timeout", "0.5"], 1),
        (["snapshot", "save", "file"], 1),
        (["watch", "k"], 1),
        (["bench"], 1),
        (["lock", "a", "--", "true"], 75),
    ],
)
def test_an_unreachable_cluster_is_a_short_error(kvraft, closed_port, words, status):
    begun = own_time()
    told = kvraft("--endpoints", closed_port, *words)

    assert own_time() - begun < 3.0, "a call has 5 s"
    assert (told.exit_code, told.stdout) == (status, "")
    assert told.stderr.endswith(f": {NOBODY.format(closed_port)}")
    assert told.stderr.count("\n") == 1


@pytest.mark.usefixtures("patient_probe")
def test_a_timeout_before_the_first_refusal_gets_the_same_error(kvraft, closed_port, monkeypatch):
    def time_out(*_, **__):
        raise DeadlineExceeded("Deadline Exceeded")

    monkeypatch.setattr(Client, "get", time_out)
    told = kvraft("--endpoints", closed_port, "get", "k", "--timeout", "0.5")

    assert told.stderr.endswith(f": {NOBODY.format(closed_port)}")


@pytest.mark.usefixtures("patient_probe")
def test_an_unknown_host_is_not_reported_as_an_unreachable_node(kvraft, monkeypatch):
    def look_up(*_):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "create_connection", look_up)

    told = kvraft("get", "k", "--endpoints", "kvrfat-1:4379")

    assert told.stderr == "kvraft: error: unknown host: kvrfat-1:4379\n"


@pytest.mark.parametrize(
    ("endpoints", "cause"),
    [
        ("grpc://127.0.0.1:1", "is not HOST:PORT"),
        ("https://127.0.0.1:1", "KVRAFT_TLS_CA"),
        ("http://127.0.0.1:1,https://127.0.0.1:2", "mix schemes"),
        ("127.0.0.1:99999", "is not HOST:PORT"),
        ("127.0.0.1", "is not HOST:PORT"),
        ("1", "is not HOST:PORT"),
        ("127.0..1:17379", "is not HOST:PORT"),
        (",", "no endpoint"),
        ("::1:17379", "an IPv6 address needs brackets, [::1]:17379"),
        ("::1", "an IPv6 address needs brackets, [::1]:4379"),
    ],
)
def test_a_malformed_endpoint_is_not_reported_as_unreachable(kvraft, endpoints, cause):
    told = kvraft("get", "k", "--endpoints", endpoints)

    assert (told.exit_code, told.stdout) == (1, "")
    assert cause in told.stderr


@pytest.mark.usefixtures("patient_probe")
def test_endpoints_may_be_urls(kvraft, node, closed_port):
    assert kvraft("put", "k", "v", "--endpoints", f"http://{node.endpoint}/").exit_code == 0

    told = kvraft("get", "k", "--endpoints", f"http://{closed_port}")
    assert told.stderr.endswith(NOBODY.format(f"http://{closed_port}"))


@pytest.mark.parametrize("words", [["get", "k"], ["status"], ["chaos", "run"]], ids=" ".join)
def test_an_https_endpoint_is_never_reached_without_tls(kvraft, node, words):
    told = kvraft(*words, "--endpoints", f"https://{node.endpoint}")

    assert told.exit_code in (1, 3)
    assert "KVRAFT_TLS_CA" in told.stderr


def test_a_mistyped_endpoint_beside_a_valid_one_is_refused(kvraft, node):
    told = kvraft("put", "k", "v", "--endpoints", f"{node.endpoint}:1,{node.endpoint}")

    assert told.exit_code == 1
    assert told.stderr.count(f"'{node.endpoint}:1'") == 1


@pytest.mark.parametrize("between", [" ", " , ", "\n", ",,"])
def test_endpoints_may_be_parted_as_in_a_program(kvraft, node, closed_port, between):
    told = kvraft("get", "k", "--endpoints", f"{closed_port}{between}{node.endpoint}\r\n")

    assert told.exit_code == 2, told.stderr


@pytest.mark.usefixtures("patient_probe")
def test_the_status_without_any_node_is_an_error(kvraft, closed_port):
    told = kvraft("status", "-o", "json", "--endpoints", closed_port)

    assert json.loads(told.stdout)["nodes"][0]["endpoint"] == closed_port
    assert (told.exit_code, "still starting" in told.stderr) == (1, True)


@pytest.mark.parametrize("there", ["nothing", "settings", "a node"])
def test_the_advice_to_start_a_cluster_is_omitted_on_a_nodes_machine(monkeypatch, tmp_path, there):
    """On the machine of a node it would be a second, empty store."""
    monkeypatch.setattr(reachability, "SYSTEM", tmp_path)
    for name in ("etc", "proc/7", "proc/8"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "proc/7/cmdline").write_bytes(b"python\0-m\0http.server")
    if there == "settings":
        (tmp_path / reachability.SETTINGS).touch()
    if there == "a node":
        (tmp_path / "proc/8/cmdline").write_bytes(b"python\0/opt/kvraft/bin/kvraft\0serve")

    told = reachability.advice(reachability.DEFAULT_ENDPOINTS)
    assert ("kvraft cluster start" in told) == (there == "nothing")
    assert "kvraft cluster start" not in reachability.advice("10.0.0.1:4379")


def test_version_and_short_help(kvraft):
    assert re.fullmatch(r"kvraft \d+\.\S+\n", kvraft("--version").stdout)
    assert kvraft("get", "-h").stdout == kvraft("get", "--help").stdout


def test_options_after_the_command_take_precedence():
    before = Settings("a:1", Format.JSON, 3.0)

    assert settings_of(before, endpoints="b:1", timeout=None) == Settings("b:1", Format.JSON, 3.0)
    assert settings_of(None, endpoints="b:1") == Settings("b:1")


def test_endpoints_from_option_then_environment_then_default(node, monkeypatch):
    monkeypatch.setenv("KVRAFT_ENDPOINTS", "env:1")
    with Settings("opt:1").client() as kv:
        assert kv._caller.config.endpoints == ("opt:1",)
    with Settings().client() as kv:
        assert kv._caller.config.endpoints == ("env:1",)
    monkeypatch.setenv("KVRAFT_ENDPOINTS", '"a:1,b:1"\r')  # as Docker reads a file of Windows
    with Settings().client() as kv:
        assert kv._caller.config.endpoints == ("a:1", "b:1")
    monkeypatch.delenv("KVRAFT_ENDPOINTS")
    with Settings(timeout=2.0).client() as kv:
        assert kv._caller.config.endpoints == ("127.0.0.1:4379", "127.0.0.1:4389", "127.0.0.1:4399")
        assert kv._caller.config.timeout_s == 2.0


def test_certificates_from_options_then_environment(kvraft, monkeypatch):
    """The command that `kvraft lock` runs inherits the certificates, to reach the same cluster."""
    monkeypatch.setenv("KVRAFT_TLS_CA", "/env.pem")
    given = Settings("a:1", ca="/opt.pem")

    assert "cannot read ca /env.pem" in kvraft("get", "k").stderr
    assert "cannot read ca /opt.pem" in kvraft("get", "k", "--ca", "/opt.pem").stderr
    assert given.variables == {"KVRAFT_ENDPOINTS": "a:1", "KVRAFT_TLS_CA": "/opt.pem"}
    assert Settings("a:1").cluster_options == " --endpoints a:1 --ca /env.pem"


@pytest.mark.parametrize(
    "words", [["get", "k", "--endpoints", ""], ["--endpoints", " ", "get", "k"]]
)
def test_a_misspelt_variable_leads_to_no_other_cluster(kvraft, monkeypatch, words):
    told = kvraft(*words)
    assert (told.exit_code, "--endpoints is empty" in told.stderr) == (1, True)
    monkeypatch.setenv("KVRAFT_ENDPOINTS", "")
    told = kvraft("put", "k", "v")
    assert (told.exit_code, "$KVRAFT_ENDPOINTS is empty" in told.stderr) == (1, True)
    told = kvraft("cluster", "start", "--dir", "")
    assert (told.exit_code, "expected a path" in told.stderr) == (1, True)


@pytest.mark.parametrize("name", ["KVRAFT_ENDPOINT", "kvraft_endpoints", "KVRAFT_ENPOINTS"])
def test_a_variable_that_is_nearly_right_leads_to_no_other_cluster(kvraft, monkeypatch, name):
    monkeypatch.setenv(name, "10.0.0.1:4379")
    assert kvraft("put", "k", "v").exit_code == 0  # where the cluster is said all the same
    monkeypatch.delenv("KVRAFT_ENDPOINTS")
    told = kvraft("put", "k", "v")
    assert (told.exit_code, f"{name}: did you mean KVRAFT_ENDPOINTS" in told.stderr) == (1, True)


def test_a_home_folder_after_an_equals_sign_is_found(kvraft, monkeypatch, tmp_path):
    """No shell replaces the ~ of `--dir=~/kv`."""
    monkeypatch.setenv("HOME", "/users/me")
    monkeypatch.chdir(tmp_path)
    assert "no cluster in /users/me/kv" in kvraft("cluster", "status", "--dir=~/kv").stderr
    (tmp_path / "~" / "kv").mkdir(parents=True)  # an existing folder of that name is used
    assert "no cluster in ~/kv" in kvraft("cluster", "status", "--dir=~/kv").stderr


@pytest.mark.parametrize("command", ["partition n1", "heal"])
def test_a_cluster_command_in_the_wrong_folder_suggests_dir(kvraft, monkeypatch, tmp_path, command):
    monkeypatch.chdir(tmp_path)
    refused = kvraft("cluster", *command.split())
    assert (refused.exit_code, "--dir" in refused.stderr) == (1, True)


def test_an_interrupt_and_a_bug():
    def interrupt():
        raise KeyboardInterrupt

    assert cli.exit_status(interrupt) == 130
    with pytest.raises(ZeroDivisionError):
        cli.exit_status(lambda: 1 / 0)


def test_the_status_of_a_cluster_of_ones_own_ends_so_too(kvraft, monkeypatch, tmp_path):
    def print_table(*_):
        raise BrokenPipeError

    (tmp_path / "cluster.json").write_text('{"nodes": 3, "base_port": 4379}')
    monkeypatch.setattr("kvraft.cli.admin.cluster._rows", lambda _: [])
    monkeypatch.setattr("kvraft.cli.admin.cluster.print_table", print_table)
    done = kvraft("cluster", "status", "--dir", str(tmp_path))

    assert (done.exit_code, done.output) == (1, "")

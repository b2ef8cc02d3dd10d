"""Settings: where they come from, and what each bad one is told."""

import json
from base64 import b64encode

import pytest
import trustme

from kvraft.api.common.limits import ServiceLimits
from kvraft.config import load, misspelt
from kvraft.config.table import SETTINGS
from kvraft.config.values import ConfigError
from kvraft.consensus.settings import Timing
from kvraft.core.format.limits import RequestLimits

PEERS = "n1=127.0.0.1:4380,n2=127.0.0.1:4390,n3=127.0.0.1:4400"
GOOD = ["--name", "n1", "--data-dir", "d", "--peers", PEERS]


def test_defaults():
    config = load(GOOD, {})

    assert str(config.listen) == "127.0.0.1:4379"
    assert config.peer_listen == config.peers["n1"]
    assert config.advertise == "127.0.0.1:4379"
    assert (config.rejoin, config.restore, config.client_tls) == (True, None, None)
    assert config.state_mib << 20 == RequestLimits().state_bytes
    assert config.etcd_progress_ms == ServiceLimits().etcd_progress_ms
    assert Timing().with_election_timeout(config.election_timeout_ms) == Timing()


@pytest.mark.parametrize(
    ("options", "port"),
    [
        ("", 0),
        ("--http-listen 127.0.0.1:4381 --advertise proxy:443", 443),
        ("--http-listen 0.0.0.0:4381 --grpc-server grpcio", 4381),
        ("--http-listen 127.0.0.2:4381 --grpc-server grpcio", 0),
    ],
)
def test_the_announced_http_port_is_on_the_advertised_host(options, port):
    assert load([*GOOD, *options.split()], {}).frontends == (False, port)


@pytest.mark.parametrize("setting", SETTINGS.values(), ids=SETTINGS)
def test_every_setting_is_validated_in_the_environment_and_in_the_file(setting, tmp_path):
    """A row of the table that nothing reads would accept any value."""
    invalid = "<no such\tvalue>"
    others = {"KVRAFT_NAME": "n1", "KVRAFT_DATA_DIR": "d", "KVRAFT_PEERS": PEERS}
    others.pop(setting.variable, None)
    file = tmp_path / "kvraft.toml"
    file.write_text(f"{setting.name} = {json.dumps(invalid)}\n")
    variable = "" if setting.name == "config" else f"{setting.variable}: "
    for source, origin in (
        ({setting.variable: invalid}, f"^{variable}{setting.flag}"),
        ({"KVRAFT_CONFIG": str(file)}, f"kvraft.toml: {setting.name}"),
    ):
        with pytest.raises(ConfigError, match=f"{origin}: .*no such"):
            load([], others | source)


def test_flags_over_environment_over_file(tmp_path):
    file = tmp_path / "kvraft.toml"
    file.write_text(
        'name = "n3"\ndata_dir = "from-file"\nlisten = "127.0.0.1:1"\nrejoin = true\n'
        '[peers]\nn1 = "a:1"\nn2 = "b:2"\nn3 = "c:3"\n'
    )
    environment = {"KVRAFT_NAME": "n2", "KVRAFT_LISTEN": "127.0.0.1:2"}
    config = load(["--config", str(file), "--name", "n1"], environment)

    assert config.name == "n1"
    assert config.listen.port == 2
    assert str(config.data_dir) == "from-file"
    assert config.rejoin
    assert config.peers["n3"] == ("c", 3)


def test_a_star_means_all_addresses():
    config = load([*GOOD, "--listen", "*:5", "--advertise", "n1.example:5"], {})
    assert (str(config.listen), config.advertise) == ("0.0.0.0:5", "n1.example:5")


@pytest.mark.parametrize("everywhere", ["*:5", "0.0.0.0:5", "[::]:5"])
def test_a_node_that_listens_everywhere_advertises_its_host_among_the_peers(everywhere):
    names = ["--peers", "n1=n1.example:4380,n2=n2.example:4380,n3=n3.example:4380"]
    assert load([*GOOD, *names, "--listen", everywhere], {}).advertise == "n1.example:5"
    with pytest.raises(ConfigError, match="is a wildcard address"):
        load([*GOOD, "--peers", "n1=0.0.0.0:1,n2=h:1,n3=i:1", "--listen", everywhere], {})


def test_a_cluster_has_a_name_of_one_spelling():
    assert load(GOOD, {}).cluster == ""
    assert load(GOOD, {"KVRAFT_CLUSTER": "'shop' \r"}).cluster == "shop"
    assert load([*GOOD, "--cluster", "shop.eu_2-b"], {"KVRAFT_CLUSTER": "bank"}).cluster == (
        "shop.eu_2-b"
    )


@pytest.mark.parametrize("name", ["Shop", "my shop", "-shop", "shöp", "a/b", "a" * 64, "$PROJECT"])
def test_a_cluster_cannot_be_called_that(name):
    with pytest.raises(ConfigError, match=r"--cluster: lower-case letters, digits, .* got "):
        load(GOOD, {"KVRAFT_CLUSTER": name})


def test_only_a_name_that_exceeds_the_handshake_is_abbreviated():
    def stored(name):
        return load(GOOD, {"KVRAFT_CLUSTER": name}).cluster

    longest = f"kvraft.{'n' * 56}"

    assert stored(longest) == longest
    assert stored(f"{longest}a") == f"kvraft.{'n' * 43}-5f9c1d205c81"
    assert stored(f"{longest}a") != stored(f"{longest}b")


def test_a_variable_for_the_name_that_holds_none_is_refused():
    with pytest.raises(ConfigError, match="--cluster: the value is empty; give a cluster name"):
        load(GOOD, {"KVRAFT_CLUSTER": ""})


def test_an_address_that_does_not_fit_the_handshake_is_refused():
    with pytest.raises(ConfigError, match=r"--advertise: .* is longer than 400 bytes"):
        load([*GOOD, "--advertise", f"{'a.' * 200}b:4379"], {})


def test_nodes_can_connect_through_a_proxy():
    config = load([*GOOD, "--dial", "n2=127.0.0.1:9", "--dial", "n3=[::1]:10"], {})

    assert config.dial == {"n2": ("127.0.0.1", 9), "n3": ("::1", 10)}


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ('"/data"', "/data"),
        ("'/data'", "/data"),
        (" /data\r", "/data"),
        ("“/data”", "/data"),
        ('"~/kv"', "/users/me/kv"),
        ("~/kv", "/users/me/kv"),
        ("/it's/data", "/it's/data"),
        ("\ufeff/data\u200b", "/data"),
        ("\"'/data'\"", "/data"),
        ("/données 1", "/données 1"),
    ],
)
def test_a_folder_is_read_as_people_write_it(monkeypatch, written, meant):
    monkeypatch.setenv("HOME", "/users/me")
    for given in ({"KVRAFT_DATA_DIR": written}, ["--data-dir", written]):
        flags, environment = (given, {}) if isinstance(given, list) else ([], given)
        config = load(["--name", "n1", "--peers", PEERS, *flags], environment)
        assert str(config.data_dir) == meant


@pytest.mark.parametrize(
    "written",
    [
        "/data # of the store",  # Docker keeps comments in its files of variables
        "= /data",  # and the second blank of `ENV NAME = VALUE`
        r"\"/data\"",
        r"C:\data",
        "file:///data",
        "<folder>",
        "/data;",
        "/da\0ta",
        "/da\nta",
    ],
)
def test_an_option_that_is_no_path_creates_no_folder(written):
    with pytest.raises(ConfigError, match="--data-dir: expected only a path, got"):
        load([*GOOD, "--data-dir", written], {})


@pytest.mark.parametrize("between", ["\n", " ", ""])
def test_a_key_in_the_place_of_its_path_is_not_logged(between):
    """The client takes the content of these files too."""
    key = between.join(("-----BEGIN PRIVATE KEY-----", "SECRET" * 50, "-----END PRIVATE KEY-----"))
    for written in (key, "SECRET" * 50):
        with pytest.raises(
            ConfigError, match="--peer-tls-key: the value looks like the content of a file"
        ) as refused:
            load(GOOD, {"KVRAFT_PEER_TLS_KEY": written})
        assert "SECRET" not in str(refused.value)


@pytest.mark.tier("slow")
@pytest.mark.parametrize("option", SETTINGS)
def test_a_key_in_the_place_of_any_other_value_is_not_logged(option, tmp_path, capsys):
    """An operator can paste a private key into the wrong flag, variable or TOML key."""
    pem = trustme.CA().issue_cert("n1").private_key_pem.bytes().decode()
    lines = pem.splitlines()
    flag = f"--{option.replace('_', '-')}"
    file = tmp_path / "kvraft.toml"
    encoded = b64encode(pem.encode()).decode()  # as in a secret of Kubernetes
    pieces = [*lines[1:-1], encoded[64:]]
    for text in (pem, " ".join(lines), "\\n".join(lines), lines[2], encoded):
        file.write_text(f"{option} = {json.dumps(text)}\n")
        for words, variables in (
            ([f"{flag}={text}"], {}),
            ([], {f"KVRAFT_{option.upper()}": text}),
            (["--config", str(file)], {}),
            ([text], {}),
        ):
            with pytest.raises((ConfigError, SystemExit)) as refused:
                load([*words, "--peer-listen", "nowhere"], variables)
            told = f"{refused.value} {capsys.readouterr().err}".lower()
            assert not [piece for piece in pieces if piece[:24].lower() in told]


@pytest.mark.parametrize("before", ["", "x\\n"])
@pytest.mark.parametrize("place", [None, 0, 39, 40, 63])
def test_a_line_of_a_key_is_not_logged_wherever_its_only_digit_is(place, before):
    """One random line in 50,000 has no digit."""
    line = list("AwEHoUQDQgAEzCFbWfLpJ++LUATGViUryVpzWmiJnWOlLGSGIzSXyot+pwooSes/")
    if place is not None:
        line[place] = "7"
    with pytest.raises(ConfigError, match="may be a private key") as refused:
        load([*GOOD, "--listen", before + "".join(line)], {})
    assert "".join(line[:4]) not in str(refused.value)


def test_text_that_only_resembles_a_key_is_not_redacted():
    """Names of hosts, hashes in paths and long words."""
    for text in (
        "kvraft-0.kvraft-headless.production.svc.cluster.local",
        "a" * 64,
        "/x/" + "3f" * 32,
        "Documents/Projects/Infrastructure/KeyValueStore/Cluster/FirstNod",
    ):
        with pytest.raises(ConfigError, match=text):
            load([*GOOD, "--listen", text], {})


def test_a_relative_path_in_a_folder_that_is_gone_is_named(tmp_path, monkeypatch):
    gone = tmp_path / "gone"
    gone.mkdir()
    monkeypatch.chdir(gone)
    gone.rmdir()
    with pytest.raises(ConfigError, match="cannot resolve d, because the node's working directory"):
        load(GOOD, {})
    assert load([*GOOD, "--data-dir", "/d"], {}).data_dir.name == "d"


def test_an_error_is_one_line(tmp_path):
    with pytest.raises(ConfigError) as refused:
        load(
            [*GOOD, "--client-tls-ca", "a\nb", "--client-tls-cert", "x", "--client-tls-key", "x"],
            {},
        )
    assert str(refused.value).isprintable()


def test_a_folder_may_have_any_name_once_it_is_there(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("a #1", "$HOME", "%HOME%", "<folder>"):
        (tmp_path / name).mkdir()
        assert load([*GOOD, "--data-dir", name], {}).data_dir.name == name


def test_data_in_the_folder_of_an_earlier_version_stops_the_start_with_advice(
    tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    old = tmp_path / "~" / "kv"
    old.mkdir(parents=True)
    (old / "identity").touch()
    with pytest.raises(ConfigError, match=f"data in {old}: move the data to the new path first"):
        load([*GOOD, "--data-dir", "~/kv"], {})
    assert load([*GOOD, "--data-dir", str(old)], {}).data_dir == old
    (tmp_path / "d").mkdir()
    (tmp_path / "d" / "identity").touch()
    assert load([*GOOD, "--data-dir", "d/"], {}).data_dir.name == "d"


def test_a_restore_that_is_asked_for_goes_before_rejoin_in_the_settings(tmp_path):
    file = tmp_path / "kvraft.toml"
    file.write_text("rejoin = true\n")
    for settings in (["--config", str(file)], []):
        environment = {} if settings else {"KVRAFT_REJOIN": "true"}
        config = load([*GOOD, *settings, "--restore", "backup"], environment)
        assert (str(config.restore), config.rejoin) == ("backup", False)
        assert load([*GOOD, *settings], environment).rejoin


@pytest.mark.parametrize(
    ("words", "variables", "rejoin", "allows_volatile_storage"),
    [
        ([], {}, True, False),
        ([], {"KVRAFT_REJOIN": ""}, True, False),
        (["--rejoin", "false"], {}, False, True),
        ([], {"KVRAFT_DISPOSABLE_DATA": "true"}, True, True),
        (["--restore", "f"], {}, False, False),
        ([], {"KVRAFT_RESTORE": "f"}, False, False),
        (["--restore", "f"], {"KVRAFT_REJOIN": "true"}, False, False),
        (["--restore", "f"], {"KVRAFT_REJOIN": "false"}, False, True),
        (["--restore", "f", "--disposable-data"], {}, False, True),
    ],
)
def test_a_bootstrap_and_volatile_storage_need_an_explicit_setting(
    words, variables, rejoin, allows_volatile_storage
):
    config = load([*GOOD, *words], variables)
    assert (config.rejoin, config.allows_volatile_storage) == (rejoin, allows_volatile_storage)


def test_a_restore_and_a_rejoin_that_both_stay_are_refused():
    with pytest.raises(ConfigError, match="pass --restore as a flag"):
        load(GOOD, {"KVRAFT_REJOIN": "true", "KVRAFT_RESTORE": "backup"})


def test_quotes_around_variables_are_removed(tmp_path):
    environment = {
        "KVRAFT_NAME": "'n2'",
        "KVRAFT_PEERS": f'"{PEERS.replace(",", " , ").replace("=", " = ")}"',
        "KVRAFT_DATA_DIR": "d",
        "KVRAFT_LISTEN": '"127.0.0.1:5 "',
        "KVRAFT_REJOIN": "True",
        "KVRAFT_STATE_MIB": '"7"',
        "KVRAFT_DIAL": "",
    }
    config = load([], environment)
    assert (config.name, config.listen.port, config.state_mib, config.rejoin) == ("n2", 5, 7, True)
    assert [str(address) for address in config.peers.values()] == [
        "127.0.0.1:4380", "127.0.0.1:4390", "127.0.0.1:4400",
    ]  # fmt: skip


def test_an_unknown_variable_is_reported_with_the_right_one():
    told = list(misspelt({"KVRAFT_DATADIR": "/d", "kvraft_name": "n1", "KVRAFT_LOGGING": "1"}))
    assert told == [
        "ignoring unknown setting KVRAFT_DATADIR (did you mean KVRAFT_DATA_DIR?)",
        "ignoring unknown setting KVRAFT_LOGGING",
        "ignoring unknown setting kvraft_name (did you mean KVRAFT_NAME?)",
    ]
    of_others = [
        "ENDPOINTS",
        "TLS_CA",
        "TLS_KEY",
        "LOCK",
        "FENCE",
        "SERVICE_HOST",
        "PORT",
        "PORT_4379_TCP_ADDR",
        "GOES_ON",
        "PEERS",
    ]
    assert list(misspelt({f"KVRAFT_{name}": "x" for name in of_others})) == []


@pytest.mark.parametrize(
    ("variable", "meant"),
    [("RESTOR", "RESTORE"), ("STATE_MB", "STATE_MIB"), ("CLIENT_TLS_CERTS", "CLIENT_TLS_CERT")],
)
def test_a_misspelt_variable_is_refused_if_it_would_have_had_an_effect(variable, meant):
    strange, right = f"KVRAFT_{variable}", f"KVRAFT_{meant}"
    with pytest.raises(ConfigError, match=f"unknown setting {strange} .did you mean {right}"):
        load(GOOD, {strange: "7"})


def test_a_misspelt_variable_goes_before_no_file(tmp_path):
    file = tmp_path / "kvraft.toml"
    file.write_text('data_dir = "from-file"\n')
    flags = ["--name", "n1", "--peers", PEERS, "--config", str(file)]
    with pytest.raises(ConfigError, match="unknown setting KVRAFT_DATADIR"):
        load(flags, {"KVRAFT_DATADIR": "/data"})
    # A script may have variables of its own, and hand them on.
    assert load([*flags, "--data-dir", "/data"], {"KVRAFT_DATADIR": "/data"})
    assert load(flags, {"KVRAFT_DATADIR": "/data", "KVRAFT_DATA_DIR": "/data"})
    assert load(flags, {"KVRAFT_STATE_DIR": "/data", "KVRAFT_LOGGING": "7"})


def test_a_name_in_the_table_of_peers_has_no_blanks_around(tmp_path):
    file = tmp_path / "kvraft.toml"
    file.write_text('[peers]\nn1 = "h:1"\n"n2 " = "h:2"\nn3 = "h:3"\n')
    config = load(["--name", "n1", "--data-dir", "d", "--config", str(file)], {})
    assert list(config.peers) == ["n1", "n2", "n3"]


def test_a_misspelt_flag_is_reported_with_the_right_one(capsys):
    with pytest.raises(SystemExit):
        load([*GOOD, "--data-dri", "x"], {})
    assert "--data-dri x (did you mean --data-dir?)" in capsys.readouterr().err


BAD = [
    (["--name", "n9"], "--name: 'n9' is not among --peers"),
    (["--name", "ñ"], "printable ASCII"),
    (["--peers", "n1=127.0.0.1:1,n2=127.0.0.1:2"], "3, 5 or 7 members, got 2"),
    (["--peers", "n1"], "--peers: expected NAME=HOST:PORT, got 'n1'"),
    (["--peers", "n1=127.0.0.1"], "--peers n1: expected HOST:PORT, got '127.0.0.1'"),
    (["--peers", "n1=127.0.0.1:99999"], "the port must be 1 to 65535, got 99999"),
    (
        ["--peers", "n1=h:1,n2=n2..example:2,n3=h:3"],
        "--peers n2: 'n2..example' is not a valid host name",
    ),
    (["--peers", "n1=h:1,n1=h:2,n3=h:3"], "'n1' is given twice"),
    (["--peers", "n1=h:1,n2=h:1,n3=h:3"], "h:1 is given twice"),
    (["--peers", ""], "--peers is missing"),
    (["--data-dir", ""], "--data-dir is missing"),
    (["--listen", "nowhere"], "--listen: expected HOST:PORT, got 'nowhere'"),
    (["--advertise", "node1"], "--advertise: expected HOST:PORT, got 'node1'"),
    (["--advertise", "0.0.0.0:1"], "--advertise: 0.0.0.0:1 is a wildcard address"),
    (["--peers", "n1=h:1 n2=h:2,n3=h:3"], "--peers n1: expected HOST:PORT"),
    (["--peers", "n1=http://h:1,n2=h:2,n3=h:3"], "--peers n1: expected HOST:PORT"),
    (["--listen", ""], "--listen: the value is empty"),
    (["--restore", ""], "--restore: the value is empty"),
    (["--data-dir", '"/data'], "--data-dir: unclosed quote"),
    (["--data-dir", "/data'"], "--data-dir: unclosed quote"),
    (["--data-dir", "$HOME/kv"], "--data-dir: variables are not expanded here"),
    (["--data-dir", "${HOME}/kv"], "--data-dir: variables are not expanded here"),
    (["--data-dir", "%HOME%/kv"], "--data-dir: variables are not expanded here"),
    (["--data-dir", "`pwd`/kv"], "--data-dir: variables are not expanded here"),
    (["--data-dir", "{{ folder }}"], "--data-dir: variables are not expanded here"),
    (["--dial", "n1=h:1"], "--dial: 'n1' must be in --peers and must not be this node"),
    (["--rejoin", "--restore", "f"], "--rejoin and --restore"),
    (["--peer-tls-optional"], "--peer-tls-optional needs --peer-tls-ca"),
    (["--client-tls-ca", "f"], "--client-tls-ca: there is no file f|--client-tls-cert is missing"),
    (["--grpc-server", "h2"], "--grpc-server: expected one of nghttp2, grpcio, got 'h2'"),
    (["--client-tls-auth", "off"], "--client-tls-auth: expected one of required, optional, none"),
    (["--client-tls-auth", "none"], "--client-tls-auth has no effect, because .* without TLS"),
    (["--client-tls-auth", "required"], "--client-tls-auth has no effect, because .* without TLS"),
    (["--client-tls-close-expired"], "--client-tls-close-expired has no effect, because"),
    (["--etcd-progress-ms", "99"], "--etcd-progress-ms: expected 100 to 3600000 milliseconds"),
    (["--election-timeout-ms", "499"], "--election-timeout-ms: expected 500 to 5000 milliseconds"),
    (["--election-timeout-ms", "5001"], "--election-timeout-ms: expected 500 to .* got '5001'"),
    (["--etcd-progress-ms", "2h"], "--etcd-progress-ms: expected 100 to .* got '2h'"),
    (["--login-ttl-s", "1500ms"], "--login-ttl-s: expected 1 to .* got '1500ms'"),
    (["--state-mib", "0"], "--state-mib: expected 1 to"),
    (["--state-mib", "x"], "--state-mib: expected 1 to .* got 'x'"),
    (["--state-mib", "²"], "--state-mib: expected 1 to .* got '²'"),
    (["--config", "nowhere.toml"], "--config: cannot read nowhere.toml"),
]


@pytest.mark.parametrize(("extra", "message"), BAD, ids=[" ".join(extra) for extra, _ in BAD])
def test_a_bad_setting_is_named(extra, message):
    with pytest.raises(ConfigError, match=message):
        load([*GOOD, *extra], {})


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("colour = 1", "unknown option 'colour'"),
        ('[server]\nname = "n1"', r"unknown option 'server': remove the line \[server\]"),
        ('data-dir = "d"', r"unknown option 'data-dir' \(did you mean data_dir\?\)"),
        ('KVRAFT_DATA_DIR = "d"', r"unknown option .* \(did you mean data_dir\?\)"),
        ("name = ", "is not valid TOML"),
        pytest.param("name = " + "[" * 1_500, "nested too deeply", id="brackets"),
        pytest.param("name = " + "9" * 5_000, "too many digits", id="digits"),
        pytest.param("name = 0x" + "f" * 5_000, "too many digits", id="hexadecimal digits"),
        ("name = “n1”", 'strings need straight quotes: "n1"'),
        (b'name = "M\xfcnchen"', "is not UTF-8: save it as UTF-8"),
        ("client_tls_auth = false", "kvraft.toml: client_tls_auth: expected one of .* got False"),
        ("rejoin = 7", "kvraft.toml: rejoin: expected true or false, got 7"),
        ('cluster = "a b"', "kvraft.toml: cluster: "),
        ('audit_log = "$LOG"', "kvraft.toml: audit_log: variables are not expanded"),
        ('name =\u00a0"n1"', "NO-BREAK SPACE"),
        ('rejoin = true\r\n\u200bname = "n1"', "line 2.*ZERO WIDTH SPACE"),
        ("rejoin = True", "true or false, in lower case"),
        ("election_timeout_ms = 2s", 'needs quotes: "2s"'),
        ('[peers]\nn1 = "h:1"\nlisten = "h:2"', r"move listen above the line \[peers\]"),
        ('data_dir = ["d"]', r"data_dir takes a single value, got \['d'\]"),
    ],
)
def test_a_bad_file_is_named(tmp_path, content, message):
    file = tmp_path / "kvraft.toml"
    file.write_bytes(content if isinstance(content, bytes) else content.encode())
    with pytest.raises(ConfigError, match=message):
        load([*GOOD, "--config", str(file)], {})


def test_an_overridden_value_in_the_file_is_not_blamed(tmp_path):
    (file := tmp_path / "kvraft.toml").write_text('state_mib = "x"')
    arguments, variables = [*GOOD, "--config", str(file)], {"KVRAFT_STATE_MIB": "y"}

    with pytest.raises(ConfigError, match=r"^KVRAFT_STATE_MIB: --state-mib: .*'y'"):
        load(arguments, variables)
    with pytest.raises(ConfigError, match=r"^--state-mib: .*'z'"):
        load([*arguments, "--state-mib", "z"], variables)


@pytest.mark.parametrize(
    ("name", "given", "number"),
    [
        ("election_timeout_ms", "1.5s", 1_500),
        ("election_timeout_ms", "1500", 1_500),
        ("etcd_progress_ms", "5m", 300_000),
        ("login_ttl_s", "1h30m", 5_400),
        ("login_ttl_s", "90", 90),
    ],
)
def test_a_duration_has_a_unit_or_the_unit_of_its_name(name, given, number):
    assert getattr(load([*GOOD, SETTINGS[name].flag, given], {}), name) == number


@pytest.fixture
def client_tls(tmp_path):
    """The flags for the client CA, certificate and key."""
    for part in ("ca", "cert", "key"):
        (tmp_path / part).touch()
    return [f"--client-tls-{part}={tmp_path / part}" for part in ("ca", "cert", "key")]


def test_client_certificates_are_required_and_may_expire_by_default(client_tls):
    config = load([*GOOD, *client_tls], {})
    assert config.grpc_server == "nghttp2"
    assert (config.client_tls_auth, config.client_tls_close_expired) == ("required", False)


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--grpc-server grpcio --client-tls-auth optional", "grpcio either requires"),
        ("--grpc-server grpcio --client-tls-close-expired", "grpcio cannot close"),
        ("--client-tls-auth none --client-tls-close-expired", "no certificate that could expire"),
    ],
)
def test_tls_settings_that_cannot_be_honoured_are_refused(client_tls, flags, message):
    with pytest.raises(ConfigError, match=message):
        load([*GOOD, *client_tls, *flags.split()], {})


@pytest.mark.parametrize("server", ["nghttp2", "grpcio"])
def test_a_client_ca_is_needed_only_to_verify_clients(client_tls, server):
    flags = [*GOOD, *client_tls[1:], "--grpc-server", server]
    files = load([*flags, "--client-tls-auth", "none"], {}).client_tls
    assert files.ca == files.cert
    with pytest.raises(ConfigError, match="--client-tls-ca is missing"):
        load(flags, {})


def test_tls_needs_files_that_exist(tmp_path):
    files = {part: tmp_path / part for part in ("ca", "cert", "key")}
    flags = [*GOOD]
    for part, path in files.items():
        path.write_text("pem")
        flags += [f"--peer-tls-{part}", str(path)]

    assert load(flags, {}).peer_tls.cert == str(files["cert"])

    files["key"].unlink()
    with pytest.raises(ConfigError, match="--peer-tls-key: there is no file"):
        load(flags, {})


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("--listen 127.0.0.1:9", "--http-listen 127.0.0.1:9"),
        ("--peer-listen 127.0.0.1:9", "--http-listen *:9"),
        ("--http-listen 127.0.0.1:9", "--metrics-listen *:9"),
        ("--listen h:1", "--peer-listen h:1"),
        ("--listen *:9 --advertise h:9", "--peer-listen 127.0.0.1:9"),
    ],
)
def test_each_port_has_one_purpose(one, other):
    words = ["--name", "n1", "--data-dir", "d", "--peers", "n1=h:1,n2=h:2,n3=h:3"]
    taken = f"{other.split()[0]}: .* is already used by {one.split()[0]} .*; give another port"
    with pytest.raises(ConfigError, match=taken):
        load([*words, *one.split(), *other.split()], {})
    for apart in ("--listen a:9 --peer-listen b:9", "--listen [::1]:9 --peer-listen 0.0.0.0:9"):
        assert load([*words, *apart.split()], {}).peer_listen.port == 9


def test_http_is_optional():
    words = ["--name", "n1", "--data-dir", "d", "--peers", "n1=h:1,n2=h:2,n3=h:3"]

    assert load([*words, "--http-listen", "*:9"], {}).http_listen.port == 9
    assert load([*words, "--metrics-listen", "*:9"], {}).metrics_listen.port == 9
    assert load(words, {"KVRAFT_HTTP_LISTEN": ""}).http_listen is None


@pytest.mark.parametrize("empty", ["", " ", '""'])
@pytest.mark.parametrize(
    ("name", "value"), [("audit_log", '"a.log"'), ("listen", '"127.0.0.1:9"'), ("rejoin", "false")]
)
def test_an_empty_variable_does_not_erase_a_setting_of_the_file(tmp_path, name, value, empty):
    (file := tmp_path / "node.toml").write_text(f"{name} = {value}")
    words, variable = ["--single", "--data-dir=d"], f"KVRAFT_{name.upper()}"
    flag = f"--{name.replace('_', '-')}={value}"

    with pytest.raises(ConfigError, match=f"{variable} is empty, .* {name} in .*node.toml"):
        load([*words, f"--config={file}"], {variable: empty})
    assert load([*words, f"--config={file}", flag], {variable: empty}) == load([*words, flag], {})
    assert load(words, {variable: empty}) == load(words, {})

"""Members of a Patroni cluster, each with its PostgreSQL."""

import json
import os
import secrets
import signal
import subprocess
from contextlib import closing, suppress
from http.client import HTTPConnection

import yaml

from tests.compat import manual
from tests.compat.programs import LIMIT_S, addresses, environment
from tests.harness.commands import captured
from tests.harness.waiting import until
from tests.support.frameworks import postgres_programs

TTL_S = 20
"""The shortest leader lease that Patroni accepts."""
LOGIN = {"username": "patroni", "password": secrets.token_hex()}


class Member:
    """A Patroni process and its PostgreSQL server."""

    def __init__(self, name, folder, programs, store, login):
        self.name, self._folder, self._programs = name, folder, programs
        self._address, self._api = addresses(2)
        self._password = folder.joinpath("password").read_text()
        users = {"superuser": "admin", "replication": "replicator"}
        shown = yaml.safe_load(manual.example("docs/patroni.md", "yaml", store))
        settings = {
            "scope": "shop",
            "name": name,
            "etcd3": {"hosts": shown["etcd3"]["hosts"], **login},
            "restapi": {"listen": self._api, "connect_address": self._api},
            "watchdog": {"mode": "off"},
            "bootstrap": {
                "dcs": {"ttl": TTL_S, "loop_wait": 2, "retry_timeout": 9},
                "initdb": ["no-sync", "no-locale", "data-checksums"],
            },
            "postgresql": {
                "bin_dir": str(postgres_programs.programs()),
                "data_dir": str(folder / name),
                "pgpass": str(folder / f"{name}.pgpass"),
                "listen": self._address,
                "connect_address": self._address,
                "use_pg_rewind": True,
                "basebackup": [{"checkpoint": "fast"}],
                "authentication": {
                    role: {"username": user, "password": self._password}
                    for role, user in users.items()
                },
                "pg_hba": [f"host {each} all 127.0.0.1/32 md5" for each in ("all", "replication")],
                "parameters": {"fsync": "off", "unix_socket_directories": ""},
            },
        }
        self.settings = folder / f"{name}.yml"
        self.settings.write_text(json.dumps(settings))

    def start(self):
        with self._folder.joinpath(f"{self.name}.log").open("ab") as log:
            self.process = subprocess.Popen(
                [self._programs / "patroni", f"{self.name}.yml"],
                cwd=self._folder,
                env=environment(),
                stdout=log,
                stderr=log,
                **postgres_programs.unprivileged(self._folder),
            )

    def crash(self):
        self.process.kill()
        self.process.wait()
        pid_file = self._folder / self.name / "postmaster.pid"
        with suppress(FileNotFoundError, ProcessLookupError):
            os.kill(abs(int(pid_file.read_text().split()[0])), signal.SIGQUIT)
            until(lambda: not pid_file.exists())

    def would_start_paused(self):
        """Return whether the saved configuration, which applies in an empty store, has a pause."""
        saved = self._folder / self.name / "patroni.dynamic.json"
        return bool(json.loads(saved.read_text()).get("pause"))

    def log(self):
        return self._folder.joinpath(f"{self.name}.log").read_text(errors="replace")

    def control(self, *arguments):
        """Run patronictl, and return its output."""
        command = [self._programs / "patronictl", "-c", self.settings]
        return subprocess.check_output([*command, *arguments], env=environment(), text=True)

    def query(self, statement):
        """Return the result, or None if the statement fails."""
        url = f"postgresql://admin@{self._address}/postgres?connect_timeout=5"
        done = captured(
            [postgres_programs.programs() / "psql", "-XAqt", "-c", statement, url],
            env=environment(PGPASSWORD=self._password),
        )
        return None if done.returncode else done.stdout.strip()

    def is_primary(self):
        return self.query("select pg_is_in_recovery()") == "f"

    def answers(self):
        """Return whether Patroni's own API reports a running PostgreSQL."""
        with suppress(OSError), closing(HTTPConnection(self._api, timeout=LIMIT_S)) as connection:
            connection.request("GET", "/health")
            return connection.getresponse().status == 200
        return False

    def knows_failsafe_members(self, members):
        with closing(HTTPConnection(self._api, timeout=LIMIT_S)) as connection:
            connection.request("GET", "/failsafe")
            response = connection.getresponse()
            known = json.load(response) if response.status == 200 else {}
        return known.keys() == {each.name for each in members}


def replicate_a_row(primary, replica, count):
    """Wait until the pair has these roles, and until both servers have `count` rows."""
    until(primary.is_primary, LIMIT_S)
    assert primary.query("create table if not exists t (n int); insert into t values (1)") == ""
    until(lambda: replica.query("select count(*) from t") == str(count), LIMIT_S)

    def roles():
        listed = json.loads(primary.control("list", "--format", "json"))
        return {each["Member"]: (each["Role"], each["State"]) for each in listed}

    expected = {primary.name: ("Leader", "running"), replica.name: ("Replica", "streaming")}
    until(lambda: roles() == expected, LIMIT_S)

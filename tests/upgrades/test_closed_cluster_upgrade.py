"""A cluster of a release with users, credentials and etcd leases is upgraded under load."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import NamedTuple

import grpc
import pytest
import trustme

from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.etcd import auth_pb2, auth_pb2_grpc, kv_pb2, kv_pb2_grpc, lease_pb2, lease_pb2_grpc
from kvraft_client import Client, PermissionDenied, Unauthenticated
from tests.harness.cluster import Cluster, Node
from tests.harness.releases import LAST_RELEASE
from tests.harness.tiers import cases_in, long_cases
from tests.harness.waiting import LIMIT_S, until
from tests.support.processes.traffic import Traffic
from tests.support.processes.upgrades import VERSIONS

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

PASSWORD = "correct horse"
LEASE_TTL_S = 3_600


class Rights(NamedTuple):
    """The user that a credential identifies, and the probes that the user passes."""

    user: str
    roles: tuple[str, ...]
    allowed: str


APP = ("app",), "read app/, write app/"
SHOP = ("operator", "shop"), "read shop/, write shop/, read app/, hash"
EVERYTHING = "read shop/, write shop/, read app/, write app/, hash, users"
EXPECTED = {
    "administrator's token": Rights("admin", ("admin",), EVERYTHING),
    "token": Rights("ann", *APP),
    "expiring token": Rights("ann", *APP),
    "password": Rights("ann", *APP),
    "login token": Rights("ann", *APP),
    "common name": Rights("ann", *APP),
    "DNS name": Rights("ann", *APP),
    "root's password": Rights("root", ("root",), EVERYTHING),
    "etcd password": Rights("patroni", *SHOP),
    "etcd login token": Rights("patroni", *SHOP),
    "etcd common name": Rights("patroni", *SHOP),
    "etcd DNS name": None,
    "revoked token": None,
    "disabled user's token": None,
    "unknown certificate": None,
    "nothing": None,
}


@pytest.fixture(params=["1.0", *cases_in("release", [LAST_RELEASE])])
def machines(request, tmp_path):
    with Cluster(tmp_path, release=request.param) as cluster:
        yield cluster


class Site:
    """A cluster with TLS, whose clients may present a certificate."""

    def __init__(self, machines: Cluster, stack: ExitStack) -> None:
        self.machines, self._stack = machines, stack
        self._authority, folder = trustme.CA(), machines.folder
        self.ca = self._authority.cert_pem.bytes()
        self.options = ["--client-tls-auth", "optional"]
        for part, pem in (self.certificate("node", "127.0.0.1") | {"ca": self.ca}).items():
            (folder / part).write_bytes(pem)
            self.options += [f"--client-tls-{part}", str(folder / part)]
        for machine in machines:
            machine.start(*self.options)
        self.endpoints = machines.endpoints
        self.admin = self.client(self.endpoints)
        self.credentials: dict[str, dict[str, object]] = {}

    def certificate(self, common_name: str, *names: str) -> dict[str, bytes]:
        names = names or ("127.0.0.1",)  # cryptography requires a name; no user has this one
        issued = self._authority.issue_cert(*names, common_name=common_name)
        return {"cert": issued.cert_chain_pems[0].bytes(), "key": issued.private_key_pem.bytes()}

    def client(self, endpoints: str, **credential) -> Client:
        client = Client(endpoints, ca=self.ca, timeout=LIMIT_S, **credential)
        return self._stack.enter_context(client)

    def channel(self, machine: Node) -> grpc.Channel:
        channel = grpc.secure_channel(machine.endpoint, grpc.ssl_channel_credentials(self.ca))
        return self._stack.enter_context(channel)

    def replace(self, name: str, release: str | None) -> None:
        """Restart a node with other code, and wait until it serves."""
        machine = self.machines[name]
        machine.stop()
        machine.release = release
        machine.start(*self.options)
        self.client(machine.endpoint, **self.credentials["token"]).get("app/k")

    def versions(self) -> set[int | None]:
        return {each.command_version for each in self.admin.status(timeout=LIMIT_S)}

    def check_rights(self, name: str) -> None:
        def probe(credential: dict[str, object]) -> Rights | None:
            endpoint = self.machines[name].endpoint
            with Client(endpoint, ca=self.ca, timeout=LIMIT_S, **credential) as kv:
                return rights_of(kv)

        with ThreadPoolExecutor(4) as pool:
            found = pool.map(probe, self.credentials.values())
            assert dict(zip(self.credentials, found, strict=True)) == EXPECTED, name


def rights_of(kv: Client) -> Rights | None:
    probes = {
        "read shop/": lambda: kv.get("shop/k"),
        "write shop/": lambda: kv.put("shop/k", "v"),
        "read app/": lambda: kv.get("app/k"),
        "write app/": lambda: kv.put("app/k", "v"),
        "hash": kv.state_hash,
        "users": kv.access.users,
    }
    allowed = []
    for name, probe in probes.items():
        try:
            probe()
        except Unauthenticated:
            return None
        except PermissionDenied:
            continue
        allowed.append(name)
    caller = kv.access.whoami()
    return Rights(caller.user, tuple(sorted(caller.roles)), ", ".join(allowed))


def add_etcd_users(auth: auth_pb2_grpc.AuthStub) -> None:
    for user, role in (("root", "root"), ("patroni", "shop")):
        auth.UserAdd(auth_pb2.AuthUserAddRequest(name=user, password=PASSWORD), LIMIT_S)
        auth.RoleAdd(auth_pb2.AuthRoleAddRequest(name=role), LIMIT_S)
        auth.UserGrantRole(auth_pb2.AuthUserGrantRoleRequest(user=user, role=role), LIMIT_S)
    auth.UserGrantRole(auth_pb2.AuthUserGrantRoleRequest(user="patroni", role="operator"), LIMIT_S)
    for kind, prefix in (("READWRITE", b"shop"), ("READ", b"app")):
        permission = {"permType": kind, "key": prefix + b"/", "range_end": prefix + b"0"}
        request = auth_pb2.AuthRoleGrantPermissionRequest(name="shop", perm=permission)
        auth.RoleGrantPermission(request, LIMIT_S)


def close(site: Site) -> None:
    """Create users through both APIs, switch access control on, and log in."""
    until(lambda: site.versions() == {VERSIONS[site.machines.release]})
    access, auth = site.admin.access, auth_pb2_grpc.AuthStub(site.channel(site.machines["n1"]))
    add_etcd_users(auth)
    access.set_role("app", "read,write app/")
    access.add_user("admin", roles="admin")
    access.add_user("ann", roles="app", certificate_names=["ann", "ann.example"])
    access.set_password("ann", PASSWORD)
    access.add_user("gone", roles="app")
    revoked = access.create_token("ann")
    access.revoke_token(revoked.id)
    site.credentials = credentials = {
        "administrator's token": {"token": access.create_token("admin").secret},
        "token": {"token": access.create_token("ann").secret},
        "expiring token": {"token": access.create_token("ann", ttl=LEASE_TTL_S).secret},
        "password": {"user": "ann", "password": PASSWORD},
        "common name": site.certificate("ann"),
        "DNS name": site.certificate("host", "ann.example"),
        "root's password": {"user": "root", "password": PASSWORD},
        "etcd password": {"user": "patroni", "password": PASSWORD},
        "etcd common name": site.certificate("patroni"),
        "etcd DNS name": site.certificate("host", "patroni"),
        "revoked token": {"token": revoked.secret},
        "disabled user's token": {"token": access.create_token("gone").secret},
        "unknown certificate": site.certificate("host"),
        "nothing": {},
    }
    access.update_user("gone", enabled=False)
    site.admin = site.client(site.endpoints, **credentials["administrator's token"])
    for machine in site.machines:
        access = site.client(machine.endpoint).access
        until(lambda access=access: all("itself" in it for it in access.status().obstacles))
    site.admin.access.set_mode("on")
    until(lambda: site.client(site.machines["n1"].endpoint).access.whoami().mode == "on")
    login = auth_pb2.AuthenticateRequest(name="patroni", password=PASSWORD)
    credentials["etcd login token"] = {"token": auth.Authenticate(login, LIMIT_S).token}
    ann = site.client(site.endpoints, **credentials["password"])
    credentials["login token"] = {"token": ann.access.token()}


class EtcdLease:
    """A lease with one key, used through etcd's API with the login token of the release."""

    def __init__(self, site: Site, key: bytes) -> None:
        self._site, self._key = site, key
        token = site.credentials["etcd login token"]["token"]
        self._call = {"timeout": LIMIT_S, "metadata": [("token", token)], "wait_for_ready": True}
        leases, keys = self._stubs("n1")
        self._id = leases.LeaseGrant(lease_pb2.LeaseGrantRequest(TTL=LEASE_TTL_S), **self._call).ID
        keys.Put(kv_pb2.PutRequest(key=key, lease=self._id), **self._call)

    def _stubs(self, name: str) -> tuple[lease_pb2_grpc.LeaseStub, kv_pb2_grpc.KVStub]:
        channel = self._site.channel(self._site.machines[name])
        return lease_pb2_grpc.LeaseStub(channel), kv_pb2_grpc.KVStub(channel)

    def renew(self, name: str) -> None:
        request = lease_pb2.LeaseKeepAliveRequest(ID=self._id)
        (renewed,) = self._stubs(name)[0].LeaseKeepAlive(iter([request]), **self._call)
        assert (renewed.TTL, self.leases_of_key(name)) == (LEASE_TTL_S, [self._id])

    def revoke(self, name: str) -> None:
        self._stubs(name)[0].LeaseRevoke(lease_pb2.LeaseRevokeRequest(ID=self._id), **self._call)

    def leases_of_key(self, name: str) -> list[int]:
        found = self._stubs(name)[1].Range(kv_pb2.RangeRequest(key=self._key), **self._call)
        return [each.lease for each in found.kvs]


@pytest.mark.tier("release")
def test_no_write_is_lost_and_every_credential_keeps_its_rights(machines):
    with ExitStack() as stack:
        site = Site(machines, stack)
        close(site)
        lease = EtcdLease(site, b"shop/leader")
        directory = site.admin.access.users(), site.admin.access.roles()
        site.check_rights("n1")
        writer = site.credentials["administrator's token"]
        traffic = Traffic(site.endpoints, pause_s=0.5, ca=site.ca, **writer)
        stack.callback(traffic.end)

        site.replace("n1", None)
        site.admin.transfer_leadership("n1")
        site.replace("n2", None)
        site.check_rights("n2")
        lease.renew("n2")
        site.replace("n1", machines.release)  # a node can go back until the switch
        lease.renew("n1")
        site.replace("n1", None)
        assert site.versions() == {VERSIONS[site.machines.release]}
        assert site.admin.state_hash().is_equal

        site.replace("n3", None)
        until(lambda: site.versions() == {NEWEST_VERSION})
        site.check_rights("n3")
        lease.renew("n3")
        assert (site.admin.access.users(), site.admin.access.roles()) == directory
        lease.revoke("n1")
        assert lease.leases_of_key("n2") == []
        traffic.judge(site.admin)


@pytest.mark.parametrize("release", [*cases_in("release", ["0.5"]), *long_cases(["0.6"])])
def test_every_credential_of_an_earlier_release_keeps_its_rights(tmp_path, release):
    with Cluster(tmp_path, release=release) as machines, ExitStack() as stack:
        site = Site(machines, stack)
        close(site)
        lease = EtcdLease(site, b"shop/leader")
        machines.kill()
        for machine in machines:
            machine.release = None
            machine.start(*site.options)
        until(lambda: site.versions() == {NEWEST_VERSION})
        site.check_rights("n3")
        lease.renew("n3")


def test_a_voter_that_is_restarted_alone_with_the_new_code_serves_serializable_reads(machines):
    machines.start()
    alone = machines["n1"]
    with alone.client() as kv:
        kv.put("k", "old")
        kv.get("k")
    for machine in machines:  # a clean stop saves the commit index
        machine.stop()
    alone.release = None
    alone.start()

    with alone.client() as kv:
        assert kv.get("k", consistency="serializable").value == b"old"

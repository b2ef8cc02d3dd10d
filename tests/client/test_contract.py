"""Tables that must match the protos, and the public names."""

import dataclasses
import inspect

import pytest
from google.protobuf.descriptor import MethodDescriptor

import kvraft_client
from kvraft.v1 import (
    access_pb2,
    backlog_pb2,
    cluster_pb2,
    kv_pb2,
    lease_pb2,
    lock_pb2,
    session_pb2,
    watch_pb2,
)
from kvraft_client import errors
from kvraft_client._wire import rpc

METHODS = [each for each in vars(rpc).values() if isinstance(each, rpc.Method)]


def described(path):
    service, _, method = path.lstrip("/").rpartition("/")
    for module in (
        kv_pb2,
        lease_pb2,
        lock_pb2,
        cluster_pb2,
        session_pb2,
        watch_pb2,
        access_pb2,
        backlog_pb2,
    ):
        found = module.DESCRIPTOR.services_by_name.get(service.removeprefix("kvraft.v1."))
        if found is not None:
            return found.FindMethodByName(method)
    return None


@pytest.mark.parametrize("method", METHODS, ids=lambda method: method.path)
def test_the_table_of_methods_matches_the_protos(method):
    found = described(method.path)

    assert isinstance(found, MethodDescriptor)
    assert found.input_type is method.request.DESCRIPTOR
    assert found.output_type is method.response.DESCRIPTOR
    assert found.client_streaming is method.requests_stream
    assert found.server_streaming is method.responses_stream


def test_only_repeatable_methods_are_marked_as_such():
    repeatable = {m.path.rpartition("/")[2] for m in METHODS if m.effect is not rpc.Effect.MUTATION}

    assert repeatable == {
        "Get",
        "List",
        "History",
        "ListDeadLetters",
        "ListRuns",
        "KeepAlive",
        "Describe",
        "Status",
        "Snapshot",
        "ReadLog",
        "StateHash",
        "Limits",
        "Members",
        "AddMembers",
        "ReplaceMember",
        "RaiseRevision",
        "ListInvariants",
        "ListGuards",
        "Contention",
        "Acquire",
        "Confirm",
        "Release",
        "CheckFence",
        "Open",
        "Close",
        "Resolve",
        "Watch",
        "WatchMembers",
        "Login",
        "WhoAmI",
        "ListUsers",
        "ListRoles",
        "ListQuotas",
        "ListRefusals",
        "AccessStatus",
        "CheckAccess",
    }


@pytest.mark.parametrize(
    ("kind", "names"),
    [
        (
            "Entry",
            "key value version mod_revision create_revision lease_id value_omitted",
        ),
        ("CasResult", "swapped entry unmet"),
        ("Unmet", "clause mismatched entries entries_omitted"),
    ],
)
def test_stored_results_keep_the_fields_of_version_0_1(kind, names):
    """As `dataclasses.asdict` gives them; what is new stands beside the fields."""
    fields = dataclasses.fields(getattr(kvraft_client, kind))
    assert [each.name for each in fields] == names.split()


def test_every_error_has_an_outcome_and_is_exported():
    kinds = [
        each
        for each in vars(errors).values()
        if inspect.isclass(each) and issubclass(each, errors.KvraftError)
    ]
    for kind in kinds:
        assert kind.__name__ in kvraft_client.__all__
        assert kind.__name__ in errors.__doc__
        expected = "NOT_APPLIED" if issubclass(kind, errors.NotApplied) else "UNKNOWN"
        assert kind.outcome == expected


def test_public_names_are_sorted_and_exist():
    assert list(kvraft_client.__all__) == sorted(kvraft_client.__all__)
    assert all(hasattr(kvraft_client, name) for name in kvraft_client.__all__)


def test_both_clients_have_the_same_names_and_parameters():
    def surface(kind):
        return {
            name: [
                (p.name, p.kind, p.default) for p in inspect.signature(member).parameters.values()
            ]
            for name, member in inspect.getmembers(kind, inspect.isfunction)
            if not name.startswith("_")
        }

    pairs = [
        (kvraft_client.Client, kvraft_client.AsyncClient),
        (kvraft_client.Lease, kvraft_client.AsyncLease),
        (kvraft_client.Transaction, kvraft_client.AsyncTransaction),
        (kvraft_client.Watch, kvraft_client.AsyncWatch),
    ]
    for sync, other in pairs:
        assert surface(sync) == surface(other)
        assert surface(sync)

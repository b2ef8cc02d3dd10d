"""The method table is complete, and agrees with the proto files."""

from dataclasses import FrozenInstanceError, replace

import pytest
import pytest_asyncio
from google.protobuf.descriptor_pool import Default

from kvraft.api.common.errors import CallError
from kvraft.api.common.requirements import ADMIN
from kvraft.api.etcd.errors import NO_CONNECTION
from kvraft.api.execution.methods import STREAM, TASK, MethodSpec, path_of
from kvraft.core.format.commands import Outcome, Reason
from kvraft.replica.writes.traits import TRAITS, traits_of
from tests.support.nodes.closed_node import closed_node
from tests.support.nodes.samples import sample

pytestmark = pytest.mark.asyncio
PUT = "/kvraft.v1.KVService/Put"


@pytest_asyncio.fixture
async def methods():
    async with closed_node() as closed:
        yield {**closed.services.methods, **closed.services.etcd.methods}


async def test_every_method_of_a_served_service_has_a_row(methods):
    services = {Default().FindServiceByName(path.split("/")[1]) for path in methods}
    assert {path_of(method) for each in services for method in each.methods} == methods.keys()


async def test_no_two_methods_share_an_http_path(methods):
    paths = [path for each in methods.values() for path in each.http_paths]
    assert len(paths) == len(set(paths))


async def test_only_a_single_etcd_write_is_sent_to_another_node_when_there_is_no_quorum(methods):
    error = CallError(Reason.NO_QUORUM, Outcome.NOT_APPLIED, "")
    resent = {it.descriptor.name for it in methods.values() if it.translate(error) == NO_CONNECTION}
    accounts = {
        *("AuthEnable", "AuthDisable", "UserAdd", "UserDelete", "UserChangePassword"),
        *("UserGrantRole", "UserRevokeRole", "RoleAdd", "RoleDelete"),
        *("RoleGrantPermission", "RoleRevokePermission"),
    }
    assert resent == accounts | {
        "Put",
        "DeleteRange",
        "Txn",
        "Compact",
        "LeaseGrant",
        "LeaseRevoke",
        "ImportKeys",
        "RenewLeases",
    }


async def test_a_row_names_the_command_that_its_function_submits(methods):
    named = [each for each in methods.values() if each.command is not None]
    assert {each.is_shed for each in named} == {True, False}
    for each in named:
        command = each.function(each.request(**sample(each.path, 1))).command
        assert traits_of(command) == TRAITS[each.command], each.name


async def test_a_row_must_state_a_right_that_will_be_checked(methods):
    put = methods[PUT]
    with pytest.raises(TypeError):
        MethodSpec(put.descriptor, put.function, TASK, sizes=put.sizes)
    with pytest.raises(ValueError, match=put.name):
        replace(put, right=ADMIN)
    with pytest.raises(FrozenInstanceError):
        put.right = ADMIN


async def test_a_row_must_agree_with_the_proto_file(methods):
    with pytest.raises(ValueError, match=methods[PUT].name):
        replace(methods[PUT], kind=STREAM)

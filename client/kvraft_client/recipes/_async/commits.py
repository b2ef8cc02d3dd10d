"""Commits a handler's operations together with the removal of its item or message."""

from collections.abc import Iterable

from kvraft_client import AsyncTransaction, operations
from kvraft_client.conditions import Condition
from kvraft_client.errors import ConditionFailed
from kvraft_client.operations import Operation
from kvraft_client.recipes.toolkit import clause_count


async def commit_if(
    transaction: AsyncTransaction, when: Condition, changes: Iterable[Operation]
) -> bool:
    """Commit operations in a new transaction, or return False if `when` is false.

    Raises:
        ConditionFailed: `when` is true, but a condition that the operations require is false.
    """
    try:
        async with transaction:
            transaction.write(operations.txn(when=when), *changes)
    except ConditionFailed as error:
        if error.clause >= clause_count(when):
            raise
        return False
    return True

"""The results of `kv.outcome`, which looks up a mutation by its request ID."""

from kvraft_client._frozen import Frozen
from kvraft_client._results.base import set_public_paths
from kvraft_client._results.keys import Entry
from kvraft_client._results.leases import LeaseGrant
from kvraft_client._results.writes import CasResult, TxnResult, Unmet, UpdateResult

Reply = Entry | UpdateResult | TxnResult | CasResult | LeaseGrant | int
"""The result of a mutation. A put returns an entry, a delete or a lease revocation returns the
number of deleted keys, and other mutations return a result object.
"""


class Applied(Frozen):
    """A result of `outcome`: the mutation was applied exactly once. Always truthy.

    Attributes:
        result: The mutation's result, or None for a mutation without a result.
        revision: The store's revision after the mutation.
        reply_omitted: Parts of the result were too large to store. Read the keys at `revision`
            instead.
    """

    result: Reply | None
    revision: int
    reply_omitted: bool = False


class Refused(Frozen):
    """A result of `outcome`: the store rejected the mutation, or its condition was false and no
    operation ran, as in a commit that had a conflict. Nothing changed. Always falsy.

    Attributes:
        reason: The machine-readable reason, such as CONFLICT or CONDITION.
        message: A description of the reason.
        current: For a failed compare-and-set, the entry that the store found.
        unmet: For a false condition, the false clause and the entries involved.
    """

    reason: str
    message: str
    current: Entry | None = None
    unmet: Unmet | None = None

    def __bool__(self) -> bool:
        return False


class NeverApplied(Frozen):
    """A result of `outcome`: the mutation was not applied, and the store will reject any delayed
    copy of the request. Always falsy.
    """

    def __bool__(self) -> bool:
        return False


Fate = Applied | Refused | NeverApplied
"""The final outcome of a mutation."""


set_public_paths(Applied, Refused, NeverApplied)

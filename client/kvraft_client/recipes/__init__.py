"""Common coordination patterns, each small enough to read, copy and adapt.

Each recipe has two classes: for example, `Seats` takes a `Client` and `AsyncSeats` takes an
`AsyncClient`. With the other client, a method that calls the store raises `TypeError`, but a method
that only builds an operation works.

A recipe stores its data in readable keys under a prefix of your choice, which
`kvraft list --prefix` shows. The pages in docs/recipes state the guarantees of each recipe.

To adapt a recipe, copy the file that `inspect.getfile(Seats)` names. It imports only public names,
including those of `kvraft_client.recipes.toolkit`, and other files of the recipes. Those files are
internal, so copy them too.

Besides the errors listed for it, every method that calls the store can raise the client's usual
errors, such as `Unavailable` and `OutcomeUnknown`.
"""

from kvraft_client.recipes._async.accounts import AsyncAccounts
from kvraft_client.recipes._async.bookings import AsyncBookings
from kvraft_client.recipes._async.daily_job import AsyncDailyJob
from kvraft_client.recipes._async.fenced_row import AsyncFencedRow
from kvraft_client.recipes._async.outbox import AsyncOutbox
from kvraft_client.recipes._async.partitions import AsyncPartitions
from kvraft_client.recipes._async.queue import AsyncQueue
from kvraft_client.recipes._async.quota import AsyncQuota
from kvraft_client.recipes._async.rate_limiter import AsyncRateLimiter
from kvraft_client.recipes._async.reservations import AsyncReservations
from kvraft_client.recipes._async.saga import AsyncSaga, AsyncStep
from kvraft_client.recipes._async.seats import AsyncSeats
from kvraft_client.recipes._async.token_pool import AsyncTokenPool
from kvraft_client.recipes._async.work_queue import AsyncWorkQueue
from kvraft_client.recipes._sync.accounts import Accounts
from kvraft_client.recipes._sync.bookings import Bookings
from kvraft_client.recipes._sync.daily_job import DailyJob
from kvraft_client.recipes._sync.fenced_row import FencedRow
from kvraft_client.recipes._sync.outbox import Outbox
from kvraft_client.recipes._sync.partitions import Partitions
from kvraft_client.recipes._sync.queue import Queue
from kvraft_client.recipes._sync.quota import Quota
from kvraft_client.recipes._sync.rate_limiter import RateLimiter
from kvraft_client.recipes._sync.reservations import Reservations
from kvraft_client.recipes._sync.saga import Saga, Step
from kvraft_client.recipes._sync.seats import Seats
from kvraft_client.recipes._sync.token_pool import TokenPool
from kvraft_client.recipes._sync.work_queue import WorkQueue
from kvraft_client.recipes.dead_item import DeadItem
from kvraft_client.recipes.effects import Abort, Effect
from kvraft_client.recipes.queue_item import QueueItem
from kvraft_client.recipes.rows import RowNotFound

__all__ = [
    "Abort",
    "Accounts",
    "AsyncAccounts",
    "AsyncBookings",
    "AsyncDailyJob",
    "AsyncFencedRow",
    "AsyncOutbox",
    "AsyncPartitions",
    "AsyncQueue",
    "AsyncQuota",
    "AsyncRateLimiter",
    "AsyncReservations",
    "AsyncSaga",
    "AsyncSeats",
    "AsyncStep",
    "AsyncTokenPool",
    "AsyncWorkQueue",
    "Bookings",
    "DailyJob",
    "DeadItem",
    "Effect",
    "FencedRow",
    "Outbox",
    "Partitions",
    "Queue",
    "QueueItem",
    "Quota",
    "RateLimiter",
    "Reservations",
    "RowNotFound",
    "Saga",
    "Seats",
    "Step",
    "TokenPool",
    "WorkQueue",
]

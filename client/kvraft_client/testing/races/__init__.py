"""The race finder, which runs functions in every order of their steps.

The store is linearizable, so a race through it is only an order of calls and of the code between
them. `steps` defines these steps, `search` enumerates their orders, `reduction` skips equivalent
orders, and `run` executes one order. The real client runs on the threads and the event loop of
`scheduler` and `loop`, and reaches `store` through `channels`, where each call waits for its turn.
"""

from kvraft_client.testing.races.errors import RaceFound, SearchError
from kvraft_client.testing.races.scenario import Race
from kvraft_client.testing.races.search import Search, find_races

__all__ = ["Race", "RaceFound", "Search", "SearchError", "find_races"]

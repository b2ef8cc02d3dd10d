"""Re-exports `TextError` from its former module, so that pickles from version 0.1 still load."""

from kvraft_client.text import TextError

__all__ = ["TextError"]

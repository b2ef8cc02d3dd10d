"""Long limits for the client's single steps, for tests that count attempts or need a status."""

from kvraft_client import Client
from kvraft_client.policy.retry import Attempts, RetrySettings

STATUS_S = 60.0


def be_patient(monkeypatch) -> None:
    """Give each attempt, probe and login all the time of its call, and a status request a minute.

    The usual limits of 1 to 3 s expire when a busy machine pauses the test, and cause a retry.
    """

    def left_s(attempts, now, *_, **__):
        return max(0.0, attempts.deadline - now)

    monkeypatch.setattr(RetrySettings, "attempt_limit", lambda _self, _effect, left_s: left_s)
    monkeypatch.setattr(Attempts, "probe_limit", left_s)
    monkeypatch.setattr(Attempts, "login_limit", left_s)
    monkeypatch.setitem(Client.status.__kwdefaults__, "timeout", STATUS_S)

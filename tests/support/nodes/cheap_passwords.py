"""Password hashes for tests. A real hash takes a quarter of a second."""

from kvraft.api.access.passwords import Cost, Passwords

CHEAP = Cost(log_n=1, r=1, p=1)


def use_cheap_passwords(services):
    services.logins.passwords = Passwords(CHEAP)

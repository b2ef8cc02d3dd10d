"""A client's settings: endpoints, timeouts, TLS and credentials."""

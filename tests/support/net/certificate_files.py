"""TLS files for tests in which a node and its clients share one certificate."""

import trustme


def certificates(folder):
    """Return the paths `ca`, `cert` and `key`, which suit both the node and its clients."""
    authority = trustme.CA()
    issued = authority.issue_cert("127.0.0.1")
    parts = {
        "ca": authority.cert_pem,
        "cert": issued.cert_chain_pems[0],
        "key": issued.private_key_pem,
    }
    for part, blob in parts.items():
        blob.write_to_path(folder / part)
    return {part: str(folder / part) for part in parts}

"""A client rereads its TLS files for each new connection."""

import os
import threading

import grpc
import pytest
import trustme

from kvraft_client._config.tls_files import TlsFiles
from tests.harness.relay import Relay
from tests.support.client.fixtures import connect_on_both_streams

connect = connect_on_both_streams("slow")
OLD, NEW = trustme.CA(), trustme.CA()


def write(folder, authority, *parts):
    """Write the named files of a client of `authority`, and return the paths of all."""
    issued = authority.issue_cert("client")
    blobs = {
        "ca": authority.cert_pem,
        "cert": issued.cert_chain_pems[0],
        "key": issued.private_key_pem,
    }
    for part in parts or blobs:
        blobs[part].write_to_path(folder / part)
    return {part: folder / part for part in blobs}


def node_of(start, authority):
    issued = authority.issue_cert("127.0.0.1")
    pair = issued.private_key_pem.bytes(), issued.cert_chain_pems[0].bytes()
    return start(credentials=grpc.ssl_server_credentials([pair], authority.cert_pem.bytes(), True))


@pytest.mark.tier("slow")
@pytest.mark.parametrize("files", ["replaced", "deleted"])
def test_a_new_connection_uses_the_latest_good_files(start, connect, tmp_path, files):
    before, after = node_of(start, OLD), node_of(start, NEW if files == "replaced" else OLD)
    with Relay(before.endpoint) as relay:
        kv = connect(relay, timeout=30, sessions=False, **write(tmp_path, OLD))
        kv.put("k", "1")
        for path in write(tmp_path, NEW).values():
            if files == "deleted":
                path.unlink()
        relay.lead_to(after.endpoint)

        kv.put("k", "2")

    assert after.store.entries[b"k"].value == b"2"


@pytest.mark.parametrize("damage", ["empty", "cut off", "only the certificate is new"])
def test_unusable_files_leave_the_last_good_ones_until_they_are_repaired(tmp_path, damage):
    files = TlsFiles(**write(tmp_path, OLD))
    good = files.reread()
    if damage == "only the certificate is new":
        write(tmp_path, NEW, "cert")
    else:
        (tmp_path / "ca").write_bytes(b"" if damage == "empty" else NEW.cert_pem.bytes()[:200])

    assert files.reread() is good
    write(tmp_path, NEW)
    assert files.reread().ca == NEW.cert_pem.bytes()


def test_a_relative_link_is_followed_again_after_a_change_of_directory(tmp_path, monkeypatch):
    for name, authority in {"old": OLD, "new": NEW}.items():
        authority.cert_pem.write_to_path(tmp_path / name)
    (tmp_path / "ca").symlink_to("old")
    monkeypatch.chdir(tmp_path)
    files = TlsFiles("ca", None, None)
    monkeypatch.chdir("/")
    (tmp_path / "ca").unlink()
    (tmp_path / "ca").symlink_to("new")

    assert files.reread().ca == NEW.cert_pem.bytes()


def test_a_pipe_is_read_only_once(tmp_path):
    os.mkfifo(pipe := tmp_path / "ca")
    writer = threading.Thread(target=pipe.write_bytes, args=[OLD.cert_pem.bytes()])
    writer.start()
    files = TlsFiles(pipe, None, None)
    writer.join()

    assert files.reread().ca == OLD.cert_pem.bytes()

"""Writes through a generated stub: `stub_writer.py TARGET TLS_NAME SERVICE_CONFIG OPTIONS`.

It runs in the application's pod, and prints the node that has acknowledged each write.
"""

import json
import os
import sys
import time
from contextlib import suppress
from pathlib import Path

import grpc

from kvraft.v1 import kv_pb2, kv_pb2_grpc

if __name__ == "__main__":
    _, target, tls_name, config, options = sys.argv
    trust = grpc.ssl_channel_credentials(Path(os.environ["KVRAFT_TLS_CA"]).read_bytes())
    token = Path(os.environ["KVRAFT_TOKEN_FILE"]).read_text().strip()
    more = {"grpc.ssl_target_name_override": tls_name, "grpc.service_config": config}
    channel = grpc.secure_channel(target, trust, [*json.loads(options).items(), *more.items()])
    kv, login = kv_pb2_grpc.KVServiceStub(channel), [("authorization", f"Bearer {token}")]
    while True:
        with suppress(grpc.RpcError):
            response = kv.Put(kv_pb2.PutRequest(key=b"shop/stub"), timeout=1.5, metadata=login)
            print(response.header.node, flush=True)  # noqa: T201
        time.sleep(0.2)

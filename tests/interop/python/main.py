"""Makes the calls of the tests with grpcio. ../drivers.py describes the input and the output."""

import json
import os
import sys
import threading
from base64 import b64decode, b64encode
from pathlib import Path
from queue import SimpleQueue

import grpc

OPTIONS = (
    ("grpc.keepalive_time_ms", 3_000),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.max_reconnect_backoff_ms", 1_000),
)
output_lock = threading.Lock()
channels = {}


def report(call, **fields):
    with output_lock:
        sys.stdout.write(json.dumps({"call": call, **fields}) + "\n")
        sys.stdout.flush()


def open_channel(command):
    options = dict(OPTIONS) | command.get("options", {})
    if "serverName" in command:
        options["grpc.ssl_target_name_override"] = command["serverName"]
        options["grpc.service_config"] = command["serviceConfig"]
    address, folder = command["address"], command["certificates"]
    if folder is None:
        return grpc.insecure_channel(address, [*options.items()])
    files = (Path(folder, name).read_bytes() for name in ("ca.pem", "client.key", "client.pem"))
    return grpc.secure_channel(address, grpc.ssl_channel_credentials(*files), [*options.items()])


def start(command, requests):
    if command["address"] not in channels:
        channels[command["address"]] = open_channel(command)
    channel = channels[command["address"]]
    options = {
        "timeout": command["timeout"] / 1000,
        "metadata": tuple(command["metadata"].items()),
        "compression": grpc.Compression.Gzip if command["gzip"] else None,
        "wait_for_ready": True,
    }
    if command["kind"] == "unary":
        return channel.unary_unary(command["method"]).future(requests.get(), **options)
    if command["kind"] == "server":
        return channel.unary_stream(command["method"])(requests.get(), **options)
    return channel.stream_stream(command["method"])(iter(requests.get, None), **options)


def follow(number, kind, call):
    try:
        for reply in [call.result()] if kind == "unary" else call:
            report(number, message=b64encode(reply).decode())
    except grpc.RpcError:
        pass  # the call reports the same status
    details = dict(call.trailing_metadata() or ()).get("grpc-status-details-bin")
    report(
        number,
        code=call.code().value[0],
        text=call.details(),
        details=details and b64encode(details).decode(),
        cluster=[value for key, value in call.initial_metadata() or () if key == "kvraft-cluster"],
    )


def main():
    calls, requests = {}, {}
    for command in map(json.loads, sys.stdin):
        number = command["call"]
        if "message" in command:
            requests.setdefault(number, SimpleQueue()).put(b64decode(command["message"]))
        match command["action"]:
            case "start":
                calls[number] = call = start(command, requests[number])
                threading.Thread(target=follow, args=(number, command["kind"], call)).start()
            case "close":
                requests[number].put(None)
            case "cancel":
                calls[number].cancel()
    os._exit(0)  # without waiting for the threads of open calls


if __name__ == "__main__":
    main()

"""Prints what etcd3gw, a client of the JSON gateway, observes at the endpoint in the argument."""

import sys

import etcd3gw

host, port = sys.argv[1].split(":")
client = etcd3gw.client(host=host, port=int(port), timeout=60)

print("members", len(client.members()))
print("create", client.create("job/1", "new"), client.create("job/1", "again"))
print("replace", client.replace("job/1", "old", "x"), client.replace("job/1", "new", "running"))
client.put("job/2", "new")
print("range", client.get_prefix("job/", sort_order="descend", sort_target="mod"))
print("delete", client.delete("job/2"), client.delete("job/2"))

events, cancel = client.watch_prefix("job/", start_revision=1)
print("watch", [next(events) for _ in range(4)])
cancel()

lease = client.lease(ttl=600)
client.put("worker", "alive", lease=lease)
print("lease", lease.refresh(), lease.keys(), lease.revoke(), lease.ttl(), client.get("worker"))

holder, rival = client.lock("door", ttl=600), client.lock("door", ttl=600)
print("lock", holder.acquire(), rival.acquire(), holder.release(), rival.acquire())

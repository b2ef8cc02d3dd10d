"""Send mails from a queue. An invalid address is retried and then becomes a dead letter."""

import os
import threading

from kvraft_client import Client, Operation, actions, operations
from kvraft_client.recipes import Queue, QueueItem

ENDPOINTS = os.environ.get("KVRAFT_ENDPOINTS", "127.0.0.1:4379,127.0.0.1:4389,127.0.0.1:4399")


def send(address: bytes) -> list[Operation]:
    """Send a mail, and count it in the transaction that removes the item from the queue."""
    if b"@" not in address:
        raise ValueError(address.decode())
    return [operations.update("example/sent", actions.add(1))]


def send_and_record(item: QueueItem) -> list[Operation]:
    """Record progress with a write that the store refuses if this worker has lost the item."""
    print("attempt", item.attempt, "for", item.body.decode())
    kv.put(f"example/progress/{item.item_id}", "sending", fence=item.fence)
    return send(item.body)


with Client(ENDPOINTS) as kv:
    kv.delete_prefix("example/mails/")
    kv.delete_prefix("example/progress/")
    kv.delete("example/sent")
    queue = Queue(kv, "example/mails", tries=2, pause=1.0)
    queue.add(b"ann@example.com")
    print("sent:", queue.work(send))

    stop = threading.Event()
    options = {"stop": stop, "with_item": True}
    worker = threading.Thread(target=queue.run, args=(send_and_record,), kwargs=options)
    worker.start()
    try:
        with kv.watch(prefix="example/mails/dead/") as set_aside:
            kv.txn(then=[operations.put("example/users/bob", "new"), queue.item(b"bob")])
            set_aside.next()
    finally:
        stop.set()
        worker.join()

    for item in queue.dead():
        print("set aside:", item.body.decode(), item.error)
    sent = kv.get("example/sent")
    print("counted:", sent.value.decode() if sent else 0)

# Output:
# sent: 1
# attempt 1 for bob
# attempt 2 for bob
# set aside: bob ValueError('bob')
# counted: 1

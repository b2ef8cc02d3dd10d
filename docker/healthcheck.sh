# The image's health check. Passes if the container's node responds on its liveness socket (kvraft/node/liveness.py), or
# if the container is not meant to run a node. An argument names a process to check instead of the container.
# The options -I and -S, and the few imports, keep a check every 5 s below 1 % of a core.

exec python3 -I -S -c '
import os, socket, sys

LIMIT_S = 3
namespace = os.stat("/proc/self/ns/pid").st_ino

# The node need not be PID 1: `docker run --init` starts it as a child.
for pid in sys.argv[1:] or filter(str.isdigit, os.listdir("/proc")):
    with socket.socket(socket.AF_UNIX) as probe:
        probe.settimeout(LIMIT_S)
        try:
            probe.connect(f"\0kvraft/liveness/{namespace}/{pid}")
            sys.exit(0 if probe.recv(1) else "the node is stopping")
        except ConnectionRefusedError:
            continue
        except OSError:  # a timeout, or the queue is full of earlier checks
            sys.exit(f"the node does not respond within {LIMIT_S} s")

(command,) = sys.argv[1:] or ["1"]
try:
    with open(f"/proc/{command}/cmdline", "rb") as file:
        before, serve, _ = file.read().partition(b"\0serve\0")
except FileNotFoundError:
    sys.exit("the process has ended")
# Another entry point, such as `sleep`, can inherit the command `serve`.
if serve and b"kvraft" in before:
    sys.exit("the node does not serve yet")
' "$@"

"""Makes a Python on Linux lack what the system named in KVRAFT_TEST_SYSTEM lacks.

With this directory on PYTHONPATH, child processes are changed too. The standard library and
other packages are imported first, because their builds for other systems do not need these names.
"""

import asyncio
import builtins
import errno
import fcntl
import importlib
import io
import os
import stat
import sys

LIBRARIES = """
concurrent.futures.thread ctypes getpass logging.handlers multiprocessing random shutil ssl
subprocess tempfile uuid zoneinfo grpc grpc.aio prometheus_client rich.console click
"""
LINUX_ONLY = {
    "os": "fdatasync posix_fallocate posix_fadvise memfd_create pidfd_open pipe2 eventfd O_DIRECT "
    "O_PATH O_NOATIME O_TMPFILE sched_getaffinity sched_setaffinity getxattr",
    "resource": "prlimit",
    "select": "epoll",
    "signal": "pidfd_send_signal sigtimedwait SIGRTMIN",
    "socket": "TCP_USER_TIMEOUT TCP_KEEPIDLE TCP_QUICKACK TCP_CORK TCP_INFO SO_PEERCRED",
    "time": "CLOCK_BOOTTIME",
}
UNIX_ONLY = {
    "os": "fork register_at_fork killpg setsid getpgid wait getuid geteuid chown fchmod statvfs "
    "sysconf uname pread preadv pwrite set_blocking O_CLOEXEC O_DIRECTORY O_NOCTTY O_NONBLOCK "
    "O_NOFOLLOW WNOHANG",
    "select": "poll POLLERR POLLHUP",
    "signal": "SIGALRM SIGCHLD SIGCONT SIGHUP SIGKILL SIGPIPE SIGQUIT SIGSTOP SIGUSR1 SIGUSR2 "
    "alarm setitimer pthread_kill pthread_sigmask",
    "socket": "TCP_NOTSENT_LOWAT SO_REUSEPORT MSG_DONTWAIT",
    "time": "clock_gettime CLOCK_MONOTONIC CLOCK_REALTIME tzset",
}
F_FULLFSYNC = 51


def remove(names_by_module):
    for module, names in names_by_module.items():
        for name in names.split():
            vars(importlib.import_module(module)).pop(name, None)


def hide(*prefixes):
    """Make the files whose paths have these prefixes seem absent."""

    def hiding(function):
        def call(path=".", *arguments, **options):
            if not isinstance(path, int) and os.fsdecode(path).startswith(prefixes):
                raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
            return function(path, *arguments, **options)

        return call

    builtins.open = io.open = hiding(io.open)
    for name in ("open", "stat", "listdir", "scandir"):
        setattr(os, name, hiding(getattr(os, name)))


def become_macos():
    """Also count each F_FULLFSYNC and each plain fsync in the file KVRAFT_TEST_SYNCS."""
    plain_fcntl, plain_fsync = fcntl.fcntl, os.fsync

    def sync(descriptor, letter=b"p"):
        plain_fsync(descriptor)
        with open(os.environ["KVRAFT_TEST_SYNCS"], "ab") as syncs:  # noqa: PTH123
            syncs.write(letter)

    def control(descriptor, request, *arguments):
        if request == F_FULLFSYNC:
            return sync(descriptor, b"F")
        return plain_fcntl(descriptor, request, *arguments)

    def refuse(*_):
        raise OSError(errno.ENOTTY, os.strerror(errno.ENOTTY))

    fcntl.F_FULLFSYNC, fcntl.fcntl, fcntl.ioctl, os.fsync = F_FULLFSYNC, control, refuse, sync
    hide("/proc", "/sys/")


def become_windows():
    plain_open = os.open

    def open_no_directory(path, *arguments, **options):
        descriptor = plain_open(path, *arguments, **options)
        if stat.S_ISDIR(os.fstat(descriptor).st_mode):
            os.close(descriptor)
            raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), path)
        return descriptor

    remove(UNIX_ONLY)
    os.open = open_no_directory
    loop = asyncio.SelectorEventLoop
    loop.add_signal_handler = asyncio.AbstractEventLoop.add_signal_handler  # raises an error
    sys.modules.update(dict.fromkeys(("fcntl", "grp", "pty", "pwd", "resource", "termios", "tty")))
    hide("/proc", "/sys/", "/dev/std", "/dev/fd", "/dev/tty")


for library in f"{LIBRARIES} {os.getenv('KVRAFT_TEST_LIBRARIES', '')}".split():
    importlib.import_module(library)
asyncio.new_event_loop().close()  # the first loop decides the kind of all loops by sys.platform
remove(LINUX_ONLY)
os.process_cpu_count = os.cpu_count  # as `os` defines it without sched_getaffinity
sys.platform = os.environ["KVRAFT_TEST_SYSTEM"]
{"darwin": become_macos, "win32": become_windows}[sys.platform]()
importlib.reload(importlib.import_module("tempfile"))  # it remembers whether O_TMPFILE exists

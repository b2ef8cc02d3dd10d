"""Archives of a state machine, without nodes."""

from kvraft.archive.bases import Bases
from kvraft.archive.recorder import Recorder
from kvraft.archive.timeline import Timeline, timeline_path
from kvraft.core.format.commands import Entry
from kvraft.core.format.encoding import encode_entry
from kvraft.core.format.prefixes import prefix_end
from kvraft.storage.backup_label import Label
from kvraft.storage.record import write_new
from kvraft.storage.snapshot_file import SnapshotEncoder
from kvraft.v1.cluster_pb2 import ReadLogResponse
from kvraft_sim.runtime.disk import SimulatedDisk
from tests.support.core.states import bootstrapped, encoding

START_MS = 1_800_000_000_000
WEEK_MS = 7 * 86_400_000


def contents(machine):
    page = machine.store.keys.page(b"", prefix_end(b""), limit=10_000, max_bytes=1 << 30)
    return {each.key: each.value for each in page.entries}


class Archived:
    """A store whose clock advances by a second with each entry, and its archiver's parts."""

    def __init__(self, disk=None, directory="/archive", machine=None):
        self.disk, self.directory = disk or SimulatedDisk(), str(directory)
        self.machine = machine or bootstrapped()
        self.store, self.now_ms = self.machine.store, START_MS
        self.entries = {}
        self.states = {START_MS: contents(self.machine)}
        """The keys after each entry, by its time."""
        self.warnings = []
        path = timeline_path(self.directory, self.store.cluster_id)
        self.timeline = Timeline(self.disk, path, self.warnings.append)
        self.recorder = None
        self.restart()
        self.poll()

    def restart(self):
        if self.recorder:
            self.recorder.close()
        self.recorder = Recorder(self.timeline, self.store.cluster_id)
        self.bases = Bases(self.recorder, WEEK_MS)
        self.bases.resume()

    def commit(self, *commands, after_ms=1_000):
        """Apply an entry that the archiver has yet to read, and return its time."""
        self.now_ms += after_ms
        entry, index = Entry(self.now_ms - START_MS, commands, self.now_ms), self.store.index + 1
        self.machine.apply_whole(index, entry)
        self.entries[index], self.states[self.now_ms] = encode_entry(entry), contents(self.machine)
        return self.now_ms

    def write(self, *commands, after_ms=1_000):
        """Apply and archive an entry, and return its time."""
        self.commit(*commands, after_ms=after_ms)
        self.poll()
        return self.now_ms

    def poll(self, *, end_file=False):
        """Archive the new entries. If the next one was removed from `entries`, there is a gap."""
        after, last = self.recorder.index, self.store.index
        if after + 1 not in self.entries:
            after = last
        entries = [self.entries[index] for index in range(after + 1, last + 1)]
        page = ReadLogResponse(
            after_index=after, entries=entries, is_complete=True, unix_ms=self.now_ms
        )
        page.header.revision, page.header.cluster_id = self.store.revision, self.store.cluster_id
        self.recorder.add(page, end_file=end_file)

    def take_base(self, *, has_history=True):
        store, path = self.store, f"{self.directory}/download"
        label = Label(self.now_ms, store.cluster_id, store.revision, has_history)
        encoder = SnapshotEncoder(store.index, 0, label.encode())
        data = encoder.header() + encoder.feed(encoding(self.machine)) + encoder.finish()
        write_new(self.disk, path, data)
        return self.bases.adopt(path)

    def state_at(self, unix_ms):
        return self.states[max(each for each in self.states if each <= unix_ms)]

    def paths(self):
        return [f"{self.timeline.path}/{name}" for name in self.disk.listdir(self.timeline.path)]

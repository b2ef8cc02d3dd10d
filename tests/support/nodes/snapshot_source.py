"""Snapshots in memory, for a replica to load."""


class Source:
    def __init__(self, data: bytes, index: int = 50) -> None:
        self.data, self.index, self.term = data, index, 3

    def read(self, offset: int, size: int) -> bytes:
        return self.data[offset : offset + size]

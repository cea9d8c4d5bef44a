#!/usr/bin/env python3
"""Reads a walrus-wal log without the library, from docs/reference/format.md alone.

    python3 reader.py <directory>

Prints one JSON object per entry, then a summary. Exits with status 1 if the log is corrupt.
"""
import base64
import gzip
import json
import os
import re
import struct
import sys
from zlib import crc32, error as ZlibError

BLOCK = 4096
COMMIT_HEADER = 48
COMMIT_MAGIC = b"WLCM"
GZIP_MAGIC = b"\x1f\x8b"
ENTRY_HEADER = 32
BEGINS, GAP = 1, 2
BEGINS_EPOCH, CHANGES_PRODUCER = 1, 2
NUMBERED, WITH_CHECKSUM, EMPTY_BATCH, DELETED = 1, 2, 3, 4
ENDS_BATCH, IN_TRANSACTION, HAS_HEADERS, HAS_KEY, HAS_PRODUCER, HAS_FIRST_VERSION = 1, 2, 4, 8, 16, 32
ERASED = 64
SEGMENT_NAME = re.compile(r"^(\d{16})-(\d{16})\.wal$")
VIEW_NAME = re.compile(r"^[A-Za-z0-9_-][A-Za-z0-9._-]{0,127}$")
SNAPSHOT_NAME = re.compile(r"^\d{16}-\d{14}\.snapshot$")


class Corrupt(Exception):
    pass


def u32(data, at):
    return struct.unpack_from("<I", data, at)[0]


def u64(data, at):
    return struct.unpack_from("<Q", data, at)[0]


def f64(data, at):
    return struct.unpack_from("<d", data, at)[0]


# ---- blocks and slots


def open_block(block, magic, version=1):
    """Returns the block, or None if its magic or CRC is wrong."""
    if len(block) < BLOCK or block[:8] != magic:
        return None
    if crc32(block[24:], crc32(block[:20])) != u32(block, 20):
        return None
    if u32(block, 8) != version or u32(block, 16) != 0:
        raise Corrupt("a later version wrote this log")
    return block


def read_slots(path, magic):
    """The payload of the newest valid slot, None if there is none."""
    try:
        with open(path, "rb") as file:
            data = file.read(2 * BLOCK)
    except FileNotFoundError:
        return None
    slots = [open_block(data[at : at + BLOCK], magic) for at in (0, BLOCK)]
    valid = [slot for slot in slots if slot is not None]
    if not valid:
        return None
    newest = max(valid, key=lambda slot: u64(slot, 32))
    return newest[48 : 48 + u32(newest, 40)]


class Epoch:
    """Decoded from 24 bytes."""

    def __init__(self, data):
        self.counter = u64(data, 0)
        self.id = data[8:16]
        self.start_index = u64(data, 16)


class DurablePosition:
    """A position recorded as durable, with its epoch."""

    def __init__(self, epoch, segment_id, offset, index):
        self.epoch = epoch
        self.segment_id = segment_id
        self.offset = offset
        self.index = index


class Manifest:
    def __init__(self, data):
        self.log_id = data[0:16]
        self.format = u32(data, 16)
        self.encoding = data[28 : 28 + u32(data, 24)].decode()
        self.first_index = u64(data, 96)
        self.newest_id = u64(data, 104)
        count = u32(data, 168)
        self.epochs = [Epoch(data[at : at + 24]) for at in range(176, 176 + 24 * count, 24)]
        self.recovery_point = DurablePosition(self.epochs[-1], u64(data, 112), u64(data, 120), u64(data, 128))
        self.is_closed = bool(u32(data, 20) & 1)
        self.recovery_index = u64(data, 128)
        self.compacted_index = u64(data, 184 + 24 * count) if u32(data, 20) & 8 else 0
        self.end_at_truncation = u64(data, len(data) - 8) if u32(data, 20) & 64 else 0


def read_watermark(directory, log_id):
    data = read_slots(os.path.join(directory, "watermark"), b"WALRUSMK")
    if data is None or data[:16] != log_id:
        return None
    return DurablePosition(Epoch(data[16:40]), u64(data, 40), u64(data, 48), u64(data, 56))


def read_consumers(directory, log_id):
    """The index that each named consumer has processed up to."""
    path = os.path.join(directory, "consumers")
    names = [name for name in os.listdir(path) if not name.startswith(".")] if os.path.isdir(path) else []
    checkpoints = {name: read_slots(os.path.join(path, name), b"WALRUSCP") for name in sorted(names)}
    return {name: u64(data, 16) for name, data in checkpoints.items() if data is not None and data[:16] == log_id}


# ---- segments


class Segment:
    """Logic shared by both formats."""

    def __init__(self, name, data):
        self.name = name
        self.data = data
        self.read_header()

    @property
    def lowest_index(self):
        """The first index, including a declared gap."""
        return self.first_index if self.gap_first is None else self.gap_first

    def producers(self):
        """The sequence of each producer before the first entry."""
        snapshot = self.data[self.content_start - self.snapshot_size : self.content_start]
        if crc32(snapshot) != self.snapshot_crc:
            raise Corrupt(f"{self.name} has a corrupt producer snapshot")
        states = json.loads(snapshot.split(b"\n")[0])["producers"] if snapshot else []
        if states is None:
            raise Corrupt(f"{self.name} records that the producers were lost")
        return {state["id"]: state["sequence"] for state in states}

    def scan(self, limit):
        """Scans commits up to the limit or the first invalid one."""
        scanned = ScanResult(self.content_start, self.previous_crc)
        while scanned.end < limit:
            commit = self.read_commit(scanned.end, limit, self.first_index + len(scanned.entries), scanned.crc)
            if commit is None:
                break
            scanned.add(commit)
        return scanned

    def epoch_record(self, epoch, index, end, crc, proven):
        """Returns an empty commit, or None if the epoch does not start at this index."""
        return Commit([], end, crc, proven, epoch) if epoch.start_index == index else None


class BinarySegment(Segment):
    def read_header(self):
        header = open_block(self.data[:BLOCK], b"WALRUSSG", 2)
        if header is None:
            raise Corrupt(f"{self.name} has no readable header")
        self.snapshot_size, self.snapshot_crc = u32(header, 164), u32(header, 268)
        self.content_start = BLOCK + self.snapshot_size
        self.log_id = header[32:48]
        self.id = u64(header, 48)
        self.first_index = u64(header, 56)
        self.epoch = Epoch(header[64:88])
        self.begins = u32(header, 92) & BEGINS != 0
        self.gap_first = u64(header, 224) if u32(header, 92) & GAP else None
        self.max_entry = u64(header, 168)
        self.salt = header[184:200]
        self.published_end = u64(header, 208)
        self.previous_id = u64(header, 240)
        self.previous_end = u64(header, 248)
        self.previous_last = u64(header, 256)
        self.previous_crc = 0 if self.begins else u32(header, 264)

    def proven_ends(self, offset):
        """The proven end of every valid commit header from this offset on."""
        found, limit = [], len(self.data)
        at = self.data.find(COMMIT_MAGIC, offset)
        while at >= 0:
            if at % 8 == 0 and self.has_commit_header(at, limit):
                found.append(u64(self.data, at + 32))
            at = self.data.find(COMMIT_MAGIC, at + 1)
        return found

    def has_commit_header(self, offset, limit):
        data = self.data
        if offset + COMMIT_HEADER > limit or data[offset : offset + 4] != COMMIT_MAGIC:
            return False
        bound = self.salt + struct.pack("<QQ", self.id, offset)
        return crc32(data[offset + 8 : offset + 48], crc32(bound)) == u32(data, offset + 4)

    def read_commit(self, offset, limit, index, previous_crc):
        """The commit at this offset; None if it is not valid."""
        data = self.data
        if not self.has_commit_header(offset, limit):
            return None
        flags = u32(data, offset + 44)
        if flags not in (0, BEGINS_EPOCH, CHANGES_PRODUCER):
            raise Corrupt(f"{self.name}: a later version wrote the commit at {offset}")
        count, body = u32(data, offset + 12), u64(data, offset + 16)
        at = offset + COMMIT_HEADER
        end = at + body
        if u64(data, offset + 24) != index or u32(data, offset + 40) != previous_crc:
            return None
        if flags & BEGINS_EPOCH:
            valid = count == 0 and body == 32 and end <= limit and crc32(data[at:end]) == u32(data, offset + 8)
            epoch = Epoch(data[at : at + 24]) if valid else None
            return epoch and self.epoch_record(epoch, index, end, u32(data, offset + 4), u64(data, offset + 32))
        if flags & CHANGES_PRODUCER:
            if count != 0 or body < 16 or body % 8 != 0 or end > limit or crc32(data[at:end]) != u32(data, offset + 8):
                return None
            return Commit([], end, u32(data, offset + 4), u64(data, offset + 32), change=producer_state(data[at:end]))
        if count == 0 or body % 8 != 0 or end > limit:
            return None
        entries, body_crc, flags = [], 0, 0
        for ordinal in range(count):
            size = self.entry_size(at, end, index + ordinal)
            if size is None:
                return None
            flags = u32(data, at + 8)
            check_flags(self.name, index + ordinal, flags)
            body_crc = crc32(data[at : at + 8], body_crc)
            entries.append(self.entry(at, index + ordinal))
            at += size
        valid = at == end and flags & ENDS_BATCH and body_crc == u32(data, offset + 8)
        return Commit(entries, end, u32(data, offset + 4), u64(data, offset + 32)) if valid else None

    def entry_size(self, at, end, index):
        """Bytes of the entry with its padding; None if it is not valid."""
        data = self.data
        if at + ENTRY_HEADER > end:
            return None
        length = u32(data, at + 4)
        if length > self.max_entry:
            return None
        payload = at + ENTRY_HEADER + (8 if u32(data, at + 8) & IN_TRANSACTION else 0)
        after = payload + length
        padded = (after + 7) // 8 * 8
        if padded > end:
            return None
        bound = self.log_id + struct.pack("<Q", index)
        if crc32(data[at + 4 : after], crc32(bound)) != u32(data, at) or any(data[after:padded]):
            return None
        return padded - at

    def entry(self, at, index):
        data = self.data
        payload = at + ENTRY_HEADER
        entry = {"index": index, "term": u64(data, at + 24), "timestamp": f64(data, at + 16), "checksum": u32(data, at)}
        if u32(data, at + 8) & IN_TRANSACTION:
            entry["transactionId"] = data[payload : payload + 8].hex()
            payload += 8
        return with_payload(entry, u32(data, at + 8), data[payload : payload + u32(data, at + 4)])


HEADER_CRC = re.compile(rb',"crc":(\d+) *}$')
LINE = re.compile(
    rb'^{"index":(\d+),"term":(\d+),"timestamp":([^,]+),"flags":(\d+),(?:"transactionId":"([\da-f]{16})",)?'
    rb'"checksum":(\d+),(?:"key":("(?:[^"\\]|\\.)+"),"version":(\d+),(?:"firstVersion":(\d+),)?)?'
    rb'(?:"producer":({(?:[^"}]|"(?:[^"\\]|\\.)*")*}),)?'
    rb'(?:"headers":({(?:[^"}]|"(?:[^"\\]|\\.)*")*}),)?"(data|base64|text)":(.*)}$',
    re.DOTALL,
)
EPOCH = re.compile(rb'^{"epoch":{"counter":(\d+),"id":"([\da-f]{16})","first":(\d+),"previous":(\d+)}}$')
TRAILER_START = b',"commit":{"first":'
TRAILER = re.compile(
    rb'^,"commit":{"first":(\d+),"count":(\d+),"bytes":(\d+),"provenEnd":(\d+),"previous":(\d+),"crc":(\d+),"seal":(\d+)}}$'
)


class NdjsonSegment(Segment):
    def read_header(self):
        line = self.data[:BLOCK].split(b"\n", 1)[0]
        self.content_start = len(line) + 1
        crc = HEADER_CRC.search(line)
        if crc is None or crc32(line[: crc.start()]) != int(crc[1]) or self.content_start > BLOCK:
            raise Corrupt(f"{self.name} has no readable header")
        header = json.loads(line)
        if header["version"] != 2 or header["incompatible"] != 0:
            raise Corrupt("a later version wrote this log")
        snapshot = header.get("producers", {"bytes": 0, "crc": 0})
        self.snapshot_size, self.snapshot_crc = snapshot["bytes"], snapshot["crc"]
        self.content_start += self.snapshot_size
        self.log_id = bytes.fromhex(header["logId"])
        self.id = header["id"]
        self.first_index = header["firstIndex"]
        epoch = header["epoch"]
        self.epoch = Epoch(struct.pack("<Q8sQ", epoch["counter"], bytes.fromhex(epoch["id"]), epoch["startIndex"]))
        self.begins = header["begins"]
        self.gap_first = header["gap"]["firstIndex"] if header.get("gap") else None
        self.max_entry = header["maxEntryBytes"]
        self.salt = bytes.fromhex(header["salt"])
        self.published_end = header["publishedEnd"]
        predecessor = header.get("predecessor") or {}
        self.previous_id = predecessor.get("id")
        self.previous_end = predecessor.get("endOffset")
        self.previous_last = predecessor.get("lastIndex")
        self.previous_crc = predecessor.get("commitCrc", 0)

    def proven_ends(self, offset):
        found, at = [], self.data.find(TRAILER_START, offset)
        while at >= 0:
            trailer = self.trailer_at(at, self.data.find(b"\n", at))
            if trailer is not None:
                found.append(trailer[3])
            at = self.data.find(TRAILER_START, at + 1)
        return found

    def trailer_at(self, at, line_end):
        """The fields of the trailer at this offset, or None if it is invalid."""
        match = TRAILER.match(self.data[at:line_end]) if line_end > at else None
        if match is None:
            return None
        numbers = [int(group) for group in match.groups()]
        bound = self.salt + struct.pack("<QQ", self.id, max(at - numbers[2], 0))
        text = self.data[at : at + match.start(7) - len(b',"seal":')]
        return numbers if crc32(text, crc32(bound)) == numbers[6] else None

    def read_commit(self, offset, limit, index, previous_crc):
        lines, at = [], offset
        while True:
            line_end = self.data.find(b"\n", at, limit)
            if line_end < 0:
                return None
            trailer_start = self.data.rfind(TRAILER_START, at, line_end)
            trailer = self.trailer_at(trailer_start, line_end) if trailer_start >= 0 else None
            lines.append(self.data[at:line_end] if trailer is None else self.data[at:trailer_start] + b"}")
            at = line_end + 1
            if trailer is not None:
                break
        first, count, size, proven, previous, crc, trailer_crc = trailer
        if first != index or previous != previous_crc or size != trailer_start - offset:
            return None
        if crc32(self.data[offset:trailer_start]) != crc:
            return None
        if count == 0 and lines[0].startswith(b'{"producer":') and len(lines) == 1:
            state = json.loads(lines[0])["producer"]
            return Commit([], at, trailer_crc, proven, change=(state["id"], state.get("sequence")))
        if count == 0:
            match = EPOCH.match(lines[0])
            if match is None or len(lines) != 1:
                return None
            epoch = Epoch(struct.pack("<Q8sQ", int(match[1]), bytes.fromhex(match[2].decode()), int(match[3])))
            return self.epoch_record(epoch, index, at, trailer_crc, proven)
        if count != len(lines):
            return None
        entries = [self.entry(line, index + ordinal) for ordinal, line in enumerate(lines)]
        return None if None in entries else Commit(entries, at, trailer_crc, proven)

    def entry(self, line, index):
        """Decodes a line. Returns None if it is invalid or has another index."""
        match = LINE.match(line)
        if match is None or int(match[1]) != index:
            return None
        key, version, first_version, producer, headers, member, payload = match.groups()[6:]
        if member == b"base64":
            payload = base64.b64decode(payload[1:-1])
        elif member == b"text":
            payload = json.loads(payload).encode()
        if headers is not None:
            payload = struct.pack("<I", len(headers)) + headers + payload
        if producer is not None:
            state = json.loads(producer)
            name = state["id"].encode()
            kinds = {"checksum": NUMBERED, "batchChecksum": WITH_CHECKSUM, "empty": EMPTY_BATCH}
            kind = next((kind for member, kind in kinds.items() if member in state), 0)
            fields = (int(state["sequence"]), state.get("checksum", state.get("batchChecksum", 0)), kind, len(name))
            payload = struct.pack("<QIBB", *fields) + name + payload
        if first_version is not None:
            payload = struct.pack("<Q", int(first_version)) + payload
        if key is not None:
            name = json.loads(key).encode()
            payload = struct.pack("<QB", int(version), len(name)) + name + payload
        term, timestamp, flags, checksum = int(match[2]), float(match[3]), int(match[4]), int(match[6])
        transaction = bytes.fromhex(match[5].decode()) if match[5] else b""
        head = struct.pack("<QIIIdQ", index, len(payload), flags, 0, timestamp, term)
        if crc32(self.log_id + head + transaction + payload) != checksum or len(payload) > self.max_entry:
            return None
        check_flags(self.name, index, flags)
        attributes = ((key, HAS_KEY), (first_version, HAS_FIRST_VERSION), (producer, HAS_PRODUCER), (headers, HAS_HEADERS))
        if any((value is not None) != (flags & flag != 0) for value, flag in attributes):
            return None
        entry = {"index": index, "term": term, "timestamp": timestamp, "checksum": checksum}
        if transaction:
            entry["transactionId"] = transaction.hex()
        return with_payload(entry, flags, payload)


def producer_state(data):
    """The id and the sequence, which is None for a deletion."""
    if data[12] > DELETED:
        raise Corrupt("a later version wrote a producer state")
    return data[14 : 14 + data[13]].decode(), None if data[12] == DELETED else str(u64(data, 0))


def with_payload(entry, flags, payload):
    """Adds the attributes and data of a stored payload to the entry."""
    if flags & HAS_KEY:
        end = 9 + payload[8]
        entry["key"], entry["version"] = payload[9:end].decode(), u64(payload, 0)
        payload = payload[end:]
    if flags & HAS_FIRST_VERSION:
        entry["firstVersion"], payload = u64(payload, 0), payload[8:]
    if flags & HAS_PRODUCER:
        entry["producer"] = producer_state(payload)
        payload = payload[14 + payload[13] :]
    if flags & ERASED:
        return {**entry, "erased": True}
    if flags & HAS_HEADERS:
        start = 4 + u32(payload, 0)
        entry["headers"] = json.loads(payload[4:start])
        payload = payload[start:]
    entry["data"] = base64.b64encode(payload).decode()
    return entry


def check_flags(name, index, flags):
    if flags & 0xFF80:
        raise Corrupt(f"{name}: a later version wrote entry {index}")


class Commit:
    def __init__(self, entries, end, crc, proven, epoch=None, change=None):
        self.entries = entries
        self.producer_changes = [change] if change else [entry["producer"] for entry in entries if "producer" in entry]
        self.epoch = epoch
        self.end = end
        self.crc = crc
        self.proven = proven


class ScanResult:
    """The valid commits of a segment."""

    def __init__(self, start, crc):
        self.entries = []
        self.epochs = []
        self.producer_changes = []
        self.end = start
        self.crc = crc
        self.proven = 0

    def add(self, commit):
        self.entries.extend(commit.entries)
        self.producer_changes.extend(commit.producer_changes)
        if commit.epoch is not None:
            self.epochs.append(commit.epoch)
        self.end = commit.end
        self.crc = commit.crc
        self.proven = max(self.proven, commit.proven)


# ---- the log


def follow_chain(segments, manifest):
    """The segments of the log, oldest first, and its first index."""
    first_index = manifest.first_index
    by_id = {segment.id: segment for segment in segments}
    newest_id = max(by_id, default=0)
    if newest_id < manifest.newest_id:
        raise Corrupt(f"segment {manifest.newest_id} is missing")
    if newest_id == 0:
        return [], first_index
    chain = [by_id[newest_id]]
    while True:
        segment = chain[0]
        if segment.begins:
            known = manifest.epochs[-1]
            if segment.epoch.counter > known.counter and segment.epoch.start_index == segment.first_index:
                first_index = segment.first_index
            elif segment.lowest_index > first_index:
                raise Corrupt(f"the segments from index {first_index} are missing")
            return chain, first_index
        if segment.lowest_index <= first_index:
            return chain, first_index
        chain.insert(0, predecessor(segment, by_id))


def predecessor(segment, by_id):
    found = by_id.get(segment.previous_id)
    if found is None:
        raise Corrupt(f"segment {segment.previous_id}, the predecessor of {segment.name}, is missing")
    if segment.previous_last + 1 != segment.lowest_index or found.first_index > segment.first_index:
        raise Corrupt(f"{segment.name} does not continue {found.name}")
    if len(found.data) < segment.previous_end:
        raise Corrupt(f"{found.name} is shorter than {segment.name} says")
    older, newer = found.epoch, segment.epoch
    if older.counter > newer.counter or (older.counter == newer.counter and older.id != newer.id):
        raise Corrupt(f"{found.name} belongs to a different history")
    return found


def check_unlinked(segments, chain):
    for segment in segments:
        if segment in chain or segment.id < chain[0].id:
            continue
        if segment.epoch.counter >= chain[-1].epoch.counter:
            raise Corrupt(f"{segment.name} is not linked to the rest")


def check_durable_end(scanned, chain, positions):
    """Raises if the log ends before a position that is known to be durable."""
    newest = chain[-1]
    offsets, indexes = [scanned.proven, newest.published_end, *newest.proven_ends(scanned.end)], []
    for position in positions:
        same = position.epoch.counter > newest.epoch.counter or (
            position.epoch.counter == newest.epoch.counter and position.epoch.id == newest.epoch.id
        )
        if same and position.segment_id == newest.id:
            offsets.append(position.offset)
        later = [s.epoch.start_index - 1 for s in chain if s.epoch.counter > position.epoch.counter]
        indexes.append(min([position.index, *later]))
    last_index = newest.first_index + len(scanned.entries) - 1
    if scanned.end < max(offsets) or last_index < max(indexes):
        raise Corrupt(f"{newest.name} ends at {scanned.end}, index {last_index}, before the known durable position")


FORMATS = {1: BinarySegment, 2: NdjsonSegment}


def read_segment_file(path):
    """The original bytes of a segment, and whether it is compressed. A sequential reader needs no block table."""
    with open(path, "rb") as file:
        data = file.read()
    if data[:2] != GZIP_MAGIC:
        return data, False
    try:
        return gzip.decompress(data), True
    except (OSError, EOFError, ZlibError) as error:
        raise Corrupt(f"{os.path.basename(path)} cannot be decompressed: {error}") from error


def read_log(directory):
    """Returns the entries, first index, consumer checkpoints and producer sequences."""
    payload = read_slots(os.path.join(directory, "manifest"), b"WALRUSMF")
    if payload is None:
        raise Corrupt("the manifest is missing or corrupt")
    manifest = Manifest(payload)
    segments = []
    for name in sorted(os.listdir(directory)):
        match = SEGMENT_NAME.match(name)
        if match is None:
            continue
        data, is_compressed = read_segment_file(os.path.join(directory, name))
        segment = FORMATS[manifest.format](name, data)
        if segment.log_id != manifest.log_id or (segment.id, segment.first_index) != tuple(map(int, match.groups())):
            raise Corrupt(f"{name} does not match its file name")
        segments.append(segment)
    if segments and is_compressed:
        raise Corrupt(f"{segments[-1].name} is compressed, but the next segment is missing")
    chain, first_index = follow_chain(segments, manifest)
    consumers = read_consumers(directory, manifest.log_id)
    if not chain:
        return [], first_index, consumers, {}
    check_unlinked(segments, chain)
    entries = []
    for segment, successor in zip(chain, chain[1:]):
        scanned = segment.scan(successor.previous_end)
        if scanned.end != successor.previous_end or scanned.crc != successor.previous_crc:
            raise Corrupt(f"{segment.name} is corrupt at {scanned.end}")
        entries += [entry for entry in scanned.entries if entry["index"] <= successor.previous_last]
    scanned = chain[-1].scan(len(chain[-1].data))
    watermark = read_watermark(directory, manifest.log_id)
    check_durable_end(scanned, chain, [manifest.recovery_point] + ([watermark] if watermark else []))
    if manifest.is_closed and manifest.end_at_truncation > manifest.recovery_index:
        raise Corrupt("the end at truncation is beyond the end of the closed log")
    entries += scanned.entries
    producers = chain[-1].producers()
    producers.update(scanned.producer_changes)
    producers = {name: sequence for name, sequence in producers.items() if sequence is not None}
    return [entry for entry in entries if entry["index"] >= first_index], first_index, consumers, producers


def list_folder(folder, pattern):
    if os.path.islink(folder) or not os.path.isdir(folder):
        return []
    return sorted(name for name in os.listdir(folder) if pattern.match(name))


def read_snapshots(directory):
    """Yields the intact snapshots of each view, oldest first, whether or not they fit."""
    root = os.path.join(directory, "snapshots")
    for view in list_folder(root, VIEW_NAME):
        for name in list_folder(os.path.join(root, view), SNAPSHOT_NAME):
            path = os.path.join(root, view, name)
            if os.path.islink(path):
                continue
            with open(path, "rb") as file:
                data = file.read()
            if len(data) < 20 or data[:8] != b"WALRUSSN" or u32(data, 8) != 2 or u32(data, 12) != crc32(data[16:]):
                continue
            state_at = 20 + u32(data, 16)
            yield {"view": view, **json.loads(data[20:state_at]), "state": base64.b64encode(data[state_at:]).decode()}


def main():
    try:
        entries, first_index, consumers, producers = read_log(sys.argv[1])
    except Corrupt as error:
        sys.exit(f"corrupt: {error}")
    for entry in entries:
        entry.pop("producer", None)
        if "erased" not in entry:
            print(json.dumps(entry))
    last_index = entries[-1]["index"] if entries else first_index - 1
    summary = {"firstIndex": first_index, "lastIndex": last_index, "consumers": consumers}
    if producers:
        summary["producers"] = sorted(producers.items())
    snapshots = list(read_snapshots(sys.argv[1]))
    if snapshots:
        summary["snapshots"] = snapshots
    print(json.dumps(summary))


if __name__ == "__main__":
    main()

#!/bin/sh
# fuse-overlayfs 1.10 (Debian 12, package fuse-overlayfs 1.10-1, libfuse3 3.14.0-4), upper directory on an ext4 of Linux 6.x, root.
#
# Expected: when the underlying disk fills, data covered by a successful fdatasync is in the file, as on plain ext4.
# Observed: the last block whose fdatasync succeeded is incomplete. The daemon's short write is treated as complete
# (the kernel's writeback cache is enabled), and the error is reported for the next block.
set -eu
work=$(mktemp -d)
cleanup() {
  umount "$work/view" 2>/dev/null || true
  umount "$work/disk" 2>/dev/null || true
  rm -rf "$work"
}
trap cleanup EXIT
cd "$work"
for package in fuse-overlayfs=1.10-1 libfuse3-3=3.14.0-4; do apt-get download -qq "$package" 2>/dev/null; done
for file in *.deb; do dpkg-deb -x "$file" tools; done
LD_LIBRARY_PATH=$(dirname "$(find tools -name 'libfuse3.so.3')")
export LD_LIBRARY_PATH="$work/$LD_LIBRARY_PATH"

mkdir disk view
truncate -s 96M image
mkfs.ext4 -q -F image
mount -o loop image disk
mkdir disk/upper disk/lower disk/work disk/plain
tools/usr/bin/fuse-overlayfs -o "lowerdir=$work/disk/lower,upperdir=$work/disk/upper,workdir=$work/disk/work" view

cat >fill.py <<'PY'
import os, sys
written_in, read_in = sys.argv[1:]
SIZE = 60001
with open(written_in + '/filler', 'wb') as filler:
    while True:
        disk = os.statvfs(written_in)
        left = disk.f_bavail * disk.f_bsize - (4 << 20)
        if left < 65536: break
        filler.write(os.urandom(min(left, 1 << 20))); filler.flush(); os.fsync(filler.fileno())
fd = os.open(written_in + '/blocks', os.O_CREAT | os.O_RDWR, 0o600)
block = lambda n: bytes([n % 250 + 1]) * SIZE
synced = 0
try:
    while True:
        done = 0
        while done < SIZE: done += os.pwrite(fd, block(synced)[done:], synced * SIZE + done)
        os.fdatasync(fd)
        synced += 1
except OSError as error:
    print(f'{synced} blocks synced, then: {error.strerror}')
os.close(fd)
data = open(read_in + '/blocks', 'rb').read()
lost = [n for n in range(synced) if data[n * SIZE:(n + 1) * SIZE] != block(n)]
print(f'synced and not in the file: {lost}')
sys.exit(0 if lost else 1)
PY
echo "on ext4:"
if python3 fill.py disk/plain disk/plain; then exit 1; fi
rm disk/plain/*
echo "through fuse-overlayfs:"
python3 fill.py view disk/upper

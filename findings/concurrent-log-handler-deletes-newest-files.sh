#!/bin/sh
# concurrent-log-handler 0.9.31, Python 3.11, Linux.
#
# Expected: ConcurrentTimedRotatingFileHandler with maxBytes and backupCount deletes its oldest files.
# Observed: once a day has more rotations than backupCount, it deletes the file that it has just rotated, and keeps older
# ones. With a backupCount above the day's rotations, all lines stay.
# Output: of lines 1 to 20, backupCount=3 keeps [2, 3, 4, 20], and backupCount=100 keeps 20
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
python3 -m pip install --quiet --target packages concurrent-log-handler==0.9.31

cat >run.py <<'PY'
import logging
import time
from pathlib import Path
from concurrent_log_handler import ConcurrentTimedRotatingFileHandler

def kept(count):
    folder = Path(f"keep-{count}")
    folder.mkdir()
    logger = logging.getLogger(folder.name)
    logger.addHandler(ConcurrentTimedRotatingFileHandler(str(folder / "app.log"), when="D", maxBytes=100, backupCount=count))
    # Each line fills a file.
    for line in range(1, 21):
        logger.warning("%100d", line)
        time.sleep(0.05)
    return sorted(int(line) for file in folder.glob("app.log*") for line in file.read_text().split())

few, many = kept(3), kept(100)
print(f"of lines 1 to 20, backupCount=3 keeps {few}, and backupCount=100 keeps {len(many)}")
assert 19 not in few and min(few) < 17 and len(many) == 20
PY
PYTHONPATH=packages python3 run.py

// Lets a scanLog() view continue from a snapshot that is older than its log. The entries in between are never counted.
//
//   node old-snapshot.mts SNAPSHOT_FILE
//
// First read docs/operations/runbook.md#continue-from-an-old-snapshot, and change the two names to yours.
import { readFileSync } from 'node:fs'
import { json, openWal, snapshotStore, structured } from 'walrus-wal'

const LOG = 'sales'
const VIEW = 'totals'

// snapshotStore() would refuse to load this file. Its layout is in docs/reference/format.md#snapshots-of-views.
const file = readFileSync(process.argv[2]!)
const stateOffset = 20 + file.readUInt32LE(16)
const { revision } = JSON.parse(file.toString('utf8', 20, stateOffset))
const state = structured().decode(file.subarray(stateOffset))

const wal = await openWal(LOG, { encoding: json() })
await snapshotStore(`${LOG}/snapshots/${VIEW}`, { revision }).save(wal, wal.firstIndex - 1, state)
await wal.close()

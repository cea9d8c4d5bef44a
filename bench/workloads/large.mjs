// What grows with the size of a log: a 10 GB log against one of 100 MB, both with a cold page cache. Each key has 20
// events, spread over the whole log, which is the worst case for the key index.
import { execFileSync, spawnSync } from 'node:child_process'
import { fileURLToPath } from 'node:url'
import { payloads } from '../lib/data.mjs'
import { createLog } from '../lib/event-stores.mjs'

const SCRIPT = fileURLToPath(new URL('../lib/large-log.mjs', import.meta.url))
const EVENTS_PER_KEY = 20
const KEYS = 500_000
/** About 1,100 bytes in the log. */
const EVENT = Buffer.from(JSON.stringify({ ...payloads.json(0), note: 'leave at the door. '.repeat(44) }))

/** GNU dd calls posix_fadvise(), which needs no privileges and leaves other files cached. */
const DROP_CACHE = ['iflag=nocache', 'count=0', 'status=none']
const canDropCache = () => spawnSync('dd', [`if=${SCRIPT}`, ...DROP_CACHE]).status === 0

const contender = (measure, share) => async context => {
  const keys = context.scaled(KEYS * share)
  const history = { events: keys * EVENTS_PER_KEY, keys, dataOf: () => EVENT }
  const directory = await context.fixture('large', path => createLog(context.walrus, path, history))
  const options = { root: context.root, directory, measure, keys, eventsPerKey: EVENTS_PER_KEY }
  const isCold = canDropCache()
  if (!isCold) console.error('GNU dd is missing, so the page cache stays warm.')
  return () => {
    if (isCold) execFileSync('find', [directory, '-type', 'f', '-exec', 'dd', 'if={}', ...DROP_CACHE, ';'])
    return Number(execFileSync(process.execPath, [SCRIPT, JSON.stringify(options)]))
  }
}

export const large = [
  { measure: 'open', title: 'Open', unit: 'ms' },
  { measure: 'get', title: 'Random `get()`', unit: 'ms' },
  { measure: 'key', title: 'Read a key with 20 events', unit: 'ms' },
  {
    measure: 'memory',
    title: 'Peak memory after 20,000 `get()` calls and 2,000 key reads',
    unit: 'MiB',
    singleRound: true,
  },
].map(({ measure, ...workload }) => ({
  ...workload,
  name: `large-${measure}`,
  isOptIn: true,
  contenders: { 'walrus-wal': contender(measure, 1), '100 MB log': contender(measure, 1 / 100) },
}))

// Preloaded into the collector with --import. The program runs unchanged, but gets the functions below in place of the
// real ones: a small log, short intervals, and a live view that is so slow that retention overtakes it.
import { setTimeout as sleep } from 'node:timers/promises'
import * as rxjs from 'rxjs'
import * as walrus from 'walrus-wal'
import * as observables from 'walrus-wal/rxjs'
import { replaceImports } from './replace-imports.mjs'

export { concatMap, defer, fromEvent, retry, scan, startWith, takeUntil, timer } from 'rxjs'
export { json } from 'walrus-wal'

replaceImports(['rxjs', 'walrus-wal', 'walrus-wal/rxjs'], import.meta.url)

export const auditTime = () => rxjs.auditTime(10)

export async function openWal(directory, options) {
  const wal = await walrus.openWal(directory, { ...options, retention: { ...options.retention, maxBytes: 512 << 10 } })
  wal.on('pause', () => console.error('the log is full'))
  // These stand for lines that were accepted just before the signal. They are larger than the log, and add to no total.
  const { OVERFILL_ITEM: item } = process.env
  process.on('SIGTERM', () => {
    for (let n = 0; item && n < 9; n++) wal.append({ item, quantity: 0, padding: '.'.repeat(1e5) }).catch(() => {})
  })
  return wal
}

/** READ_MODEL_FROM stands for the option that a restore procedure tells the user to add. */
export function readModel(wal, name, options) {
  return walrus.readModel(wal, name, { ...options, from: process.env.READ_MODEL_FROM })
}

export function observe(wal, options) {
  async function project(entry) {
    if (entry.index % 3000 === 0) await sleep(500)
    return entry
  }
  return observables.observe(wal, { ...options, project })
}

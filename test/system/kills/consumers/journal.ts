import { appendFileSync, existsSync, readFileSync } from 'node:fs'

/** Records the indexes delivered to a handler. Writes are synchronous, so they survive SIGKILL. */
export class Journal {
  readonly #path: string

  constructor(path: string) {
    this.#path = path
  }

  delivered(indexes: readonly number[]): void {
    if (indexes.length > 0) appendFileSync(this.#path, `${indexes.join(' ')}\n`)
  }

  /** Called after a restart or a handler failure. */
  allowRedelivery(): void {
    appendFileSync(this.#path, 'again\n')
  }
}

/** Checks that every matching entry was delivered in order, and redelivered only where that is allowed. */
export function checkJournal(path: string, matches: (index: number) => boolean): { last: number; delivered: number } {
  const next = (index: number) => {
    let following = index + 1
    while (!matches(following)) following++
    return following
  }
  let last = 0
  let before = 0
  let delivered = 0
  for (const line of existsSync(path) ? readFileSync(path, 'utf8').split('\n') : []) {
    if (line === 'again') before = 0
    else if (line !== '') {
      for (const index of line.split(' ').map(Number)) {
        delivered++
        if (!matches(index)) throw new Error(`${path}: entry ${index} was delivered despite the filter`)
        if (index > next(last)) throw new Error(`${path}: entry ${index} came after ${last}: entries were skipped`)
        if (before !== 0 && index !== next(before)) throw new Error(`${path}: entry ${index} came after ${before}`)
        before = index
        last = Math.max(last, index)
      }
    }
  }
  return { last, delivered }
}

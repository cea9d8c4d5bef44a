/* Makes sync() and close() wait for the lines that the write streams of a log hold back. See FirstLine. */
import type { LogReader } from '../../common/backend/log.js'
import { settlesWithin, systemClock } from '../../util/clock.js'
import { keepAliveUntil } from '../../util/keep-alive.js'

/** How long close() waits for expected appends. They can wait for disk space, which close() never does. */
const EXPECTED_APPENDS_MS = 3000

const heldLines = new WeakMap<object, Set<Promise<void>>>()

/** `handled` resolves once the line is appended or refused, and must not reject. */
export function expectLine(log: object, handled: Promise<void>): void {
  const lines = heldLines.get(log) ?? new Set()
  heldLines.set(log, lines.add(handled))
  void handled.then(() => lines.delete(handled))
}

/** Set while held lines, or the calls of a view's update(), have not reached the writer. */
export function expectedAppends(log: LogReader<unknown>): Promise<unknown> | undefined {
  const calls = log.writer?.expectedAppends
  const lines = heldLines.get(log)
  return lines?.size ? keepAliveUntil(Promise.all([calls, ...lines])) : calls
}

export function closeAfterExpectedAppends(log: LogReader<unknown>, close: () => Promise<void>): Promise<void> {
  const expected = expectedAppends(log)
  return expected === undefined ? close() : settlesWithin(systemClock, expected, EXPECTED_APPENDS_MS).then(close)
}

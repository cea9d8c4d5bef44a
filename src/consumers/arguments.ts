/* The checks and errors that the calls which take a consumer's name have in common. */

import { isConsumerName } from '../checkpoints/name.js'
import { WalError } from '../common/errors.js'
import { viewOfHold, viewOfRow } from '../common/hold-kind.js'
import type { ConsumerInfo, ConsumerWaitOptions } from '../common/types/consumers.js'
import { checkArgument, checkOptions, type OptionRule, rules } from '../common/validate.js'
import { retiringAdvice } from '../common/view-advice.js'

const nameRule: OptionRule = {
  must: 'be 1 to 128 characters from A-Z a-z 0-9 . _ - and not start with a dot',
  isType: value => typeof value === 'string',
  isValid: value => isConsumerName(value as string),
}

export function checkName(call: string, name: string): void {
  checkArgument(call, 'name', name, nameRule)
}

/** Validates a call of `AppendableWal.waitForProcessed`. */
export function checkProcessedWait(name: string, index: number, options: Omit<ConsumerWaitOptions, 'ref'>): void {
  checkName('waitForProcessed()', name)
  checkArgument('waitForProcessed()', 'index', index, rules.index)
  checkOptions('waitForProcessed()', options, { timeoutMs: rules.timeout, signal: rules.signal })
  options.signal?.throwIfAborted()
}

/** Whether `waitForProcessed(name)` means this row of consumers(). It also takes a view's name, with or without the prefix. */
export function isWaitedFor(row: ConsumerInfo, name: string): boolean {
  return row.name === name || viewOfRow(row) === (viewOfHold(name) ?? name)
}

/** For a call that has got the plain name of a view, where it needs a consumer. */
export function notAConsumer(view: string): WalError {
  const message = `'${view}' is a view of scanLog(), and not a consumer. Nothing was changed. ${retiringAdvice(view)}`
  return new WalError('WAL_UNSUPPORTED', message)
}

export function processedTimeout(name: string, index: number, timeoutMs: number, exists: boolean): WalError {
  const problem = `Consumer '${name}' did not reach index ${index} within ${timeoutMs} ms.`
  const advice =
    ' No such consumer exists: none with this name is open here or has a checkpoint in the log. Compare the name with wal.consumers().'
  return new WalError('WAL_TIMEOUT', exists ? problem : problem + advice, { index })
}

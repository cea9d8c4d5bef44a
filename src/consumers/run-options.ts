import { internalsOf } from '../core/internals.js'
import type { RunOptions } from '../core/types.js'
import { checkOptions, invalidOption, objectWith, oneOf, optionsOf, rules } from '../core/validate.js'

/** Of all that reads in chunks. */
export const chunkRules = {
  chunkMaxEntries: rules.count,
  chunkMaxBytes: rules.count,
  signal: rules.signal,
  ref: rules.boolean,
}
const DECISIONS = ['stop', 'retry', 'skip', 'dead-letter']
const onErrorRule = {
  must: "be 'stop', 'retry', 'skip', 'dead-letter' or a function",
  isType: (value: unknown) => typeof value === 'string' || typeof value === 'function',
  holds: (value: unknown) => typeof value === 'function' || DECISIONS.includes(value as string),
}
const jitterRule = {
  must: 'be true, false or a number from 0 to 1',
  isType: (value: unknown) => typeof value === 'boolean' || typeof value === 'number',
  holds: (value: unknown) => Number(value) >= 0 && Number(value) <= 1,
}
const retryRules = {
  attempts: rules.count,
  minDelayMs: rules.duration,
  maxDelayMs: rules.duration,
  jitter: jitterRule,
  then: oneOf('stop', 'skip', 'dead-letter'),
}
const deadLetterRule = {
  must: 'be a log or a function',
  isType: (value: unknown) => typeof value === 'function' || objectWith('append', 'waitForDurable').isType(value),
}
const runRules = {
  ...chunkRules,
  onError: onErrorRule,
  retry: optionsOf(retryRules),
  deadLetter: deadLetterRule,
  concurrency: rules.count,
  key: rules.function,
}

/** `log`: the one that is read. */
export function checkRunOptions<T>(options: RunOptions<T>, log: object): void {
  checkOptions('run()', options, runRules)
  // Users may know one log by several objects: `traced` gives another.
  if (options.deadLetter === undefined || internalsOf(options.deadLetter)?.log !== log) return
  throw invalidOption(
    "Option 'deadLetter' of run() must be another log: what is put into the one that is read comes to the same handler again",
  )
}

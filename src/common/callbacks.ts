/* The rules for what the application's callbacks may return. test/system/callbacks.long.test.ts lists them all. */

import { discardIfPromise } from '../util/promises.js'
import { findFailedResponse, findUnfinishedWork, httpStatusOf, type WorkKind } from './unfinished-work.js'
import { wrongType } from './validate.js'

/** Registered, because an encoding and its log may come from different copies of the package. */
const IS_REFUSED_RESULT: unique symbol = Symbol.for('walrus-wal.isRefusedResult')

/** What to write instead, in a callback that may be async. Only a promise has started, so it alone must not run again. */
const ADVICE: Record<WorkKind, string> = {
  'a promise': 'Await every promise, as in "await Promise.all(items.map(send))". Use flatMap() for nested arrays',
  'a function': 'Call it, and await its result',
  'an iterator': 'Loop over it, and await each step. Use an async function instead of a generator',
  'an Observable': 'Await lastValueFrom(observable, { defaultValue: undefined }) instead',
  'an open Subscription':
    'Await lastValueFrom(observable, { defaultValue: undefined }) instead of subscribe(). Return nothing only if that Subscription does no work for these entries',
  'a Subject':
    'Its next() does not wait for subscribers, so do their work in this callback, and await it. Then return nothing',
}

/**
 * Returns the result of the callback `name`, or throws a TypeError if it is a promise or another thenable. A promise is
 * truthy, so an async filter would otherwise accept everything. Its rejection is ignored.
 */
export function refusePromise<Result>(name: string, result: Result, advice?: string): Result {
  if (!discardIfPromise(result)) return result
  const message = `${name}() must be synchronous, but returned a promise`
  throw refusedResult(advice === undefined ? message : `${message}. ${advice}`)
}

/**
 * Checks the awaited result of a callback after which entries count as processed. Throws a TypeError if it is work that
 * nobody will run or await, or the response to a failed request.
 */
export function refuseUnfinishedWork(callback: string, result: unknown, entryCount = 1): void {
  const work = findUnfinishedWork(result, entryCount)
  if (work === undefined) {
    refuseFailedResponse(callback, result, entryCount)
    return
  }
  const needsLoop = work.description !== work.kind && work.kind !== 'a promise'
  const advice = `${needsLoop ? 'Handle each item in a for...of loop, as follows. ' : ''}${adviceFor(work.kind, ADVICE)}`
  throw refusedResult(`${callback} returned ${work.description}, so its work may not be done. ${advice}`)
}

/** No status tells whether the callback has dealt with it, so this is neither a success nor a failure to retry. */
function refuseFailedResponse(callback: string, result: unknown, entryCount: number): void {
  const response = findFailedResponse(result, entryCount)
  if (response === undefined) return
  throw refusedResult(
    `${callback} returned a response with the status ${httpStatusOf(response)}, so its entries do not count as processed. Throw unless the request has succeeded, or use forwardToHttp(). Only if you have dealt with that status, return nothing`,
  )
}

/** Adds a warning for work that has not started, because dropping it would end the error and skip the entries. */
export function adviceFor(kind: WorkKind, advice: Record<WorkKind, string>): string {
  const isLazy = kind === 'a function' || kind === 'an Observable'
  return isLazy ? `${advice[kind]}. Do not just drop the return value, unless it was never meant to run` : advice[kind]
}

/** The TypeError for a result that a callback must not return. */
export function refusedResult(message: string): TypeError {
  return Object.defineProperty(wrongType(message), IS_REFUSED_RESULT, { value: true })
}

/**
 * Whether refusedResult() created the error. It is a fault of the program and not of one entry, so it must not reach an
 * error policy, which would skip every entry.
 */
export function isRefusedResult(error: unknown): error is TypeError {
  return (error as { [IS_REFUSED_RESULT]?: boolean } | null | undefined)?.[IS_REFUSED_RESULT] === true
}

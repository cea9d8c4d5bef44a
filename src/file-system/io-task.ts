import { invariantViolation } from '../core/errors.js'

/** A call that can be made in two ways: waited for, or blocking. */
export interface IoOp {
  wait(): Promise<unknown>
  block(): unknown
}

/**
 * Work that consists of such calls, written once for both ways: yields each call, gets what it answers (or its error, thrown where it
 * yielded), returns its result. Whoever drives it decides which way all of them are made.
 */
export type IoTask<Result> = Generator<IoOp, Result, unknown>

/** Makes the calls of a course one after the other, waiting for each. */
export async function runAsync<Result>(task: IoTask<Result>): Promise<Result> {
  let step = task.next()
  while (!step.done) {
    let answer: unknown
    try {
      answer = await step.value.wait()
    } catch (error) {
      step = task.throw(error)
      continue
    }
    step = task.next(answer)
  }
  return step.value
}

/** As `followed`, blocking. */
export function runSync<Result>(task: IoTask<Result>): Result {
  let step = task.next()
  while (!step.done) {
    let answer: unknown
    try {
      answer = step.value.block()
    } catch (error) {
      step = task.throw(error)
      continue
    }
    step = task.next(answer)
  }
  return step.value
}

/** A call that can only be waited for, as a course. */
export function* asyncOnly<Result>(wait: () => Promise<Result>): IoTask<Result> {
  return (yield { wait, block: cannotBlock }) as Result
}

function cannotBlock(): never {
  throw invariantViolation('A call that has to be waited for was to be made in a blocking way.')
}

import { invariantViolation } from '../core/errors.js'

/** One I/O call in both forms: `wait` is asynchronous and `block` is synchronous. */
export interface IoOp {
  wait(): Promise<unknown>
  block(): unknown
}

/**
 * A sequence of I/O calls that is written once and can run synchronously or asynchronously, as in the gensync package.
 * The generator yields each call and receives its result; a failure is thrown at the `yield`.
 */
export type IoTask<Result> = Generator<IoOp, Result, unknown>

/** Runs a task with asynchronous I/O. */
export async function runAsync<Result>(task: IoTask<Result>): Promise<Result> {
  let step = task.next()
  while (!step.done) {
    let result: unknown
    try {
      result = await step.value.wait()
    } catch (error) {
      step = task.throw(error)
      continue
    }
    step = task.next(result)
  }
  return step.value
}

/** Runs a task with blocking I/O. */
export function runSync<Result>(task: IoTask<Result>): Result {
  let step = task.next()
  while (!step.done) {
    let result: unknown
    try {
      result = step.value.block()
    } catch (error) {
      step = task.throw(error)
      continue
    }
    step = task.next(result)
  }
  return step.value
}

/** Wraps a call that has no synchronous form. */
export function* asyncOnly<Result>(wait: () => Promise<Result>): IoTask<Result> {
  return (yield { wait, block: cannotBlock }) as Result
}

function cannotBlock(): never {
  throw invariantViolation('An asynchronous-only operation was run synchronously.')
}

import { breachOf } from '../core/errors.js'

/** A call that can be made in two ways: waited for, or blocking. */
export interface Act {
  wait(): Promise<unknown>
  block(): unknown
}

/**
 * Work that consists of such calls, written once for both ways: yields each call, gets what it answers (or its error, thrown where it
 * yielded), returns its result. Whoever drives it decides which way all of them are made.
 */
export type Course<Result> = Generator<Act, Result, unknown>

/** Makes the calls of a course one after the other, waiting for each. */
export async function followed<Result>(course: Course<Result>): Promise<Result> {
  let step = course.next()
  while (!step.done) {
    let answer: unknown
    try {
      answer = await step.value.wait()
    } catch (error) {
      step = course.throw(error)
      continue
    }
    step = course.next(answer)
  }
  return step.value
}

/** As `followed`, blocking. */
export function followedSync<Result>(course: Course<Result>): Result {
  let step = course.next()
  while (!step.done) {
    let answer: unknown
    try {
      answer = step.value.block()
    } catch (error) {
      step = course.throw(error)
      continue
    }
    step = course.next(answer)
  }
  return step.value
}

/** A call that can only be waited for, as a course. */
export function* waitedFor<Result>(wait: () => Promise<Result>): Course<Result> {
  return (yield { wait, block: cannotBlock }) as Result
}

function cannotBlock(): never {
  throw breachOf('A call that has to be waited for was to be made in a blocking way.')
}

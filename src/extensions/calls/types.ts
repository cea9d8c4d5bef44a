import type { Wal } from '../../common/types/log.js'

/** What `serve` returns: a plain object whose properties are all functions. */
export type ServedFunctions<Functions> = { [Name in keyof Functions]: (...args: never[]) => unknown }

/** The option that `shareWal()` and `serveJetStreamWal()` have in common. */
export interface ServeOption<T, In, Functions> {
  /**
   * Gets the log in the owner, and returns the functions for `call()`.
   *
   * It is called each time this process becomes the owner, before any call is answered, so create `aggregates()` and
   * other state inside it. Calls run concurrently, like HTTP handlers.
   *
   * If it throws or rejects, this process gives the log up, fails `health()` and tries again with backoff.
   */
  serve?: ((owned: Wal<T, In>) => Functions | PromiseLike<Functions>) | undefined
  /**
   * The calls that run at once.
   *
   * The others wait in order, and are refused with `WAL_OVERLOADED` after a third of `timeoutMs`. Lower it if the
   * functions share a connection pool, or compute after I/O.
   * @defaultValue 10,000
   */
  maxRunningCalls?: number | undefined
}

/** Calls the functions of `serve` in whichever process owns the log. */
export interface Caller<Functions> {
  /**
   * Runs a function of `serve` in the owner, at most once, and resolves with its result. Arguments and results are
   * copied as JSON, also in the owner's own process. They may consist of plain objects, arrays, strings, finite numbers,
   * booleans and null. A result or a property may also be undefined.
   *
   * @throws The error of the function, with its name, message, stack and JSON properties. A `WalError` keeps its class
   * and its code, so the codes below show that nothing ran only if the function does not throw them itself.
   * @throws Without running the function: a `TypeError` if JSON would change an argument, `WAL_ENTRY_TOO_LARGE` if the
   * arguments are too large, `WAL_UNSUPPORTED` if the owner has no such function, `WAL_TIMEOUT` if there was no owner
   * for `timeoutMs`, `WAL_OVERLOADED` if the call could not start in a third of that, and `WAL_CLOSED` after `close()`.
   * @throws `WAL_OUTCOME_UNKNOWN` if the function may have run: the owner was lost, the function took longer than
   * `timeoutMs`, or its result could not be sent.
   */
  call<Name extends keyof Functions & string>(
    name: Name,
    ...args: Functions[Name] extends (...args: infer Args) => unknown ? Args : never
  ): Promise<Functions[Name] extends (...args: never[]) => infer Result ? Awaited<Result> : never>
}

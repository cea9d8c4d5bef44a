import { AsyncLocalStorage, AsyncResource } from 'node:async_hooks'

/** Has a value while the function of a command() runs, and in everything that it awaits or starts. */
export const commandContext: AsyncLocalStorage<object | undefined> = /* @__PURE__ */ new AsyncLocalStorage()

/**
 * Runs listeners, subscribers and handlers, which serve the whole program. They would otherwise count as a part of the
 * command that happened to start or wake them, and a load() of theirs would fail it. Other async contexts are kept.
 */
export function outsideCommand<Result>(run: () => Result): Result {
  return commandContext.getStore() === undefined ? run() : commandContext.run(undefined, run)
}

/** Binds a callback to the subscriber's async context. It would otherwise get that of the request which has caused the event. */
export function inSubscriberContext<Args extends unknown[]>(
  callback: (...args: Args) => void,
): (...args: Args) => void {
  return outsideCommand(() => AsyncResource.bind(callback))
}

/**
 * The class of the promises that async functions return. The build puts it in place of every use of the global Promise
 * (see rolldown.config.mjs), which an application can replace. Bluebird runs callbacks only in the next event loop
 * iteration, so a cursor would deliver one entry for each iteration, and events would overtake promises.
 */
export const NativePromise = /* @__PURE__ */ (() => (async () => {})().constructor as PromiseConstructor)()

import { createRequire } from 'node:module'
import type * as NodeStream from 'node:stream'
import load from './load-readable-stream.cjs'

type Streams = Pick<typeof NodeStream, 'Duplex' | 'Readable' | 'Transform' | 'Writable' | 'finished'>
type StreamClass = 'Duplex' | 'Readable' | 'Transform' | 'Writable'

/**
 * The readable-stream classes, which behave the same on every runtime, typed as Node's so that users need no extra type
 * package. The module takes as long to load as the rest of the library, so it is loaded on first use.
 */
export const Duplex = /* @__PURE__ */ lazyBase('Duplex')
export const Readable = /* @__PURE__ */ lazyBase('Readable')
export const Transform = /* @__PURE__ */ lazyBase('Transform')
export const Writable = /* @__PURE__ */ lazyBase('Writable')

export function finished(stream: Parameters<Streams['finished']>[0], callback: (error?: Error | null) => void): void {
  streams().finished(stream, callback)
}

let loaded: Streams | undefined

function streams(): Streams {
  loaded ??= loadWithRequire() as Streams
  return loaded
}

/**
 * readable-stream calls `require`, which does not exist in an ESM bundle. esbuild's shim falls back to a global
 * `require`, so one is provided for the duration of the load.
 */
function loadWithRequire(): unknown {
  const scope = globalThis as { require?: unknown }
  if (scope.require !== undefined) return load()
  scope.require = createRequire(import.meta.url ?? process.execPath)
  try {
    return load()
  } finally {
    delete scope.require
  }
}

/** Returns a base class that links itself to the real stream class when it is first instantiated. */
function lazyBase<Name extends StreamClass>(name: Name): Streams[Name] {
  let isLinked = false
  function LazyBase(...options: unknown[]): object {
    const base = streams()[name]
    if (!isLinked) Object.setPrototypeOf(LazyBase.prototype, base.prototype)
    isLinked = true
    return Reflect.construct(base, options, new.target as never)
  }
  return LazyBase as unknown as Streams[Name]
}

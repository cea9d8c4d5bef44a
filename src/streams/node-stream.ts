import { createRequire } from 'node:module'
import type * as NodeStream from 'node:stream'
import load from './load-readable-stream.cjs'

type Streams = Pick<typeof NodeStream, 'Duplex' | 'Readable' | 'Transform' | 'Writable' | 'finished'>
type StreamClass = 'Duplex' | 'Readable' | 'Transform' | 'Writable'

/**
 * The stream classes everything here is built on: readable-stream's, which behave alike on every runtime and release, typed as
 * Node's own so that users need no further types. This is the one place where the two are taken for each other. Loading them takes
 * as long as loading all the rest, so it waits until the first stream is made.
 */
export const Duplex = /* @__PURE__ */ standIn('Duplex')
export const Readable = /* @__PURE__ */ standIn('Readable')
export const Transform = /* @__PURE__ */ standIn('Transform')
export const Writable = /* @__PURE__ */ standIn('Writable')

export function finished(stream: Parameters<Streams['finished']>[0], callback: (error?: Error | null) => void): void {
  streams().finished(stream, callback)
}

let loaded: Streams | undefined

function streams(): Streams {
  loaded ??= loadWithRequire() as Streams
  return loaded
}

/**
 * A bundler that makes an ES module of all leaves calls in readable-stream of a `require` that ES modules do not have; esbuild's then
 * looks for a global one. So there is one, as long as it is being loaded.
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

/** A class to extend whose own base is found when the first object is made. */
function standIn<Name extends StreamClass>(name: Name): Streams[Name] {
  let isLinked = false
  function StandIn(...options: unknown[]): object {
    const base = streams()[name]
    if (!isLinked) Object.setPrototypeOf(StandIn.prototype, base.prototype)
    isLinked = true
    return Reflect.construct(base, options, new.target as never)
  }
  return StandIn as unknown as Streams[Name]
}

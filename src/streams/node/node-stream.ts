import { createRequire } from 'node:module'
import type * as NodeStream from 'node:stream'
import { builtin } from '../../util/builtins.js'
import load from './load-readable-stream.cjs'
import { type Composing, composeWith, failOnAbort, type Operator } from './operators.js'

type Streams = Pick<typeof NodeStream, 'Duplex' | 'Readable' | 'Transform' | 'Writable' | 'finished'>
type StreamClass = 'Duplex' | 'Readable' | 'Transform' | 'Writable'

/**
 * The readable-stream classes, which behave the same on every runtime, as subclasses of Node's. The module takes as
 * long to load as the rest of the library, so it is loaded on first use.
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
    if (!isLinked) Object.setPrototypeOf(LazyBase.prototype, prototypeFor(name))
    isLinked = true
    // readable-stream's constructors test `instanceof` against its own classes, so the prototype is replaced afterward.
    return Object.setPrototypeOf(Reflect.construct(streams()[name], options), (new.target as () => void).prototype)
  }
  return LazyBase as unknown as Streams[Name]
}

/** Methods that return a new stream, which can read this one with an async generator. */
export const OPERATORS = ['map', 'filter', 'flatMap', 'drop', 'take', 'compose'] as const

const prototypes: { [Name in StreamClass]?: object } = {}

/**
 * Puts readable-stream's members on top of the prototype of Node's class, because Koa, hapi and the AWS SDK recognize
 * streams with `instanceof`. A Duplex gets that of Transform, which is the public type of transform().
 */
function prototypeFor(name: StreamClass): object {
  if (prototypes[name] !== undefined) return prototypes[name]
  const members: PropertyDescriptorMap = {}
  // The chain ends at EventEmitter, which both implementations share.
  for (let at = streams()[name].prototype; !Object.hasOwn(at, 'emit'); at = Object.getPrototypeOf(at))
    Object.assign(members, { ...Object.getOwnPropertyDescriptors(at), ...members })
  if (name !== 'Writable') mendOperators(members)
  if (name !== 'Writable') members['pipe']!.value = withCaughtWrites(members['pipe']!.value)
  if (name !== 'Writable') members['unpipe']!.value = withoutStaleWaits(members['unpipe']!.value)
  // The destroy() that a Duplex or a Transform inherits never calls back for queued writes.
  if (name !== 'Readable') members['destroy']!.value = streams().Writable.prototype.destroy
  if (name !== 'Readable') members['end']!.value = unlessDestroyed(members['end']!.value)
  const base = builtin('stream')[name === 'Duplex' ? 'Transform' : name]
  prototypes[name] = Object.create(base.prototype, members) as object
  return prototypes[name]
}

function mendOperators(members: PropertyDescriptorMap): void {
  members['compose']!.value = composeWith(streams() as unknown as Composing)
  for (const operator of OPERATORS) {
    const derive: Operator = members[operator]!.value
    members[operator]!.value = function (this: NodeStream.Readable, ...args: unknown[]) {
      const derived = derive.apply(this, args)
      const { signal } = Object(args[1])
      if (signal) failOnAbort(this, signal)
      return Object.setPrototypeOf(derived, prototypeFor(operator === 'compose' ? 'Duplex' : 'Readable'))
    }
  }
}

type End = (this: NodeStream.Writable, ...args: unknown[]) => unknown

/**
 * Wraps end(), so that it does not mark a destroyed stream as ended. pipeline() and finished() would take the 'close' that
 * follows for success. With a chunk, end() already refuses a destroyed stream, and passes the error to its callback.
 */
function unlessDestroyed(end: End): End {
  return function (...args) {
    if (!this.destroyed || this.writableEnded) return end.apply(this, args)
    const callback = args.find(arg => typeof arg === 'function')
    return end.call(this, '', callback)
  }
}

type Pipe = (this: NodeStream.Readable, target: NodeStream.Writable, options?: object) => unknown

/** Wraps pipe(), so that an exception of write() fails that destination, as in Node.js 24, and does not end the process. */
function withCaughtWrites(pipe: Pipe): Pipe {
  return function (target, options) {
    const position = this.listenerCount('data')
    pipe.call(this, target, options)
    const listener = this.listeners('data')[position] as ((chunk: unknown) => void) | undefined
    function write(chunk: unknown): void {
      try {
        listener!(chunk)
      } catch (error) {
        target.destroy(error as Error)
      }
    }
    // With that property, unpipe() removes the wrapper.
    if (listener) this.off('data', listener).on('data', Object.assign(write, { listener }))
    return target
  }
}

type Unpipe = NodeStream.Readable['unpipe']

/** The private state of readable-stream that records which destinations must emit 'drain' before reading continues. */
type DrainState = { pipes: object[] } & (
  | { multiAwaitDrain: true; awaitDrainWriters: Set<object> }
  | { multiAwaitDrain: false; awaitDrainWriters: object | null }
)

/** Wraps unpipe(), so that a stream waits only for the destinations that it still has, as in Node.js 26. */
export function withoutStaleWaits(unpipe: Unpipe): Unpipe {
  return function (this: NodeStream.Readable, target) {
    unpipe.call(this, target)
    const state: DrainState = Reflect.get(this, '_readableState')
    if (state.pipes.length === 0) {
      Object.assign(state, { multiAwaitDrain: false, awaitDrainWriters: null })
    } else if (state.multiAwaitDrain) {
      const wasAwaited = state.awaitDrainWriters.delete(target!)
      if (wasAwaited && state.awaitDrainWriters.size === 0) this.resume()
    }
    return this
  }
}

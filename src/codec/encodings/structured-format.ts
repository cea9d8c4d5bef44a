/* The bytes of structured(): V8's serialization of a value, and then that of the prototypes, which V8 does not store. */

import type { DefaultDeserializer } from 'node:v8'
import { builtin, types } from '../../util/builtins.js'
import { nameOfFormat, OTHER_RUNTIME } from './structured-names.js'

/** The objects of a value whose prototype is null or data, each with that prototype. */
export type Prototypes = Map<object, object | null>

/** Everything that is stored in V8's format must come from here, or an earlier version of Node.js may not read it. */
export function serialize(data: unknown, prototypes?: Prototypes): Buffer {
  const v8 = builtin('v8')
  if (!prototypes?.size || !hasSerializerClass()) return asVersion15(v8.serialize(data))

  const writer = new v8.DefaultSerializer()
  writer.writeHeader()
  writer.writeValue(data)
  writer.writeValue(prototypes) // It refers to the objects of the first value.
  return asVersion15(writer.releaseBuffer())
}

let isV8: boolean | undefined

/** Bun has no DefaultSerializer. The answer is kept, because it costs as much as serializing an entry. */
function hasSerializerClass(): boolean {
  isV8 ??= nameOfFormat(builtin('v8').serialize(0)) === 'structured'
  return isV8
}

/**
 * V8 refuses a later version than its own, and Node.js 26 has 15. Version 16 only allows lengths above 4 GiB, so a smaller
 * value needs nothing but the older label.
 */
function asVersion15(bytes: Buffer): Buffer {
  if (bytes[0] === 0xff && bytes[1] === 16 && bytes.length < 2 ** 32) bytes[1] = 15
  return bytes
}

export function deserialize(stored: Buffer): unknown {
  try {
    // Bun has no DefaultDeserializer, and its typed arrays already have their own memory.
    if (nameOfFormat(stored) !== 'structured') return builtin('v8').deserialize(stored)
    const reader = owningReader(stored)
    reader.readHeader()
    const value: unknown = reader.readValue()
    restorePrototypes(reader, stored)
    return value
  } catch (cause) {
    // The name of an older log does not tell which runtime has written it.
    if (nameOfFormat(stored) === nameOfFormat(builtin('v8').serialize(0))) throw cause
    throw new Error(`It is not in the format of this runtime. ${OTHER_RUNTIME}`, { cause })
  }
}

/** Call it after the first value of `bytes` was read. */
function restorePrototypes(reader: DefaultDeserializer, bytes: Buffer): void {
  const isAtEnd = reader.readRawBytes(0).byteOffset === bytes.byteOffset + bytes.length
  if (isAtEnd) return
  for (const [object, prototype] of reader.readValue() as Prototypes) Object.setPrototypeOf(object, prototype)
}

/**
 * Each typed array, Buffer and DataView that it reads owns exactly its bytes. Node.js returns views of the input, so
 * `new DataView(array.buffer)` would read and change other data.
 */
function owningReader(bytes: Buffer): DefaultDeserializer {
  const reader = new (builtin('v8').DefaultDeserializer)(bytes) as DefaultDeserializer & { _readHostObject(): unknown }
  const readView = reader._readHostObject.bind(reader)
  reader._readHostObject = () => {
    const view = readView() as ArrayBufferView
    // All typed arrays share this slice(), which copies. A Buffer overrides it with one that does not.
    if (!types.isDataView(view)) return Uint8Array.prototype.slice.call(view)
    return new DataView(view.buffer.slice(view.byteOffset, view.byteOffset + view.byteLength))
  }
  return reader
}

import crypto from 'node:crypto'
import { syncBuiltinESMExports } from 'node:module'
import { Random } from '../../src/testing/simulation/random.js'

/** A longer piece only has to be hard to compress, and is drawn once: what logs hold in reserve took most of the time. */
const IDENTIFIER_BYTES = 64

/** Until the returned function is called, `randomBytes` gives the same bytes in every run: a state can then be reached again. */
export function useRandomBytesOf(seed: number): () => void {
  const { randomBytes } = crypto
  const random = new Random(seed ^ 0x5eed)
  const replace = (replacement: typeof randomBytes) => {
    crypto.randomBytes = replacement
    syncBuiltinESMExports()
  }
  const draw = (size: number) => Buffer.from(Array.from({ length: size }, () => random.below(256)))
  const pieces = new Map<number, Buffer>()
  const give = (size: number) => {
    if (size <= IDENTIFIER_BYTES) return draw(size)
    const piece = pieces.get(size) ?? draw(size)
    pieces.set(size, piece)
    return piece
  }
  replace(give as typeof randomBytes)
  return () => replace(randomBytes)
}

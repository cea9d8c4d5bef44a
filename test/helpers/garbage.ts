import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'

setFlagsFromString('--expose-gc')
export const collectGarbage = runInNewContext('gc') as () => void

/** Runs the garbage collector up to ten times and returns how many of the objects are still reachable. */
export async function countRetained(references: WeakRef<object>[]): Promise<number> {
  let retained = references.length
  for (let round = 0; round < 10 && retained > 0; round++) {
    await new Promise(resolve => setImmediate(resolve))
    collectGarbage()
    retained = references.filter(reference => reference.deref() !== undefined).length
  }
  return retained
}

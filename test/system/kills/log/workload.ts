import { join } from 'node:path'
import { type Context, start, type Workload } from '../driver.js'
import { readLedger } from './ledger.js'
import { verifyLog } from './verify.js'

/** Kills a writer. The log must contain every acknowledged entry and none that was not appended. */
export function log({ root, seed, random, format }: Context): Workload {
  const [directory, ledger] = [join(root, 'log'), join(root, 'ledger')]
  const counts = { writing: 0, opening: 0, idle: 0, recoveries: 0, compared: 0 }

  async function verify(): Promise<void> {
    const verified = await verifyLog(directory, seed, readLedger(ledger), format)
    counts.compared += verified.entries
    if (verified.recovered) counts.recoveries++
  }

  return {
    async round(round) {
      const isEarly = random() < 0.25
      const writer = start(new URL('writer.js', import.meta.url), [directory, ledger, format, seed, round])
      // On a slow machine, every random kill could precede the first commit and leave nothing to check.
      await writer.printed(round % 3 === 0 ? 'acknowledged' : isEarly ? 'opening' : 'open')
      const reached = (await writer.killAfter(random() * random() * (isEarly ? 40 : 150))).at(-1)
      counts[reached === 'open' || reached === 'acknowledged' ? 'writing' : reached === 'done' ? 'idle' : 'opening']++
      // Sometimes skip verification, so that the next writer runs recovery and may be killed during it.
      if (random() >= 0.25) await verify()
    },

    async finish() {
      await verify()
      let total = 0
      for (const { opened, acknowledged } of readLedger(ledger).values()) total += Math.max(0, acknowledged - opened)
      const { writing, opening, idle, recoveries, compared } = counts
      const kills = `${writing} while writing, ${opening} while opening, ${idle} when idle`
      return `${kills}; ${recoveries} recoveries checked; ${total} entries acknowledged, ${compared} compared`
    },
  }
}

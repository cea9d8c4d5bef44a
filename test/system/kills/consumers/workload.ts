import { join } from 'node:path'
import { type Context, start, type Workload } from '../driver.js'
import { checkJournal } from './journal.js'
import { View } from './view.js'

const SERVICE = new URL('service.js', import.meta.url)

/**
 * Kills a process that writes and consumes a log. Every handler must receive every entry in order at least once, and
 * the SQLite view exactly once.
 */
export function consumers({ root, seed, random }: Context): Workload {
  function checkJournals() {
    const of = (name: string, matches: (index: number) => boolean = () => true) =>
      checkJournal(join(root, `${name}.journal`), matches)
    return {
      plain: of('plain'),
      flaky: of('flaky'),
      thirds: of('thirds', index => index % 3 === 0),
      pulled: of('pulled'),
    }
  }

  function checkView(): { count: number; last: number } {
    const view = new View(join(root, 'view.db'))
    const summary = view.summary()
    view.close()
    if (summary.count !== summary.last) throw new Error(`the view has ${summary.count} entries up to ${summary.last}`)
    return summary
  }

  return {
    async round(round) {
      const service = start(SERVICE, [root, seed + round, 'write'])
      // Sometimes the kill comes during startup.
      if (random() < 0.9) await service.printed()
      await service.killAfter(random() * 800)
      checkJournals()
      if (round % 5 === 0) checkView()
    },

    async finish(rounds) {
      // This run lets the consumers catch up.
      const lines = await start(SERVICE, [root, seed + rounds + 1, 'finish']).ended(0)
      const last = Number(lines.findLast(line => line.startsWith('last '))!.slice(5))
      const seen = checkJournals()
      const expected = { plain: last, flaky: last, thirds: last - (last % 3), pulled: last }
      for (const name of ['plain', 'flaky', 'thirds', 'pulled'] as const) {
        if (seen[name].last !== expected[name])
          throw new Error(`consumer ${name} reached only entry ${seen[name].last} of ${last}`)
      }
      if (checkView().last !== last) throw new Error(`the view did not reach entry ${last}`)
      const deliveries = Object.values(seen).reduce((sum, { delivered }) => sum + delivered, 0)
      return `${last} entries acknowledged, delivered ${deliveries} times to four handlers and once to the view`
    },
  }
}

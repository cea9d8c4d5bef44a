import * as msgpackr from 'msgpackr'
import { transformSync } from 'rolldown/utils'
import { firstValueFrom } from 'rxjs'
import { expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { type Encoding, json, openWal } from '../../src/index.js'
import { scanLog } from '../../src/rxjs.js'
import { sample } from '../helpers/samples/programs.js'

/** Each call returns a new encoder, as a restart does. */
function encodingOfGuide(): Encoding<State> {
  const [setUp] = sample('guides/writing-and-reading.md', 'msgpackr').split('await using')
  const body = transformSync('sample.ts', setUp!).code.replace(/^(import|export) .*/gm, '')
  return new Function('{ Packr, pack, unpack }', `${body}; return encoding`)(msgpackr)
}

type State = ReturnType<typeof initial>

function initial() {
  const account = { cents: 0 }
  return {
    total: new Float64Array(1),
    accounts: [account],
    accountsById: new Map([[7, account]]),
    seen: new Set<number>(),
    last: new Date(0),
    exact: 0n,
  }
}

function evolve(state: State, cents: number): State {
  state.total[0]! += cents
  state.accountsById.get(7)!.cents += cents
  state.seen.add(cents)
  state.last.setTime(cents)
  state.exact += BigInt(cents)
  return state
}

it("keeps a view exact through restarts with the guide's custom encoding", async () => {
  const fileSystem = new SimulatedFileSystem()
  const expected = initial()
  for (const cents of [150, 45_000, 7]) {
    await using wal = await openWal('/log', { encoding: json<number>(), fileSystem })
    await wal.append(cents)
    const view = scanLog(wal, 'totals', { initial, evolve, encoding: encodingOfGuide() })
    expect(await firstValueFrom(view)).toEqual(evolve(expected, cents))
  }
})

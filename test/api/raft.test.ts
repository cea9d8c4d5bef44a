import { mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Wal } from '../../src/index.js'
import { fromRoot } from '../helpers/project.js'
import { recipeCode } from '../helpers/samples/programs.js'
import { tempDirectory } from '../helpers/temp-directory.js'

interface Message {
  term: number
  previous: { index: number; term: number }
  entries: { data: string; term: number }[]
}
interface Follower {
  wal: Wal<string>
  receive(message: Message): Promise<boolean>
  hard(): { term: number; votedFor: string | null }
  close(): Promise<unknown>
}

const directory = tempDirectory('raft')
afterAll(() => rmSync(directory, { recursive: true }))

let openFollower: (directory: string) => Promise<Follower>

/** Extracts openFollower() from the recipe and imports it against the sources. */
beforeAll(async () => {
  const program = recipeCode('raft').replace("'walrus-wal'", "'../../src/index.js'")
  mkdirSync(fromRoot('build/raft'), { recursive: true })
  writeFileSync(fromRoot('build/raft/follower.ts'), program)
  ;({ openFollower } = await import(/* @vite-ignore */ fromRoot('build/raft/follower.ts')))
})

/** A seeded pseudorandom generator. */
function numbers(seed: number): (below: number) => number {
  let state = seed
  return below => (state = (state * 48271) % 2147483647) % below
}

type Log = Message['entries']

/** Builds an AppendEntries message with a random slice of the leader's log. */
function messageOf(term: number, log: Log, index: number, next: (below: number) => number): Message {
  const previous = { index, term: index === 0 ? 0 : log[index - 1]!.term }
  return { term, previous, entries: log.slice(index, index + next(5)) }
}

function stored({ wal }: Follower): Log {
  return Array.from({ length: wal.lastIndex }, (_, i) => wal.getSync(i + 1)).map(({ data, term }) => ({ data, term }))
}

describe('the Raft follower of the recipe', () => {
  it.each([1, 2, 3, 4, 5, 6])(
    'keeps acknowledged entries despite duplicate, late and reordered messages (seed %i)',
    async seed => {
      const next = numbers(seed * 7919)
      const follower = await openFollower(join(directory, String(seed)))
      const sent: Message[] = []
      let log: Log = []
      let acknowledged = 0
      let taken = 0
      for (let term = 1; term <= 5; term++) {
        // A new leader has all acknowledged entries, and possibly more from its predecessor.
        const kept = acknowledged + next(log.length - acknowledged + 1)
        const own = Array.from({ length: 8 }, (_, i) => ({ data: `${term}.${i}`, term }))
        log = [...log.slice(0, kept), ...own]
        for (let i = 0; i < 25; i++) {
          sent.push(messageOf(term, log, next(2) === 0 ? acknowledged : next(log.length + 1), next))
          const message = sent[next(2) === 0 ? sent.length - 1 : next(sent.length)]! // Often a duplicate.
          const accepted = await follower.receive(message)
          if (message.term < follower.hard().term) expect(accepted).toBe(false)
          if (accepted) taken++
          if (accepted && message.term === term)
            acknowledged = Math.max(acknowledged, message.previous.index + message.entries.length)
          expect(stored(follower).slice(0, acknowledged)).toEqual(log.slice(0, acknowledged))
        }
      }
      expect(taken).toBeGreaterThan(10)
      await follower.close()
    },
  )

  it('persists its term and serializes concurrent messages', async () => {
    const path = join(directory, 'turns')
    const follower = await openFollower(path)
    const log = ['a', 'b', 'c', 'd'].map(data => ({ data, term: 3 }))
    const message = { term: 3, previous: { index: 0, term: 0 }, entries: log }
    const late = { ...message, entries: log.slice(0, 1) }
    expect(await Promise.all([message, late, message, late].map(one => follower.receive(one)))).toEqual(
      Array(4).fill(true),
    )
    await follower.close()
    const again = await openFollower(path)
    expect([again.hard(), stored(again)]).toEqual([{ term: 3, votedFor: null }, log])
    expect(await again.receive({ ...message, term: 2 })).toBe(false)
    await again.close()
  })
})

import { type ChildProcess, fork } from 'node:child_process'
import { once } from 'node:events'
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { expect, it, onTestFinished } from 'vitest'
import { followWal, json } from '../../../src/index.js'
import { assertBuildIsFresh, fromRoot } from '../../helpers/project.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { IS_SOAK } from '../../helpers/tier.js'
import { closeAfterTest, dataOf, feed, logAt, storeOn, upTo } from './helpers.js'

interface Link {
  index: number
  previous: number | null
  id: number
  pid: number
}

const TAKEOVERS = IS_SOAK ? 100 : 12

it('processes each entry once while owners are killed or hand over, and standbys take over in onOwner', async () => {
  assertBuildIsFresh()
  const root = tempDirectory('state-store')
  const children = new Map<number, ChildProcess>()
  const start = () => {
    const child = fork(fromRoot('test', 'extensions', 'state-store', 'owner.mjs'), [root], { execArgv: [] })
    children.set(child.pid!, child)
    child.once('exit', () => children.delete(child.pid!))
  }
  const stop = (child: ChildProcess, signal: NodeJS.Signals) => {
    child.kill(signal)
    return once(child, 'exit')
  }
  const killAll = () => Promise.all(Array.from(children.values(), child => stop(child, 'SIGKILL')))
  onTestFinished(() => killAll().then(() => rmSync(root, { recursive: true })))

  // The backlog outlasts the test, so that every stop meets a busy store.
  const input = await logAt(undefined, join(root, 'in'))
  await feed(input, 100_000)
  await input.close()
  start()
  start()

  const follower = closeAfterTest(await followWal(join(root, 'out'), { encoding: json<Link>(), waitForLog: true }))
  const seen: Link[] = []
  let takeovers = 0
  for await (const { data } of follower.tail()) {
    seen.push(data)
    const owner = children.get(data.pid)
    if (owner === undefined || data.index % 20 !== 0) continue
    if (takeovers++ === TAKEOVERS) break
    await sleep(takeovers % 7)
    const isHandover = takeovers % 4 === 0
    expect(await stop(owner, isHandover ? 'SIGTERM' : 'SIGKILL')).toEqual(isHandover ? [0, null] : [null, 'SIGKILL'])
    start()
  }
  await killAll()

  const [changelog, output] = [await logAt(undefined, join(root, 'state')), await logAt(undefined, join(root, 'out'))]
  const links = (await dataOf(output)) as Link[]
  expect(links.slice(0, seen.length)).toEqual(seen)
  expect(links.map(({ index }) => index)).toEqual(upTo(links.length))
  expect(links.map(({ previous }) => previous)).toEqual([null, ...links.slice(0, -1).map(({ id }) => id)])
  expect((await storeOn(changelog, output)).get('id')).toBe(links.at(-1)!.id)
  expect(changelog.firstIndex).toBeGreaterThan(1)
})

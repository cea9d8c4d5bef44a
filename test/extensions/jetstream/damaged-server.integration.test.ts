// "A damaged server" in docs/reference/jetstream.md, step by step.
import { readFileSync, renameSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { NatsCluster } from '../../helpers/jetstream/cluster.js'
import { eventually, openWriter, storedData } from '../../helpers/jetstream/logs.js'
import { rejection } from '../../helpers/waiting.js'
import { limitRetries } from './limit-retries.js'

const LAST_RECORD = '"isClosed":true'

it('sends the operator to the other servers, which have every entry', { timeout: 240_000 }, async () => {
  const cluster = await NatsCluster.start()
  onTestFinished(() => cluster.remove())
  const connection = await cluster.connect('n1')
  const wal = await openWriter(connection, 'log')
  for (const data of ['a', 'b', 'c']) await wal.append(data)
  await wal.close()

  const store = join(cluster.directory, 'data/n3')
  const path = join(store, 'jetstream/$G/streams/WAL_log/msgs/1.blk')
  await cluster.moveLeader(connection, 'WAL_log', 'n3')
  await eventually(() => readFileSync(path).includes(LAST_RECORD))
  await cluster.stop('n3', 'SIGTERM')
  const bytes = readFileSync(path)
  bytes[bytes.lastIndexOf(LAST_RECORD) + 1]! ^= 1
  writeFileSync(path, bytes)
  cluster.startNode('n3')
  await cluster.moveLeader(connection, 'WAL_log', 'n3')

  const restoreRetries = limitRetries()
  expect(String(await rejection(openWriter(connection, 'log')))).toContain('jetstream.md#a-damaged-server')
  restoreRetries()

  await cluster.stop('n3', 'SIGTERM')
  expect(await storedData(connection, 'log')).toEqual(['a', 'b', 'c'])

  renameSync(store, `${store}.damaged`)
  cluster.startNode('n3')
  await cluster.moveLeader(connection, 'WAL_log', 'n3')
  await (await openWriter(connection, 'log')).append('d')
  expect(await storedData(connection, 'log')).toEqual(['a', 'b', 'c', 'd'])
})

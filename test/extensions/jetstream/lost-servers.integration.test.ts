// No host may start an empty log in place of one that is lost.
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { jetstreamManager } from '@nats-io/jetstream'
import { beforeAll, expect, it, onTestFinished } from 'vitest'
import { followJetStreamWal } from '../../../src/extensions/jetstream/index.js'
import { health } from '../../../src/index.js'
import { useWorkingDirectory, walrus } from '../../helpers/cli/in-process.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { NatsCluster } from '../../helpers/jetstream/cluster.js'
import { intercept, jsonResponse, REFUSED } from '../../helpers/jetstream/connections.js'
import { eventually, logStreamConfig, openWriter, startServer } from '../../helpers/jetstream/logs.js'
import { assertBuildIsFresh } from '../../helpers/project.js'
import { createLogOn, extractProgram, guideOpening, Program } from '../../helpers/samples/jetstream-programs.js'
import { walError } from '../../helpers/waiting.js'
import { serviceFixture } from './service-fixture.js'

/** A host prints the code of the error that ends it. A service does not end, so it prints why it cannot be the owner. */
const PRINT_ERRORS = `process.on('uncaughtException', ({ code }) => {
  console.log(code)
  process.exit(1)
})\n`

const HOSTS = {
  'openJetStreamWal()': `${PRINT_ERRORS}${guideOpening()}
    console.log('stored', await wal.append('tea'))`,
  'a standby view': `${PRINT_ERRORS}${extractProgram("Keep a standby's view current")}
    console.log('stored', await wal.append('tea'))`,
  'serveJetStreamWal()': `${extractProgram('One service on several hosts')
    .replace(
      '  serve:',
      '  logger: { debug() {}, info() {}, warn() {}, error: ({ error }) => console.log(error.code) },\n$&',
    )
    .replace("'request-7'", 'String(process.pid)')}
    console.log('stored')`,
}

useWorkingDirectory()
beforeAll(assertBuildIsFresh)

it.for(Object.entries(HOSTS))(
  "the guide's program with %s waits for a restore after the loss of all servers",
  async ([, code]) => {
    const cluster = await NatsCluster.start()
    onTestFinished(() => cluster.remove())
    const url = cluster.rewriteAddresses('nats://127.0.0.1:4222,127.0.0.1:4223,127.0.0.1:4224/sales')
    const start = () => new Program(cluster.rewriteAddresses(code))
    const prints = (host: Program, text: string) => eventually(() => host.lines.some(line => line.startsWith(text)))

    await createLogOn(cluster)
    const survivor = start()
    await prints(survivor, 'stored')
    expect(await walrus(`backup ${url} before`)).toMatchObject({ status: 0 })

    for (const name of cluster.names) await cluster.kill(name)
    rmSync(join(cluster.directory, 'data'), { recursive: true })
    for (const name of cluster.names) cluster.startNode(name)
    const restarted = start()
    await prints(restarted, 'WAL_NOT_FOUND')
    expect(await walrus(`backup ${url} after`)).toMatchObject({
      status: 1,
      err: expect.stringContaining('does not exist'),
    })

    await Promise.all([survivor.kill(), restarted.kill()])
    expect(await walrus(`restore before ${url}`)).toMatchObject({ status: 0 })
    await prints(start(), 'stored')
    await using log = await followJetStreamWal(await cluster.connect(), 'sales')
    expect(log.lastIndex).toBe(2)
  },
)

it('fails an idle writer whose stream is gone, but not after a single "not found"', async () => {
  const { nc } = await startServer()
  let isNextMissing = false
  const connection = intercept(nc, async (subject, send) => {
    if (!isNextMissing || !subject.includes('.STREAM.INFO.')) return send()
    isNextMissing = false
    return jsonResponse({ error: { code: 404, err_code: 10059, description: 'stream not found' } })
  })
  const wal = await openWriter(connection, 'sales', { reconnectGraceMs: 400, logger: fakeLogger().logger })
  for (let round = 0; round < 3; round++) {
    isNextMissing = true
    await eventually(() => !isNextMissing)
    await wal.catchUp()
  }
  expect(wal.status).toBe('open')

  await (await jetstreamManager(nc)).streams.delete('WAL_sales')
  await eventually(() => wal.status === 'failed')
  await walError(wal.append('late'), 'WAL_NOT_FOUND')
})

// A restore creates the stream before it claims the log, and a supervisor may restart a host in between.
it('does not start a log in an empty stream with createIfMissing: false', async () => {
  const { nc } = await startServer()
  const { streams } = await jetstreamManager(nc)
  await streams.add(logStreamConfig('sales'))

  await walError(openWriter(nc, 'sales', { createIfMissing: false }), 'WAL_NOT_FOUND')
  const service = serviceFixture(nc, 'sales').start({ createIfMissing: false })
  await eventually(() => health(service).reasons.join().includes('does not exist'))
  expect((await streams.info('WAL_sales')).state.last_seq).toBe(0)
})

it('lets a service create its log in the empty stream that a failed attempt has left', async () => {
  const { nc } = await startServer()
  let claims = 0
  const connection = intercept(nc, async (subject, send) =>
    subject.startsWith('wal.sales.ctl') && ++claims === 1 ? REFUSED : send(),
  )
  await serviceFixture(nc, 'sales').startOwner({}, connection)
  // The third control record says that aggregates() uses the log.
  await expect.poll(() => claims).toBe(3)
})

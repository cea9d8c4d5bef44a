import { onTestFinished } from 'vitest'
import { openJetStreamWal } from '../../../src/extensions/jetstream/index.js'
import { uniqueName } from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { upcastTrialSuite, WRITES, WRITES_OF_ONE_WRITER } from '../../helpers/upcast-trial-suite.js'

const nats = oneServer()

upcastTrialSuite([...WRITES, ...WRITES_OF_ONE_WRITER], async encoding => {
  const wal = await openJetStreamWal(nats.nc, uniqueName(), { durability: 'quorum', takeOver: true, encoding })
  onTestFinished(() => wal.close())
  return wal as never
})

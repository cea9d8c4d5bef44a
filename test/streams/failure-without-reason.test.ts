import type { Writable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { expect, it, vi } from 'vitest'
import { json } from '../../src/index.js'
import { openLog } from '../helpers/open-log.js'

async function* failing() {
  yield 1
  await Promise.reject()
}

const methods = ['writable', 'transform', 'atomicWritable'] as const

it.each(methods)('%s() fails a pipeline whose source fails without a reason', async method => {
  await using wal = await openLog(undefined, { encoding: json<unknown>() })
  const sink: Writable = method === 'atomicWritable' ? wal.atomicWritable({ idempotencyKey: 'k' }) : wal[method]()
  const onError = vi.fn()
  sink.on('error', onError)
  const closed = new Promise(resolve => sink.on('close', resolve))
  await expect(pipeline(failing(), sink)).rejects.toMatchObject({ code: 'ERR_STREAM_DESTROYED' })
  await closed
  expect(onError).toHaveBeenCalledOnce()
})

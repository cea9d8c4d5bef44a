import { getEventListeners } from 'node:events'
import { describe, expect, test } from 'vitest'
import { abortable, onAbort } from '../../src/util/abort.js'
import { rejection } from '../helpers/waiting.js'

const listeners = (signal: AbortSignal) => getEventListeners(signal, 'abort').length

describe('onAbort', () => {
  test('shares one listener among callbacks and calls each once', () => {
    const controller = new AbortController()
    const reasons: unknown[] = []
    for (let n = 0; n < 1000; n++) onAbort(controller.signal, reason => reasons.push(reason))
    expect(listeners(controller.signal)).toBe(1)
    controller.abort('reason')
    expect(reasons).toEqual(Array(1000).fill('reason'))
    expect(listeners(controller.signal)).toBe(0)
  })

  test('tracks two subscriptions of the same function separately', () => {
    const controller = new AbortController()
    let calls = 0
    const count = () => calls++
    const first = onAbort(controller.signal, count)
    onAbort(controller.signal, count)
    first()
    controller.abort()
    expect(calls).toBe(1)
  })

  test('removes the listener after the last unsubscribe and adds it again on demand', () => {
    const controller = new AbortController()
    let calls = 0
    const [one, two] = [onAbort(controller.signal, () => calls++), onAbort(controller.signal, () => calls++)]
    one()
    expect(listeners(controller.signal)).toBe(1)
    two()
    two()
    expect(listeners(controller.signal)).toBe(0)
    onAbort(controller.signal, () => calls++)
    two()
    onAbort(controller.signal, () => calls++)
    expect(listeners(controller.signal)).toBe(1)
    controller.abort()
    expect(calls).toBe(2)
  })
})

describe('abortable', () => {
  test('settles with the promise and removes its listener', async () => {
    const { signal } = new AbortController()
    expect(await abortable(Promise.resolve(1), signal)).toBe(1)
    expect(await abortable(Promise.resolve(2), undefined)).toBe(2)
    expect(await rejection(abortable(Promise.reject('no'), signal))).toBe('no')
    expect(listeners(signal)).toBe(0)
  })

  test('rejects with the reason, optionally mapped, if the signal aborts first', async () => {
    const controller = new AbortController()
    const never = new Promise<void>(() => undefined)
    const plain = rejection(abortable(never, controller.signal))
    const made = rejection(abortable(never, controller.signal, reason => `mapped ${reason}`))
    expect(listeners(controller.signal)).toBe(1)
    controller.abort('reason')
    expect([await plain, await made]).toEqual(['reason', 'mapped reason'])
  })

  test('rejects for an aborted signal and handles a later rejection of the promise', async () => {
    const late = new Promise((_resolve, reject) => setImmediate(reject, new Error('late')))
    expect(await rejection(abortable(late, AbortSignal.abort('reason')))).toBe('reason')
    await new Promise(resolve => setImmediate(() => setImmediate(resolve)))
  })
})

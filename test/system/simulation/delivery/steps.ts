import { copyWal } from '../../../../src/extensions/admin/index.js'
import type { WalError } from '../../../../src/index.js'
import { json, openWal } from '../../../../src/index.js'
import { allows } from '../exceptions.js'
import { after, clock, MINUTE, SECOND, sleep } from '../time.js'
import type { Place } from '../world/disk.js'
import type { Payload } from './model.js'
import { startReaders } from './oracles/readers.js'
import type { Actions } from './scenario.js'
import type { Service } from './service.js'
import { write } from './writer.js'

type Steps = { [Name in keyof Actions]: (step: Actions[Name]) => unknown }

/** Returns what each step of a scenario does, to the product and to the model. */
export function stepsOf(service: Service): Steps {
  const { model, disk, plan, consumers } = service
  let directories = 0

  const endOf = (forMs: number) => Math.max(clock.now, Math.min(plan.healsAt, clock.now + forMs))
  const indexAt = (fraction: number) => {
    const { firstIndex, committedIndex } = service.wal
    return Math.floor(firstIndex + fraction * (committedIndex + 1 - firstIndex))
  }
  const whileUp =
    <T>(step: (options: T) => unknown) =>
    (options: T) =>
      service.isUp && step(options)

  async function truncateBefore(wal: Service['wal'], index: number, sparesFirst = false): Promise<void> {
    const { firstIndex, committedIndex } = wal
    const deleted = model.between(Math.max(firstIndex, service.truncatedBefore), index - 1)
    service.truncatedBefore = Math.max(service.truncatedBefore, index)
    await (sparesFirst ? truncateSparingFirst(wal, index) : wal.truncateBefore(index, { keepHeld: false }))
    if (plan.wal.retention === undefined) for (const message of deleted) message.endAtTruncation = committedIndex
  }

  /** Tries without `keepHeld` first, which must pass no consumer that retention would wait for. */
  async function truncateSparingFirst(wal: Service['wal'], index: number): Promise<void> {
    const isHeld = (name: string) => service.consumers.some(consumer => consumer.name === name && consumer.isHeld)
    const behind = () =>
      wal.consumers().filter(info => isHeld(info.name) && wal.committedIndex - info.lagEntries + 1 < index)
    const behindAtCall = index > wal.firstIndex ? behind() : []
    try {
      await wal.truncateBefore(index)
    } catch (error) {
      if ((error as WalError).code !== 'WAL_UNSUPPORTED') throw error
      return wal.truncateBefore(index, { keepHeld: false })
    }
    for (const { name, checkpointIndex } of behind())
      if (behindAtCall.some(before => before.name === name && before.checkpointIndex === checkpointIndex))
        service.run.alarm('truncation-passes-consumer', `'${name}' is at ${checkpointIndex}, before ${index}`)
  }

  function clockStep({ byMs }: Actions['clockStep']): void {
    service.clockSteppedAt = clock.now
    service.timeBeforeStep = Date.now()
    clock.skewMs += byMs
  }

  const restart = ({ drains = false, clockStepMs }: Actions['restart']) =>
    service.inTurn(async () => {
      await service.stop({ drains })
      if (clockStepMs !== undefined) clockStep({ byMs: clockStepMs })
      await service.start()
    })

  async function backup({ stallsMs = 0 } = {}): Promise<string | undefined> {
    const target = `/backup-${++directories}`
    const running = { startedAt: clock.now, keptFrom: Infinity }
    // A backup cannot stop a deletion that has begun. That has a second to move the first index.
    after(SECOND, () => (running.keptFrom = service.wal.firstIndex))
    disk.stall(target, endOf(stallsMs))
    service.backups.add(running)
    service.fullReads += 3
    const result = await service.attempt('backup', () => service.wal.backup(target))
    service.backups.delete(running)
    service.backedUpAt = clock.now
    return result && target
  }

  /** Removes the entries after `index`. */
  async function cut(name: string, index: number, call: () => Promise<void>): Promise<boolean> {
    service.run.trace('cutting after', index)
    service.fullReads++
    service.cutAt = Infinity
    service.firstIndexBeforeCut = service.wal.firstIndex
    const startedAt = clock.now
    const record = { keptIndex: index, knownAt: Infinity }
    model.cuts.push(record)
    // Retention can pass the index while the call waits for its turn.
    const isDone = (await service.attempt(name, call, ['WAL_INDEX_OUT_OF_RANGE'])) !== undefined
    if (isDone) model.truncateAfter(index)
    if (isDone || service.wal.status !== 'failed') record.knownAt = clock.now
    service.cutAt = clock.now
    service.firstIndexBeforeCut = 0
    service.hasCutIntoDamage ||= service.damages.some(({ until, lastIndex }) => until > startedAt && lastIndex > index)
    return isDone
  }

  /** Returns a place in the entries of a sealed segment, and records the damage. */
  function damage(fraction: number, until: number): Place | undefined {
    const sealed = service.wal
      .segments()
      .slice(0, -1)
      .filter(({ firstIndex, lastIndex }) => firstIndex <= lastIndex)
    const segment = sealed[Math.floor(fraction * sealed.length)]
    // The repair of a second flip in a file would bring back the first.
    const isFlipped = service.damages.some(({ path, until }) => path === segment?.path && until === Infinity)
    if (segment === undefined || isFlipped) return undefined
    service.run.trace('damage between', segment.firstIndex, 'and', segment.lastIndex)
    // A log with a damaged segment header does not open at all. In a small compressed file, that cannot be avoided.
    const entryBytes = 40 * (segment.lastIndex - segment.firstIndex + 1)
    const place = { path: segment.path!, bytesBeforeEnd: Math.min(entryBytes, Math.floor(segment.bytes * 0.3)) }
    service.damages.push({ path: place.path, lastIndex: segment.lastIndex, until, isInHeader: disk.isInHeader(place) })
    return place
  }

  return {
    write: step => write(service, step),
    read: step => startReaders(service, step),
    sinkFault: ({ consumer, fault, forMs }) => service.consumer(consumer).sink.add(fault, endOf(forMs)),
    reportFault: ({ consumer, fault, forMs }) => service.consumer(consumer).reports.add(fault, endOf(forMs)),

    // ---- the process

    restart,
    powerLoss: ({ seed }) => service.inTurn(() => service.crash('crash', seed)),
    kill: ({ seed }) => service.inTurn(() => service.crash('kill', seed)),

    // ---- consumers

    pauseConsumer: ({ consumer: name, forMs }) =>
      service.inTurn(async () => {
        const consumer = service.consumer(name)
        if (consumer.handle === undefined) return
        await consumer.stop()
        consumer.pausedUntil = endOf(forMs)
        after(consumer.pausedUntil - clock.now + 1, () => service.inTurn(() => consumer.start()))
      }),

    seek: whileUp(({ consumer: name, fraction }) => {
      const consumer = service.consumer(name)
      if (consumer.handle !== undefined && !consumer.plan.isOnFollower) consumer.seek(indexAt(fraction))
    }),

    waitForProcessed: whileUp(async ({ consumer: name }) => {
      const { wal, life } = service
      const [index, startedAt] = [wal.committedIndex, clock.now]
      const [{ status }] = await Promise.allSettled([wal.waitForProcessed(name, index)])
      await sleep(1)
      if (status === 'fulfilled' && life === service.life && service.cutAt < startedAt)
        service.consumer(name).emit('processed', index)
    }),

    // ---- maintenance

    rotate: whileUp(() => service.attempt('rotate', () => service.wal.rotate())),

    compact: whileUp(async ({ ignoresHolds }) => {
      const { wal } = service
      const startedAt = clock.now
      const markHidden = () => {
        const hidden = model.hiddenUpTo(Infinity)
        for (const message of hidden) message.mayBeErased = true
        for (const { ledger, isHeld } of consumers) if (ignoresHolds || !isHeld) ledger.mayMiss(hidden)
      }

      service.fullReads += 2
      service.compactedAt = Infinity
      markHidden()
      const options = ignoresHolds ? { upTo: wal.committedIndex } : {}
      // It can also erase what is deleted after its call. The model learns of an entry a moment after its commit.
      const onCommit = () => after(0, markHidden)
      wal.on('commit', onCommit)
      const result = await service.attempt('compact', () => wal.compact(options))
      wal.off('commit', onCommit)
      markHidden()
      service.compactedAt = clock.now

      if (result === undefined || service.cutAt >= startedAt) return
      service.run.trace('compacted', result.value)
      for (const message of model.hiddenUpTo(result.value.compactedIndex))
        if (message.index! >= wal.firstIndex) message.erasedAt ??= clock.now
    }),

    truncateBefore: whileUp(({ fraction, sparesFirst }) => {
      const index = indexAt(fraction)
      return service.attempt('truncateBefore', () => truncateBefore(service.wal, index, sparesFirst))
    }),

    trimDeleted: whileUp(() => {
      const { wal } = service
      service.fullReads++
      return service.attempt('truncateBefore', async () => truncateBefore(wal, await wal.firstLiveIndex()))
    }),

    truncateAfter: ({ count }) =>
      service.inTurn(() => {
        const { wal } = service
        const index = Math.max(wal.firstIndex - 1, wal.committedIndex - count)
        return cut('truncateAfter', index, () => wal.truncateAfter(index))
      }),

    reset: ({ gap }) =>
      service.inTurn(async () => {
        const { wal } = service
        const nextIndex = gap === undefined ? 1 : wal.lastIndex + 1 + gap
        service.truncatedBefore = Math.max(service.truncatedBefore, nextIndex)
        if (await cut('reset', 0, () => wal.reset(nextIndex))) service.truncatedBefore = nextIndex
      }),

    backup: whileUp(backup),

    restore: whileUp(async () => {
      const startedAt = clock.now
      const { lastIndex } = model
      const target = await Promise.race([backup(), sleep(MINUTE)])
      await sleep(45 * SECOND)
      await service.inTurn(async () => {
        // The model cannot bring back entries, and damage that the backup has copied would never heal.
        if (!target || Math.max(service.cutAt, service.damagedUntil) >= startedAt || clock.now > plan.healsAt) return
        await service.stop()
        service.directory = target
        service.cutAt = clock.now
        for (const { ledger } of consumers) ledger.allowRepeats('restore', () => true)
        for (const message of model.messages) message.erasedAt = undefined
        service.survivingIndex = lastIndex
        await service.start()
      })
    }),

    copy: () =>
      service.inTurn(async () => {
        // A copy has new entry ids, so the checkpoint of a follower would not fit it.
        const troubleEndsAt = Math.max(disk.fullUntil, service.damagedUntil, service.badDecoder.until)
        if (service.follower || clock.now < troubleEndsAt) return
        service.isUp = false
        await Promise.all(consumers.map(consumer => consumer.stop()))
        await sleep(SECOND)

        const checkpoints = service.wal.consumers()
        const target = `/copy-${++directories}`
        const logger = { debug() {}, info() {}, warn() {}, error() {} }
        const options = { fileSystem: disk.fileSystem, logger, reserveBytes: 0, segmentMaxBytes: 16_384 }
        service.fullReads += 2
        let committedAtStart = 0
        const copy = async () => {
          const destination = await openWal(target, { encoding: json<Payload>(), ...options })
          committedAtStart = service.wal.committedIndex
          return copyWal(service.wal, destination).finally(() => destination.close())
        }
        const result = await service.attempt('copy', copy, ['WAL_UNSUPPORTED', 'WAL_TRUNCATED', 'WAL_NO_SPACE'])
        await service.stop()

        // Appends can still have been queued. The guide says to stop the writers first, so such a copy is not used.
        const hasGrown = service.survivingIndex > committedAtStart
        // A consumer with an invalid checkpoint is not copied, so the operator keeps the original until it has recovered.
        if (result?.value.lostConsumers.length === 0 && !hasGrown) {
          service.directory = target
          service.cutAt = clock.now
          // A copy erases what deletions hide, so a seek() does not bring that back.
          for (const message of model.hiddenUpTo(Infinity)) message.mayBeErased = true
          for (const { ledger, isConcurrent, name } of consumers) {
            const checkpointIndex = checkpoints.find(known => known.name === name)?.checkpointIndex ?? 0
            if (isConcurrent) ledger.allowRepeats('droppedHint', ({ index }) => index! > checkpointIndex)
          }
        }
        await service.start()
      }),

    // ---- the machine

    clockStep,

    diskFull({ freeBytes, forMs }) {
      service.mayLackReserve ||= service.hasLostPower
      disk.fill(freeBytes, endOf(forMs))
    },

    failSync({ file, endsBy, seed }) {
      const prefixOf = (log: string) =>
        file === 'dead-letters' ? '/dead-letters/' : file ? `${log}/consumers/` : `${log}/`
      const matches = (path: string) =>
        service.isUp && clock.now < plan.healsAt && path.startsWith(prefixOf(service.directory))
      disk.failNextSync(matches, () => service.restartAfterFailedSync(endsBy, seed))
    },

    stallDeadLetterSyncs: ({ forMs }) => disk.stall('/dead-letters', endOf(forMs), 'sync'),

    badSector: whileUp(async ({ fraction, forMs }) => {
      const place = damage(fraction, endOf(forMs))
      if (place === undefined) return
      const record = service.damages.at(-1)!
      disk.breakSector(place, record.until)

      await sleep(record.until - clock.now)
      if (!allows('failedFollower', record.isInHeader && service.follower?.status === 'failed')) return
      record.until = Infinity
      await restart({ drains: true })
      record.until = clock.now
    }),

    flipBit: whileUp(async ({ fraction, forMs }) => {
      const place = damage(fraction, Infinity)
      if (place === undefined) return
      const record = service.damages.at(-1)!
      const repair = disk.flipBit(place)

      // The operator replaces the file with a good copy, and restarts the service.
      await sleep(endOf(forMs) - clock.now)
      repair()
      await restart({ drains: true })
      record.until = clock.now
    }),

    badDecoder: ({ every, forMs }) => (service.badDecoder = { every, until: endOf(forMs) }),
  }
}

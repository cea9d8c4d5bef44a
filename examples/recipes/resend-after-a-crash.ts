// Some sinks answer from memory, so their crash loses entries that were delivered. This log keeps delivered entries for
// a while, with maxAgeMs instead of deleteConsumed. When the sink has crashed, resend() sends its last moments again.
//
// - `progress` starts with this process. If the sink crashed earlier, or within 15 s of that start, await
//   uplink.seek('start') instead. The sink receives some entries twice either way.
// - Choose a maxAgeMs above the longest outage, because older entries are deleted as soon as they are delivered.
import { openWal, text } from 'walrus-wal'

const retention = { maxAgeMs: 24 * 3_600_000, holdForConsumers: ['uplink'] }
const wal = await openWal('recently-sent', { encoding: text(), retention })
const uplink = wal.consumer('uplink')

// A backlog is sent long after it was appended, so entry timestamps do not say what the sink received last.
let progress = [{ time: 0, index: uplink.checkpointIndex }]
uplink.on('checkpoint', index => {
  if (Date.now() - progress.at(-1)!.time >= 1000) progress = [...progress.slice(-3600), { time: Date.now(), index }]
})

/** Call this while `uplink` runs, with the time of the sink's crash. VictoriaLogs loses up to 15 s. */
export async function resend(crashedAt: number): Promise<void> {
  const safe = progress.findLast(({ time }) => time < crashedAt - 15_000)
  await uplink.seek(Math.max((safe?.index ?? 0) + 1, wal.firstIndex))
}

// Usage
// Run forwardToHttp(uplink, { url }) here, and call resend() when you learn of a crash.
await wal.close()

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { followWal, json, lines, openWal, WalError } from 'walrus-wal'
import { verifyWal } from 'walrus-wal/admin'
import { observe } from 'walrus-wal/rxjs'

const main = async () => {
  const dir = mkdtempSync(join(tmpdir(), 'walrus-bundled-'))
  const log = join(dir, 'log')
  try {
    const wal = await openWal(log, { encoding: json(), segmentMaxBytes: 4096 })
    for (let i = 0; i < 100; i++) wal.append({ i, pad: 'x'.repeat(100) })
    await wal.append('last')
    if (wal.segments().length < 2) throw new Error('no rotation')
    try {
      await openWal(log, { encoding: json() })
      throw new Error('not refused')
    } catch (error) {
      if (!(error instanceof WalError) || error.code !== 'WAL_LOCKED') throw error
    }
    const seen = await new Promise((resolve, reject) => {
      let n = 0
      observe(wal, { live: false }).subscribe({ next: () => n++, error: reject, complete: () => resolve(n) })
    })
    if (seen !== 101) throw new Error(`observed ${seen}`)
    const follower = await followWal(log, { encoding: json() })
    let followed = 0
    for await (const _e of follower.replay()) followed++
    if (followed !== 101) throw new Error(`followed ${followed}`)
    await follower.close()
    await pipeline(Readable.from(['a\nb', '\nc\n']), lines(), wal.writable())
    let streamed = 0
    for await (const _e of wal.readable({ live: false })) streamed++
    if (streamed !== 104) throw new Error(`streamed ${streamed}`)
    await wal.close()
    const big = await openWal(join(dir, 'big'))
    await big.append(Buffer.alloc(3 << 20, 7))
    if ((await big.get(1)).data.length !== 3 << 20) throw new Error('big')
    await big.close()
    const report = await verifyWal(log)
    if (!report.ok) throw new Error(JSON.stringify(report))
    console.log('smoke test passed')
  } finally {
    rmSync(dir, { recursive: true, force: true })
  }
}
main().catch(error => {
  console.error(error)
  process.exit(1)
})

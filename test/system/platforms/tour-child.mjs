// The other processes of tour.mjs. Usage: tour-child.mjs ROLE DIRECTORY [URL]
import fs from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { followWal, json, openWal } from 'walrus-wal'

const [role, directory] = process.argv.slice(2)
const encoding = json()
const print = number => fs.writeSync(1, `${number}\n`)

const roles = {
  /** Prints the last index of each acknowledged batch until it is killed. */
  async write() {
    const wal = await openWal(directory, { encoding, segmentMaxBytes: 65536 })
    for (;;) {
      const from = wal.lastIndex + 1
      const batch = Array.from({ length: 20 }, (_, i) => ({ n: from + i, text: 'x'.repeat(100) }))
      print((await wal.appendBatch(batch)).lastIndex)
      await sleep(1)
    }
  },

  /** Dies after 20 acknowledged entries, with a watermark that covers none of them. */
  async crash() {
    const wal = await openWal(directory, { encoding })
    const watermark = fs.readFileSync(join(directory, 'watermark'))
    for (let n = 1; n <= 20; n++) await wal.append({ n })
    fs.writeFileSync(join(directory, 'watermark'), watermark, { flag: 'r+' })
    process.kill(process.pid, 'SIGKILL')
  },

  /** Reads the first segment, and then stays idle until it is killed. */
  async follow() {
    const follower = await followWal(directory, { encoding })
    await follower.replay({ key: 'k1' }).next()
    print((await follower.get(2)).index)
    await sleep(3_600_000)
  },
}

await roles[role]()

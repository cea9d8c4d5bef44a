import type { WalBase } from '../../core/types/log.js'
import type { Finding, Progress, VerifyReport } from '../../core/types/reports.js'
import { systemClock } from '../../util/clock.js'

/** `'none'` means that the log has not been verified. Entries after `lastIndex` were committed after the run began. */
export type VerificationState =
  | { kind: 'none' }
  | { kind: 'running'; progress: Progress | undefined }
  | { kind: 'done'; report: Omit<VerifyReport, 'segments'>; at: number; lastIndex: number }
  | { kind: 'stopped'; message: string }

/** Runs one background verification at a time. */
export class Verification {
  readonly #reader: WalBase<unknown>
  #stop: AbortController | undefined
  /** From the last completed run, so that starting or canceling another does not hide corruption. */
  findings: readonly Finding[] = []
  state: VerificationState = { kind: 'none' }

  constructor(reader: WalBase<unknown>) {
    this.#reader = reader
  }

  /** Does nothing while one is running. */
  start(): void {
    if (this.#stop !== undefined) return
    this.#stop = new AbortController()
    this.state = { kind: 'running', progress: undefined }
    void this.#run(this.#stop)
  }

  stop(): void {
    this.#stop?.abort(new Error('Verification was canceled.'))
  }

  async #run({ signal }: AbortController): Promise<void> {
    const onProgress = (progress: Progress) => {
      this.state = { kind: 'running', progress }
    }
    try {
      const lastIndex = this.#reader.committedIndex
      const { segments: _, ...report } = await this.#reader.verify({ signal, onProgress })
      this.findings = report.findings
      this.state = { kind: 'done', report, at: systemClock.now(), lastIndex }
    } catch (error) {
      this.state = { kind: 'stopped', message: error instanceof Error ? error.message : String(error) }
    } finally {
      this.#stop = undefined
    }
  }
}

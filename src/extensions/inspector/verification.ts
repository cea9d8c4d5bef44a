import type { Finding, Progress, SegmentInfo, VerifyOptions, VerifyReport } from '../../common/types/reports.js'
import { systemClock } from '../../util/clock.js'
import { verdict } from '../admin/findings.js'

/** `'none'` means that the log has not been verified. Entries after `lastIndex` were committed after the run began. */
type Run =
  | { kind: 'none' }
  | { kind: 'running'; progress: Progress | undefined }
  | { kind: 'done'; report: Omit<VerifyReport, 'segments'>; at: number; lastIndex: number }
  | { kind: 'stopped'; message: string }

/** `verdict` gives the next step for the findings of the last completed run, if it had any. */
export type VerificationState = Run & { verdict: string | undefined }

/** Runs one background verification at a time. */
export class Verification {
  readonly #verify: (options: VerifyOptions) => Promise<VerifyReport>
  readonly #committedIndex: () => number
  #stop: AbortController | undefined
  /** From the last completed run, so that starting or canceling another does not hide corruption. */
  findings: readonly Finding[] = []
  #state: Run = { kind: 'none' }

  constructor(verify: (options: VerifyOptions) => Promise<VerifyReport>, committedIndex: () => number) {
    this.#verify = verify
    this.#committedIndex = committedIndex
  }

  /** `directory` is undefined for a log in JetStream. */
  report(directory: string | undefined): VerificationState {
    return { ...this.#state, verdict: this.findings.length > 0 ? verdict(this.findings, directory) : undefined }
  }

  /** The kinds of the findings in a file. That of a missing segment names an intact neighbor, which does not count. */
  kindsIn({ path, firstIndex }: Pick<SegmentInfo, 'path' | 'firstIndex'>): string[] {
    const isOwn = (finding: Finding) =>
      finding.segment === path && (finding.kind !== 'missing' || finding.firstIndex === firstIndex)
    return [...new Set(this.findings.filter(isOwn).map(({ kind }) => kind))]
  }

  /** Does nothing while one is running. */
  start(): void {
    if (this.#stop !== undefined) return
    this.#stop = new AbortController()
    this.#state = { kind: 'running', progress: undefined }
    void this.#run(this.#stop)
  }

  stop(): void {
    this.#stop?.abort(new Error('Verification was canceled.'))
  }

  async #run({ signal }: AbortController): Promise<void> {
    const onProgress = (progress: Progress) => {
      this.#state = { kind: 'running', progress }
    }
    try {
      const lastIndex = this.#committedIndex()
      const { segments: _, ...report } = await this.#verify({ signal, onProgress })
      this.findings = report.findings
      this.#state = { kind: 'done', report, at: systemClock.now(), lastIndex }
    } catch (error) {
      this.#state = { kind: 'stopped', message: error instanceof Error ? error.message : String(error) }
    } finally {
      this.#stop = undefined
    }
  }
}

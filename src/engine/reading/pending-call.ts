/** The promise of a method whose calls must not overlap. It is reused, so that a call allocates only its promise. */
export class PendingCall<Result> {
  #resolve: ((result: Result) => void) | undefined
  #reject: ((error: unknown) => void) | undefined

  get isPending(): boolean {
    return this.#resolve !== undefined
  }

  start(): Promise<Result> {
    return new Promise((resolve, reject) => {
      this.#resolve = resolve
      this.#reject = reject
    })
  }

  resolve(result: Result): void {
    this.#resolve?.(result)
    this.#resolve = this.#reject = undefined
  }

  reject(error: unknown): void {
    this.#reject?.(error)
    this.#resolve = this.#reject = undefined
  }
}

// A service on shareWal(): its processes make calls at a steady rate, while overloads, handovers and faults happen.
import { health } from '../../../../src/index.js'
import { Random } from '../../../helpers/random.js'
import { allows } from '../exceptions.js'
import { type Application, type Run, type Scenario, withoutValues } from '../run.js'
import { after, clock, SECOND, sleep } from '../time.js'
import { Disk } from '../world/disk.js'
import { Machine } from '../world/processes.js'
import { generate, type Plan, type Step } from './generate.js'
import { checkHealth } from './health.js'
import { type Call, FAULTS, History } from './history.js'
import { checkLiveness } from './liveness.js'
import { Member, TRIGGER_KEY } from './member.js'
import { checkMessages } from './messages.js'
import { checkSafety } from './safety.js'

/** The normal load, as a share of the capacity. */
const NORMAL_LOAD = 0.3
/** The longest backoff of a takeover or a consumer, and of a paused log. */
const BACKOFF_MS = 12 * SECOND

export const calls: Application<Plan> = {
  weight: 1,
  generate,
  run: (scenario, run) => new Service(scenario, run).run(),
  required: ['processes', 'timeoutMs', 'work', 'workMs', 'steps', 'at', 'do', 'forMs', 'factor', 'count'],
}

class Service {
  readonly #plan: Plan
  readonly #run: Run
  readonly #history: History
  readonly #machine: Machine
  readonly #random: Random
  readonly #members: Member[] = []
  readonly #unsettled = new Map<Call, Member>()

  constructor(scenario: Plan & Scenario, run: Run) {
    this.#plan = scenario
    this.#run = run
    this.#history = new History(scenario)
    this.#machine = new Machine(new Disk(scenario.seed, scenario.diskLatencyMs ?? 0))
    this.#random = new Random(scenario.seed)
  }

  async run(): Promise<void> {
    const { processes, steps, timeoutMs, retries } = this.#plan
    for (let i = 0; i < processes; i++) await this.#startMember()

    const healsAt = Math.max(timeoutMs, ...steps.map(({ at, forMs }) => at + forMs))
    const endsAt = healsAt + (retries ? 5 : 3) * timeoutMs
    for (const step of steps) after(step.at - clock.now, () => this.#perform(step))
    await Promise.all([this.#offer(NORMAL_LOAD, endsAt), this.#observe(endsAt)])

    await this.#finish()
  }

  /** The healed service must accept a write, catch up, pass health() and close. */
  async #finish(): Promise<void> {
    const history = this.#history
    const { timeoutMs, consumer } = this.#plan
    // A hidden queue holds every call that was ever accepted.
    const patienceMs = BACKOFF_MS + (history.hasHiddenQueue ? (3 * history.calls.length) / history.capacity : timeoutMs)
    await this.#waitFor(() => this.#unsettled.size === 0, patienceMs, 'liveness:call-never-settles')
    const isWell = () => this.#available().every(({ wal, running }) => running.size === 0 && health(wal!).ok)
    await this.#waitFor(() => this.#available().length === this.#plan.processes, patienceMs, 'liveness:cannot-join')
    await this.#waitFor(isWell, patienceMs, 'health:never-recovers')

    const wal = this.#available()[0]!.wal!
    const lastIndex = await wal.append({ id: 0, seen: 0 }, { key: TRIGGER_KEY })
    if (consumer) await this.#waitFor(() => history.handledIndex >= lastIndex, BACKOFF_MS, 'liveness:consumer-behind')

    checkSafety(history, await wal.replay().toArray(), this.#run)
    checkLiveness(history, this.#run)
    await Promise.all(this.#available().map(member => this.#close(member)))

    await sleep(SECOND)
    if (this.#plan.messages) await checkMessages(this.#machine, this.#run, this.#plan.messages === 'large')
  }

  async #waitFor(condition: () => boolean, limitMs: number, alarm: string): Promise<void> {
    for (const deadline = clock.now + limitMs; !condition(); await sleep(100)) {
      if (clock.now > deadline) return this.#run.alarm(alarm)
    }
  }

  // ---- Processes

  #available(): Member[] {
    const isAvailable = ({ wal, isLeaving, process }: Member) =>
      wal !== undefined && !isLeaving && !process.isDead && process.frozenUntil <= clock.now
    return this.#members.filter(isAvailable)
  }

  /** Like a process manager, it starts another process if one cannot join. */
  async #startMember(): Promise<void> {
    const member = new Member(this.#members.length + 1, this.#machine, this.#history, this.#run)
    this.#members.push(member)
    const startedAt = clock.now
    try {
      await member.join()
    } catch (error) {
      this.#failedWithout(FAULTS, startedAt, `liveness:join-failed:${withoutValues(Object(error).message)}`)
      member.process.kill()
      await sleep(SECOND)
      await this.#startMember()
    }
  }

  async #close(member: Member): Promise<void> {
    member.isLeaving = true
    const startedAt = clock.now
    await member.wal!.close().catch(error => {
      this.#failedWithout(['fillDisk', 'failSync'], startedAt, `liveness:close-failed:${withoutValues(error.message)}`)
    })
    // The commands of onOwner wait behind a hidden queue too, and close() waits only `timeoutMs` for them.
    const hasTimedOut = this.#history.hasHiddenQueue && clock.now - startedAt >= this.#plan.timeoutMs
    if (member.isInOnOwner && !allows('slowOnOwner', hasTimedOut))
      this.#failedWithout(FAULTS, startedAt, 'liveness:closed-before-onOwner')
    // It waits for onOwner, for its own calls and for the running functions.
    const isSlow = clock.now - startedAt > 3 * this.#plan.timeoutMs && !this.#history.hasHiddenQueue
    if (isSlow) this.#failedWithout(FAULTS, startedAt, 'liveness:slow-close')
    // Its last replies and its goodbye are in the kernel's buffers by now.
    await sleep(1)
    this.#kill(member)
  }

  #kill(member: Member): void {
    member.process.kill()
    for (const [call, caller] of this.#unsettled) if (caller === member) this.#unsettled.delete(call)
  }

  #failedWithout(causes: readonly Step['do'][], since: number, alarm: string): void {
    if (!this.#history.had(causes, since - this.#plan.timeoutMs, clock.now)) this.#run.alarm(alarm)
  }

  #perform(step: Step): void {
    this.#run.trace('step', step)
    this.#history.performedAt.set(step, clock.now)
    const until = step.at + step.forMs
    const member = this.#available().find(({ wal }) => wal!.isOwner !== Boolean(step.other))

    if (step.do === 'overload') void this.#offer(step.factor! - NORMAL_LOAD, until)
    else if (step.do === 'burst') for (let i = 0; i < step.count!; i++) void this.#call()
    else if (step.do === 'stall') clock.now = Math.max(clock.now, until)
    else if (step.do === 'fillDisk') this.#machine.disk.fill(0, Math.max(clock.now, until))
    else if (step.do === 'failSync') void this.#failSync(step)
    else if (member === undefined) return
    else if (step.do === 'freeze') member.process.frozenUntil = until
    else if (step.do === 'restart') void this.#close(member)
    else if (step.do === 'kill') this.#kill(member)

    if (step.do === 'restart' || step.do === 'kill') void this.#startMember()
  }

  async #failSync(step: Step): Promise<void> {
    const until = step.at + step.forMs
    const findOwner = () => this.#available().find(({ wal }) => wal!.isOwner)
    const matches = (path: string) => clock.now < until && path.endsWith('.wal') && findOwner() !== undefined
    const owner = await new Promise<Member>(resolve =>
      this.#machine.disk.failNextSync(matches, () => resolve(findOwner()!)),
    )
    this.#history.hasFailedSync = true

    await sleep(Math.max(10, until - clock.now))
    while (owner.process.frozenUntil >= clock.now) await sleep(10)
    this.#history.performedAt.set(step, clock.now)
    if (!this.#available().includes(owner)) return
    await Promise.all([this.#close(owner), this.#startMember()])
  }

  // ---- Callers

  /** Makes calls at a share of the capacity, whatever their outcomes are. */
  async #offer(load: number, until: number): Promise<void> {
    const intervalMs = 1 / (load * this.#history.capacity)
    for (let dueAt = clock.now; dueAt < until; await sleep(Math.max(0, dueAt - clock.now))) {
      for (; dueAt <= clock.now && dueAt < until; dueAt += intervalMs) void this.#call()
    }
  }

  async #call(attemptsLeft = this.#plan.retries ? 3 : 1): Promise<void> {
    const member: Member | undefined = this.#random.pick(...this.#available())
    if (member === undefined) return
    const { calls } = this.#history
    const greetedAt = () => member.process.greetedAt
    const call: Call = { id: calls.length + 1, calledAt: clock.now, caller: member.number, greetedAt }
    calls.push(call)
    this.#unsettled.set(call, member)

    const error = await member.wal!.call('book', call.id).then(
      id => (id === call.id ? undefined : new Error('wrong-result')),
      error => error,
    )
    if (!this.#unsettled.delete(call)) return
    call.endedAt = clock.now
    call.outcome = error?.code ?? error?.message ?? 'ok'
    call.isNotRun = call.outcome === 'WAL_TIMEOUT' || error?.message.includes('Nothing was run')
    call.hasLostLog = error?.message.includes('lost the log')
    this.#run.trace('call', call.id, call.outcome)
    if (call.outcome !== 'ok' && attemptsLeft > 1) await this.#call(attemptsLeft - 1)
  }

  /** Checks health(), and gives the consumer work. */
  async #observe(until: number): Promise<void> {
    while (clock.now < until) {
      await sleep(this.#plan.timeoutMs / 4)
      const members = this.#available()
      for (const member of members) checkHealth(this.#history, member, this.#run)
      if (this.#plan.consumer) members[0]?.wal?.append({ id: 0, seen: 0 }, { key: TRIGGER_KEY }).catch(() => undefined)
    }
  }
}

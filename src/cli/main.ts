import { type Command, createCommand } from 'commander'
import { runCommand } from './run.js'

/** Loads the module of a command once it is asked for, so that none pays for the libraries of another. */
const commands = {
  info: () => import('./info.js'),
  inspect: () => import('./inspect.js'),
  cat: () => import('./cat.js'),
  tail: () => import('./tail.js'),
  dump: () => import('./dump.js'),
  append: () => import('./append.js'),
  verify: () => import('./verify.js'),
  trim: () => import('./trim.js'),
  copy: () => import('./copy.js'),
  repair: () => import('./repair.js'),
  consumers: () => import('./consumers.js'),
  backup: () => import('./backup.js'),
  ship: () => import('./ship.js'),
  restore: () => import('./restore.js'),
  'verify-archive': () => import('./verify-archive.js'),
  bench: () => import('./bench.js'),
  doctor: () => import('./doctor.js'),
  completion: () => import('./completion.js'),
}

type CommandName = keyof typeof commands

/** Runs a command of that module with what the shell gave. */
function action(name: CommandName, ...first: string[]) {
  return (...given: unknown[]): Promise<void> =>
    runCommand(async context => {
      const module = await commands[name]()
      const command = given.at(-1) as Command
      const options = { ...command.optsWithGlobals() }
      const program = command.parent ?? command
      return module.run([...first, ...given.slice(0, -2)] as never, options as never, { ...context, program })
    })
}

const FORMAT = ['--format <format>', 'table, json, ndjson, raw or hex'] as const
const EXAMPLES = `
Examples:
  walrus info orders                     what the log in ./orders is and how it does
  walrus cat orders --from 10 --limit 5  five entries, as a table
  walrus tail -f orders                  what is committed from now on, beside its writer
  walrus verify orders && echo whole     exit codes: 0 whole, 2 torn at the end, 3 damaged

docs/operations/runbook.md says what to do when something is wrong.`

/** The whole command line; `version` is that of the package. */
export function createProgram(version: string): Command {
  const program = createCommand('walrus')
    .description('Looks after write-ahead logs made by walrus-wal.')
    .version(version)
    .option('--no-progress', 'never show a progress bar')
    .addHelpText('after', EXAMPLES)
    .showHelpAfterError('(walrus --help lists the commands)')
  readingCommands(program)
  writingCommands(program)
  archiveCommands(program)
  consumerCommands(program)
  machineCommands(program)
  return program
}

function readingCommands(program: Command): void {
  program
    .command('info <directory>')
    .description('segments, ranges, sizes, times, consumers and their lag, health, and who has it open')
    .option('--json', 'as one JSON object')
    .action(action('info'))
  program
    .command('inspect <directory>')
    .description('a page in the browser that shows the log, live, beside its writer; prints the address to open')
    .option('--port <port>', 'where it listens, default a free one')
    .option('--host <address>', 'on which address, default 127.0.0.1: this machine alone')
    .option('--allow-host <name...>', 'further names that the page is asked for by')
    .option('--token <token>', 'what the address has to bring, 16 characters or more; default a random one')
    .option('--allow-changes', 'offer to seek consumers, while nobody else has the log open for writing')
    .action(action('inspect'))
  program
    .command('cat <directory>')
    .description('prints entries; works beside a writer')
    .option('--from <index>', 'first index, default the first there is')
    .option('--to <index>', 'last index, inclusive')
    .option('--since <time>', 'from the first entry at or after this time on (ISO 8601, or ms since 1970)')
    .option('--until <time>', 'no entry after this time')
    .option('--filter <expression>', 'JavaScript over entry, index, term, timestamp, data; those it is true for')
    .option('--limit <count>', 'at most so many')
    .option(...FORMAT)
    .action(action('cat'))
  program
    .command('tail <directory>')
    .description('prints the last entries; -f goes on with what is committed, beside the writer')
    .option('-f, --follow', 'go on until interrupted')
    .option('-n, --lines <count>', 'how many of the last entries first', '10')
    .option('--filter <expression>', 'JavaScript over entry, index, term, timestamp, data; those it is true for')
    .option(...FORMAT)
    .action(action('tail'))
  program
    .command('dump <directory> [segment]')
    .description(
      'the frames of a segment, by id (default: all) with offset, checksum and epoch: what a bug report needs',
    )
    .option('--limit <count>', 'at most so many frames')
    .option('--json', 'one JSON object a line')
    .action(action('dump'))
  program
    .command('verify <directory>')
    .description('reads all of it; exit 0: whole, 2: torn at the end only, 3: damaged, 1: no answer')
    .option('--json', 'the whole report as JSON')
    .action(action('verify'))
}

function writingCommands(program: Command): void {
  program
    .command('append <directory>')
    .description('appends each line of standard input as an entry; creates the log when there is none')
    .option('--length-prefixed', 'entries are 4 bytes of length (big endian) and so many bytes')
    .option('--encoding <name>', 'text, json, bytes or structured, for a log that is created')
    .option('--log-format <format>', 'binary or ndjson, for a log that is created')
    .option('--segment-max-bytes <bytes>', 'begin a new segment above so much, default 64M')
    .option('--lock-timeout <ms>', 'wait so long for another writer to close it')
    .action(action('append'))
  program
    .command('repair <directory>')
    .description('copies what can be kept of a damaged log into a new directory; tells first, then asks')
    .option('--strategy <strategy>', 'truncate-at-damage or salvage', 'truncate-at-damage')
    .option('--output <directory>', 'where to, default <directory>.repaired')
    .option('--dry-run', 'only tell')
    .option('--yes', 'do not ask')
    .action(action('repair'))
  program
    .command('trim <directory>')
    .description('removes the oldest segments of a closed log, also where the disk is full; keeps what consumers need')
    .option('--before <index>', 'this becomes the first entry')
    .option('--keep-bytes <bytes>', 'the segments may take so much together, such as 500M')
    .option('--force', 'also what consumers have yet to process')
    .action(action('trim'))
  program
    .command('copy <directory> <to>')
    .description('the entries in a new log, with another encoding or format; says what stays behind')
    .option('--encoding <name>', 'text, json, bytes or structured, default the same')
    .option('--log-format <format>', 'binary or ndjson, default the same')
    .option('--from <index>', 'first entry to copy')
    .action(action('copy'))
  program
    .command('backup <directory> <to>')
    .description('a copy of a closed log that opens as a log of its own')
    .action(action('backup', 'backup'))
}

function archiveCommands(program: Command): void {
  inStore(
    program
      .command('ship <directory> <archive>')
      .description(
        'copies a log, beside its writer, to an archive: s3://bucket/prefix or a directory; goes on until interrupted',
      ),
  )
    .option('--once', 'ship what there is, and end')
    .option('--interval <ms>', 'how far the archive may be behind, default 1000')
    .option('--compression <kind>', 'none, auto, zstd or brotli, default none')
    .option('--key-id <name>', 'what the key of --key-file is called, default "default"')
    .option('--object-max-bytes <bytes>', 'bytes of the log that one object holds at most, default 8M')
    .action(action('ship'))
  inStore(
    program
      .command('restore <from> <directory>')
      .description(
        'brings a log back from an archive (s3://bucket/prefix or a directory), or copies a backup, to where it shall be',
      ),
  )
    .option('--at <time>', 'as it was then (ISO 8601, or ms since 1970)')
    .option('--index <index>', 'up to this entry')
    .option('--salvage', 'keep what is whole where objects are missing or damaged')
    .action(action('restore'))
  inStore(
    program
      .command('verify-archive <archive>')
      .description('looks whether all that restores need is in the archive; exit 0: whole, 3: damaged, 1: no answer'),
  )
    .option('--full', 'fetch and check everything')
    .option('--json', 'the whole report as JSON')
    .action(action('verify-archive'))
}

/** Credentials come from the environment: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_SESSION_TOKEN. */
function inStore(command: Command): Command {
  return command
    .option('--endpoint <address>', 'of the S3 service, default $AWS_ENDPOINT_URL or that of AWS')
    .option('--region <name>', 'default $AWS_REGION or us-east-1')
    .option('--virtual-host', "the bucket's name is part of the host's")
    .option('--key-file <file>', '32 bytes, or 64 hex digits: what the archive is encrypted with')
}

function consumerCommands(program: Command): void {
  const consumers = program.command('consumers').description('the stored places of consumers')
  consumers
    .command('list <directory>')
    .option('--json', 'as JSON')
    .description('all of them')
    .action(action('consumers', 'list'))
  consumers
    .command('show <directory> <name>')
    .option('--json', 'as JSON')
    .description('one')
    .action(action('consumers', 'show'))
  consumers
    .command('seek <directory> <name> <index>')
    .description('the next entry it gets is <index> (or start, end); the log must be closed')
    .action(action('consumers', 'seek'))
  consumers
    .command('reset <directory> <name>')
    .description('it begins at the first entry again; the log must be closed')
    .action(action('consumers', 'reset'))
  consumers
    .command('delete <directory> <name>')
    .description('forgets it, so that retention no longer waits for it; the log must be closed')
    .action(action('consumers', 'delete'))
}

function machineCommands(program: Command): void {
  program
    .command('bench <directory>')
    .description('what each sync policy and way of writing gives on the disk of this directory')
    .option('--seconds <count>', 'for each', '2')
    .option('--size <bytes>', 'of an entry', '256')
    .option('--json', 'as JSON')
    .action(action('bench'))
  program
    .command('doctor <directory>')
    .description('what the place of a log promises: file system, mount, direct I/O, lock, permissions, clock, space')
    .option('--json', 'as JSON')
    .action(action('doctor'))
  program
    .command('completion <shell>')
    .description('a completion script for bash, zsh or fish: eval "$(walrus completion bash)"')
    .action(action('completion'))
}

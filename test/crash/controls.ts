/** A duty that the product or the disk no longer does, and where the checker has to notice. */
export interface Control {
  name: string
  /** In compiled files, relative to the build: exactly one place each. */
  edits: readonly { file: string; from: string; to: string }[]
  /** Arguments of the search. */
  look: readonly string[]
}

const crash = (...more: string[]) => ['--only', 'crash', '--states', '6000', ...more]
const fault = (...more: string[]) => ['--only', 'fault', '--stride', '1', ...more]
const damage = (...more: string[]) => ['--only', 'damage', '--stride', '5', ...more]

/**
 * The negative controls: a checker that finds nothing proves something only if it finds each of these. They are made in a copy of
 * the compiled code, so that no switch for them is in the product.
 */
export const CONTROLS: readonly Control[] = [
  {
    name: 'syncs of files do nothing',
    edits: [
      {
        file: 'src/testing/simulated.js',
        from: 'ignoresSync: options.ignoreSync === true',
        to: 'ignoresSync: true',
      },
    ],
    look: crash(),
  },
  {
    name: 'syncs of directories do nothing',
    edits: [{ file: 'src/testing/simulated.js', from: 'if (!this.#options.ignoreDirectorySync)', to: 'if (!disk)' }],
    look: crash(),
  },
  {
    name: 'the active segment is not synced',
    edits: [
      {
        file: 'src/segments/writing/segment-writer.js',
        from: 'return syncTask(this.#file);',
        to: 'return syncTask({ sync: () => Promise.resolve(), syncSync: () => undefined });',
      },
    ],
    look: crash('--policy', 'buffered'),
  },
  {
    name: 'appends are answered before the sync',
    edits: [
      {
        file: 'src/log/writing/committer.js',
        from: 'ends = await this.#writer.write(commits);',
        to: `ends = await this.#writer.write(commits);
            commits[0].resolve();`,
      },
    ],
    look: crash('--policy', 'buffered'),
  },
  {
    name: 'of commits that are written together the last is not',
    edits: [
      {
        file: 'src/segments/writing/segment-store.js',
        from: 'yield* this.#writer.writeTask(runs, before.offset);',
        to: 'yield* this.#writer.writeTask(runs.slice(0, Math.max(1, runs.length - 1)), before.offset);',
      },
    ],
    look: crash(),
  },
  {
    name: 'zeros ahead begin in the last block of the content',
    edits: [
      {
        file: 'src/segments/writing/preallocate.js',
        from: 'yield* writeAllTask(this.#file, buffers, this.#end);',
        to: 'yield* writeAllTask(this.#file, buffers, this.#end - 4096);',
      },
    ],
    look: crash(),
  },
  {
    name: 'no checksum over the length',
    edits: [
      {
        file: 'src/codec/bytes/wasm.js',
        from: 'export const wasmCodec = instantiate();',
        to: 'export const wasmCodec = undefined;',
      },
      {
        file: 'src/codec/binary/binary.js',
        from: 'const ENTRY_CHECKED_FROM = 4;',
        to: 'const ENTRY_CHECKED_FROM = 8;',
      },
      {
        file: 'src/codec/binary/binary.js',
        from: 'const from = position + ENTRY_CHECKED_FROM;',
        to: 'const from = position + ENTRY_CHECKED_FROM; dataEnd = (dataEnd + 7) & ~7;',
      },
      {
        file: 'src/codec/binary/binary.js',
        from: 'state.bodyCrc = crc32(bytes, position, position + 8, state.bodyCrc);',
        to: 'state.bodyCrc = crc32(bytes, position, position + 4, state.bodyCrc);',
      },
      {
        file: 'src/codec/binary/commit.js',
        from: 'crc = crc32(bytes, position, position + 8, crc);',
        to: 'crc = crc32(bytes, position, position + 4, crc);',
      },
    ],
    // Most lengths end where their padding does, so that few flips show: this seed meets one.
    look: damage('--policy', 'buffered', '--seed', '3'),
  },
  {
    name: 'what is bad below the proven end is left out instead of refused',
    edits: [
      {
        file: 'src/segments/recovery/rules.js',
        from: "{ when: { durableIsIntact: false }, decision: 'corrupt' }",
        to: "{ when: { durableIsIntact: false, hasCommits: true }, decision: 'succeed' }",
      },
    ],
    look: damage('--policy', 'always'),
  },
  {
    name: 'a sync that failed is tried again',
    edits: [
      {
        file: 'src/segments/writing/segment-writer.js',
        from: 'return syncTask(this.#file);',
        to: 'return syncTask({\n            sync: () => this.#file.sync().catch(() => this.#file.sync()),\n            syncSync: () => this.#file.syncSync(),\n        });',
      },
    ],
    look: fault('--policy', 'buffered'),
  },
  {
    name: 'a log that failed goes on',
    edits: [
      { file: 'src/log/writing/committer.js', from: "this.#status = 'failed';", to: '' },
      { file: 'src/log/writing/committer.js', from: 'this.#marks.failed();', to: '' },
    ],
    look: fault('--policy', 'buffered'),
  },
  {
    name: 'recovery trusts the tail after a sync, without copying it',
    edits: [
      { file: 'src/segments/recovery/tail.js', from: 'if (end > provenEnd)', to: 'if (end < 0)' },
      {
        file: 'src/segments/recovery/open-store.js',
        from: 'const mark = readWatermarkSync(fs, directory, current.manifest.logId);',
        to: "await fs.open(newest.path, 'write').then(file => file.sync().finally(() => file.close()));\n        const mark = readWatermarkSync(fs, directory, current.manifest.logId);",
      },
    ],
    look: crash('--policy', 'interval'),
  },
  {
    name: 'the content of a recovered segment is not synced before its name is',
    edits: [{ file: 'src/segments/writing/publish.js', from: 'await file.sync();', to: '' }],
    look: crash('--policy', 'interval'),
  },
  {
    name: 'a last segment without a readable header is made anew',
    edits: [
      {
        file: 'src/segments/catalog/load.js',
        from: 'for (const { name, id, firstIndex } of catalog.segments) {',
        to: `const isReadable = ({ name }) => {
        try {
            return readSegmentFile(fs, directory + '/' + name, format) !== undefined;
        }
        catch {
            return false;
        }
    };
    for (const { name, id, firstIndex } of catalog.segments.filter(isReadable)) {`,
      },
      { file: 'src/segments/catalog/links.js', from: 'newest.id < manifest.newestId', to: 'newest.id < 0' },
    ],
    look: damage('--policy', 'always'),
  },
  {
    name: 'the mark is published before the sync',
    edits: [
      {
        file: 'src/segments/writing/segment-store.js',
        from: "if (this.io === 'direct')",
        to: "const { offset, lastIndex: index } = end;\n        void this.#config.mark.update({ logId: this.logId, epoch: this.epoch, segmentId: this.active.id, offset, index }, 'now');\n        if (this.io === 'direct')",
      },
    ],
    look: crash('--policy', 'interval'),
  },
  {
    name: 'a batch is written as entries of their own',
    edits: [
      {
        file: 'src/log/writing/commit-builder.js',
        from: 'const commit = this.#room(bytes, payloads.length);',
        to: 'let commit = this.#room(bytes, payloads.length);',
      },
      {
        file: 'src/log/writing/commit-builder.js',
        from: 'this.#putAll(commit, stored, { terms, timestamps, flagsOf });',
        to: `for (let i = 0; i < stored.length; i++) {
            if (i > 0) {
                this.cut();
                commit = this.#room(this.#format.entryBytes(stored[i], common !== 0), 1);
            }
            this.#putAll(commit, [stored[i]], { terms: [terms[i]], timestamps: [timestamps[i]], flagsOf: () => flagsOf(i) });
        }`,
      },
    ],
    look: crash('--policy', 'always', '--workload', 'batch'),
  },
  {
    name: 'a checkpoint is stored ahead of the log',
    edits: [{ file: 'src/consumers/checkpoint.js', from: 'await this.#untilDurable(position);', to: '' }],
    look: crash('--policy', 'never', '--workload', 'consume'),
  },
  {
    name: 'a sync is answered before the thread has made it',
    edits: [
      {
        file: 'src/file-system/writer-thread/thread-calls.js',
        from: "syncChannel.call('fdatasync', [fd], done)",
        to: "syncChannel.call('fdatasync', [fd], () => undefined) ?? done(null)",
      },
    ],
    look: crash('--policy', 'thread-buffered'),
  },
  {
    name: 'the memory shared with the thread is handed out twice',
    edits: [{ file: 'src/file-system/writer-thread/ring.js', from: 'this.#starts.push(start);', to: '' }],
    look: crash('--policy', 'thread-buffered'),
  },
]

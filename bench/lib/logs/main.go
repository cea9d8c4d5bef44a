// Runs tidwall/wal or hashicorp/raft-wal, with the arguments, jobs and protocol of main.mjs.
package main

import (
	"bytes"
	"fmt"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
	raftwal "github.com/hashicorp/raft-wal"
	tidwall "github.com/tidwall/wal"
)

const callers = 64

type store struct {
	write func(records [][]byte)
	get   func(offset int64) []byte
	close func() error
	// The number of records when the log was opened.
	stored int64
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func openTidwall(directory string) store {
	options := &tidwall.Options{NoCopy: true, SegmentCacheSize: 4}
	if os.Getenv("TIDWALL_DEFAULTS") != "" {
		options = tidwall.DefaultOptions
	}
	log, err := tidwall.Open(directory, options)
	must(err)
	last, err := log.LastIndex()
	must(err)

	var batch tidwall.Batch
	write := func(records [][]byte) {
		for _, record := range records {
			last++
			batch.Write(last, record)
		}
		must(log.WriteBatch(&batch))
	}
	get := func(offset int64) []byte {
		data, err := log.Read(uint64(offset + 1))
		must(err)
		return data
	}
	return store{write, get, log.Close, int64(last)}
}

func openRaftWal(directory string) store {
	log, err := raftwal.Open(directory)
	must(err)
	last, err := log.LastIndex()
	must(err)

	write := func(records [][]byte) {
		entries, pointers := make([]raft.Log, len(records)), make([]*raft.Log, len(records))
		for i, record := range records {
			last++
			entries[i] = raft.Log{Index: last, Data: record}
			pointers[i] = &entries[i]
		}
		must(log.StoreLogs(pointers))
	}
	var entry raft.Log
	get := func(offset int64) []byte {
		must(log.GetLog(uint64(offset+1), &entry))
		return entry.Data
	}
	return store{write, get, log.Close, int64(last)}
}

type request struct {
	record []byte
	done   chan bool
}

// Writes the requests that have arrived during one write together in the next.
func writeInGroups(log store, requests chan request) {
	for first := range requests {
		group, records := []request{first}, [][]byte{first.record}
		for runtime.Gosched(); len(requests) > 0; {
			next := <-requests
			group, records = append(group, next), append(records, next.record)
		}
		log.write(records)
		for _, member := range group {
			member.done <- true
		}
	}
}

type round struct {
	log      store
	records  [][]byte
	deadline time.Time
	limit    int64
	count    atomic.Int64
}

func (r *round) isOver() bool {
	return r.count.Load() >= r.limit || time.Now().After(r.deadline)
}

func (r *round) recordAt(offset int64) []byte {
	return r.records[offset%int64(len(r.records))]
}

func (r *round) writeBatch(size int64) {
	first, batch := r.count.Add(size)-size, make([][]byte, size)
	for i := range size {
		batch[i] = r.recordAt(first + i)
	}
	r.log.write(batch)
}

func (r *round) repeat(step func()) {
	for !r.isOver() {
		step()
	}
}

func (r *round) repeatConcurrently(step func(done chan bool)) {
	var running sync.WaitGroup
	running.Add(callers)
	for range callers {
		go func() {
			defer running.Done()
			done := make(chan bool, 1)
			r.repeat(func() { step(done) })
		}()
	}
	running.Wait()
}

func resembles(data, record []byte) bool {
	return len(data) == len(record) && data[20] == record[20] && data[len(data)-5] == record[len(data)-5]
}

func (r *round) replay(matches func(data, record []byte) bool) {
	for offset := range r.log.stored {
		if !matches(r.log.get(offset), r.recordAt(offset)) {
			panic("wrong record")
		}
	}
	r.count.Add(r.log.stored)
}

func (r *round) run(job string) {
	switch job {
	case "lone":
		r.repeat(func() { r.writeBatch(1) })
	case "callers":
		var lock sync.Mutex
		r.repeatConcurrently(func(chan bool) {
			lock.Lock()
			defer lock.Unlock()
			r.writeBatch(1)
		})
	case "grouped":
		requests := make(chan request, callers)
		defer close(requests)
		go writeInGroups(r.log, requests)
		r.repeatConcurrently(func(done chan bool) {
			requests <- request{r.recordAt(r.count.Add(1)), done}
			<-done
		})
	case "batches":
		r.repeat(func() { r.writeBatch(1000) })
	case "bulk":
		r.repeat(func() { r.writeBatch(10_000) })
	case "verify":
		r.replay(bytes.Equal)
	case "pass":
		r.replay(resembles)
	case "replay":
		r.repeat(func() { r.replay(resembles) })
	case "get":
		random := int64(1)
		r.repeat(func() {
			for range callers {
				random = random * 48_271 % 2_147_483_647
				if offset := random % r.log.stored; !resembles(r.log.get(offset), r.recordAt(offset)) {
					panic("wrong record")
				}
			}
			r.count.Add(callers)
		})
	default:
		panic("unknown job " + job)
	}
}

func cpuMs() float64 {
	var usage syscall.Rusage
	must(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return float64(usage.Utime.Nano()+usage.Stime.Nano()) / 1e6
}

func main() {
	open := map[string]func(string) store{"tidwall/wal": openTidwall, "raft-wal": openRaftWal}[os.Args[1]]
	input, err := os.ReadFile(os.Args[3])
	must(err)
	records := bytes.Split(input, []byte("\n"))
	cpuAtStart := cpuMs()
	log := open(os.Args[2])

	for {
		var job string
		var ms, limit int64
		if _, err := fmt.Scan(&job, &ms, &limit); err != nil {
			break
		}
		r := round{log: log, records: records, deadline: time.Now().Add(time.Duration(ms) * time.Millisecond), limit: limit}
		r.run(job)
		fmt.Println(r.count.Load(), cpuMs()-cpuAtStart)
	}
	must(log.close())
}

#!/bin/sh
# tidwall/wal 1.2.1, Linux. Needs Go.
#
# Expected: after a Write() has failed, as on a full disk, the log refuses further writes or goes on without that entry.
# Observed: the failed entry stays in the segment's cache. Later writes succeed, but Read() returns the failed entry at its
# index, and each later one an index too late, until the log is reopened. A limit on the file size stands in for the full disk.
#
# Output seen:
#   the write failed: true
#   open: 1=one 2=refused 3=two
#   reopened: 1=one 2=two 3=three
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cat >main.go <<'END'
package main

import (
	"fmt"
	"syscall"

	"github.com/tidwall/wal"
)

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func show(when string, log *wal.Log) {
	fmt.Print(when)
	for index := uint64(1); index <= 3; index++ {
		data, err := log.Read(index)
		must(err)
		fmt.Printf(" %d=%s", index, data)
	}
	fmt.Println()
}

func main() {
	log, err := wal.Open("log", nil)
	must(err)
	must(log.Write(1, []byte("one")))

	var limit syscall.Rlimit
	must(syscall.Getrlimit(syscall.RLIMIT_FSIZE, &limit))
	must(syscall.Setrlimit(syscall.RLIMIT_FSIZE, &syscall.Rlimit{Cur: 0, Max: limit.Max}))
	err = log.Write(2, []byte("refused"))
	must(syscall.Setrlimit(syscall.RLIMIT_FSIZE, &limit))
	fmt.Println("the write failed:", err != nil)

	must(log.Write(2, []byte("two")))
	must(log.Write(3, []byte("three")))
	show("open:", log)
	must(log.Close())
	log, err = wal.Open("log", nil)
	must(err)
	show("reopened:", log)
}
END
go mod init finding 2>/dev/null
go get github.com/tidwall/wal@v1.2.1
go run . >output
cat output
diff - output <<'END'
the write failed: true
open: 1=one 2=refused 3=two
reopened: 1=one 2=two 3=three
END

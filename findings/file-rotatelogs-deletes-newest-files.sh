#!/bin/sh
# github.com/lestrrat-go/file-rotatelogs 2.4.0, Go 1.26, Linux.
#
# Expected: WithRotationSize and WithRotationCount together delete the oldest files.
# Observed: the files are ordered by name, so .10 counts as older than .7. From the tenth rotation on, the file that is
# being written is deleted, and Write() still succeeds. With a count above the day's rotations, all lines stay.
# Output: of lines 1 to 20, a count of 3 keeps 8 9 10, and a count of 100 keeps 20
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cat >main.go <<'GO'
package main

import (
	"fmt"
	"time"

	rotatelogs "github.com/lestrrat-go/file-rotatelogs"
)

func main() {
	for _, count := range []uint{3, 100} {
		pattern := fmt.Sprint("keep-", count, "/app.") + "%Y%m%d"
		writer, err := rotatelogs.New(pattern, rotatelogs.WithRotationSize(100), rotatelogs.WithRotationCount(count))
		// Each line fills a file.
		for line := 1; line <= 20 && err == nil; line++ {
			_, err = fmt.Fprintf(writer, "%100d\n", line)
			time.Sleep(100 * time.Millisecond)
		}
		if err != nil {
			panic(err)
		}
	}
}
GO
go mod init writer 2>/dev/null
go get github.com/lestrrat-go/file-rotatelogs@v2.4.0+incompatible github.com/lestrrat-go/strftime@v1.1.0 github.com/pkg/errors@v0.9.1
go run .
few=$(sort -n keep-3/* | xargs)
many=$(cat keep-100/* | wc -l)
echo "of lines 1 to 20, a count of 3 keeps $few, and a count of 100 keeps $many"
[ "$few" = "8 9 10" ] && [ "$many" = 20 ]

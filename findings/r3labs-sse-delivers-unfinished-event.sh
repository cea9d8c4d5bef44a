#!/usr/bin/env bash
# Go's r3labs/sse 2.10.0: if a response ends in the middle of an event, the client delivers that part as a whole event.
# The HTML standard (9.2.6) discards an event that lacks its final empty line.
#
# Output seen: ["total 1000" "total 12"] <nil>
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cat >main.go <<'GO'
package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"

	"github.com/r3labs/sse/v2"
)

func main() {
	server := httptest.NewServer(http.HandlerFunc(func(response http.ResponseWriter, _ *http.Request) {
		response.Header().Set("Content-Type", "text/event-stream")
		fmt.Fprint(response, "data: total 1000\n\ndata: total 12")
	}))
	var delivered []string
	err := sse.NewClient(server.URL).SubscribeRaw(func(event *sse.Event) {
		delivered = append(delivered, string(event.Data))
	})
	fmt.Printf("%q %v\n", delivered, err)
}
GO
go mod init check
go get github.com/r3labs/sse/v2@v2.10.0
output=$(go run .)
echo "$output"
[[ $output == '["total 1000" "total 12"] <nil>' ]]

#!/usr/bin/env bash
# franz-go 1.22.5 (Go): with ManualFlushing, a record that is produced right after a new client's first Flush has
# returned can be sent without another Flush. The goroutine that served the first Flush is still running, and takes it.
# An application therefore cannot rely on the records between two calls of Flush to form one batch.
set -euo pipefail
dir=$(mktemp -d)
trap 'chmod -R u+w "$dir" && rm -rf "$dir"' EXIT
cd "$dir"
export GOFLAGS=-mod=mod GOWORK=off
go mod init example.com/show 2>/dev/null
go get github.com/twmb/franz-go@v1.22.5 github.com/twmb/franz-go/pkg/kfake@v0.0.0-20260918054303-01f206a7e32c 2>/dev/null

echo 'a record was stored without Flush' >want
cat >main.go <<'EOF2'
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	broker, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(2, "readings"))
	check(err)
	defer broker.Close()
	for attempt := range 2000 {
		if sendsWithoutFlush(broker) {
			fmt.Fprintln(os.Stderr, "in attempt", attempt)
			fmt.Println("a record was stored without Flush")
			return
		}
	}
	fmt.Println("every record waited for Flush")
}

// sendsWithoutFlush flushes a few records with a new client, and then produces one more.
func sendsWithoutFlush(broker *kfake.Cluster) bool {
	client, err := kgo.NewClient(kgo.SeedBrokers(broker.ListenAddrs()...), kgo.DefaultProduceTopic("readings"), kgo.ManualFlushing())
	check(err)
	defer client.Close()
	ctx := context.Background()
	for i := range 8 {
		client.Produce(ctx, kgo.KeyStringRecord(fmt.Sprint("sensor-", i), "21.5"), nil)
	}
	check(client.Flush(ctx))
	stored := make(chan error, 1)
	client.Produce(ctx, kgo.KeyStringRecord("sensor-0", "21.6"), func(_ *kgo.Record, err error) { stored <- err })
	select {
	case err := <-stored:
		check(err)
		return true
	case <-time.After(5 * time.Millisecond):
		return false
	}
}
EOF2
timeout 300 go run . | tee got
diff want got && echo 'as described'

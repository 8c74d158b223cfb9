#!/usr/bin/env bash
# franz-go 1.22.4 (Go): when Kafka rejects a batch with MESSAGE_TOO_LARGE, every record in it fails, including
# records that are small enough. Kafka's own client splits such a batch and resends the records (KIP-126).
# franz-go still sends the next batch, so records that the application retries are stored after later records,
# even though the producer is idempotent.
set -euo pipefail
dir=$(mktemp -d)
trap 'chmod -R u+w "$dir" && rm -rf "$dir"' EXIT
cd "$dir"
export GOFLAGS=-mod=mod GOWORK=off
go mod init example.com/show 2>/dev/null
go get github.com/twmb/franz-go@v1.22.4 github.com/twmb/franz-go/pkg/kfake@v0.0.0-20260918054303-01f206a7e32c 2>/dev/null

cat >want <<'EOF2'
first: MESSAGE_TOO_LARGE
large: MESSAGE_TOO_LARGE
second: MESSAGE_TOO_LARGE
third: stored at 0
EOF2
cat >main.go <<'EOF2'
package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	broker, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "readings"), kfake.BrokerConfigs(map[string]string{"message.max.bytes": "10000"}))
	if err != nil {
		panic(err)
	}
	defer broker.Close()
	client, err := kgo.NewClient(kgo.SeedBrokers(broker.ListenAddrs()...), kgo.DefaultProduceTopic("readings"), kgo.ProducerLinger(100*time.Millisecond))
	if err != nil {
		panic(err)
	}
	defer client.Close()
	large := make([]byte, 20000)
	rand.Read(large)
	send := func(values map[string][]byte, names ...string) {
		records := make([]*kgo.Record, len(names))
		for i, name := range names {
			records[i] = &kgo.Record{Value: values[name]}
		}
		for i, r := range client.ProduceSync(context.Background(), records...) {
			if e := new(kerr.Error); errors.As(r.Err, &e) {
				fmt.Printf("%s: %s\n", names[i], e.Message)
			} else {
				fmt.Printf("%s: stored at %d\n", names[i], r.Record.Offset)
			}
		}
	}
	values := map[string][]byte{"first": []byte("1"), "large": large, "second": []byte("2"), "third": []byte("3")}
	send(values, "first", "large", "second")
	send(values, "third")
}
EOF2
timeout 300 go run . | tee got
diff want got && echo 'as described'

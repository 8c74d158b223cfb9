#!/usr/bin/env bash
# Pebble v2.1.7 counts its memtables against the block cache. After a few megabytes of writes, the memtable
# has grown to 4 MiB, and one more is kept for reuse. Even when both are empty, they take all of the
# default cache of 8 MiB. A database of two keys then reads its blocks from disk for every lookup.
#
# Size the cache as the memtables plus the blocks that you want cached.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

cat >want <<'EOF'
cache of 8 MiB, 0 MiB written: 0 of 100 repeated lookups miss
cache of 8 MiB, 20 MiB written: 100 of 100 repeated lookups miss
cache of 16 MiB, 20 MiB written: 0 of 100 repeated lookups miss
EOF
cat >main.go <<'EOF'
package main

import (
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func show(mebibytes int64, written int) {
	db, err := pebble.Open("", &pebble.Options{FS: vfs.NewMem(), CacheSize: mebibytes << 20, DisableAutomaticCompactions: true})
	check(err)
	defer db.Close()
	for range written * 16 {
		check(db.Set([]byte{1}, make([]byte, 64<<10), pebble.NoSync))
	}
	check(db.Flush())
	check(db.Set([]byte{0}, []byte("online"), pebble.NoSync))
	check(db.Flush())
	missed := 0
	for i := range 101 {
		before := db.Metrics().BlockCache.Misses
		_, value, err := db.Get([]byte{0})
		check(err)
		check(value.Close())
		if i > 0 && db.Metrics().BlockCache.Misses > before {
			missed++
		}
	}
	fmt.Printf("cache of %d MiB, %d MiB written: %d of 100 repeated lookups miss\n", mebibytes, written, missed)
}

func main() {
	show(8, 0)
	show(8, 20)
	show(16, 20)
}
EOF
go mod init example.com/show >log 2>&1 && go get github.com/cockroachdb/pebble/v2@v2.1.7 >>log 2>&1 || { cat log; exit 1; }
go run -mod=mod . 2>>log | tee got
diff want got && echo 'as described'

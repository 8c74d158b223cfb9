#!/usr/bin/env bash
# go.etcd.io/raft/v3 v3.7.0 returns no error when it drops a membership change. While one change is pending,
# ProposeConfChange for a second change returns nil, and an empty normal entry is replicated in its place.
# Other dropped proposals return ErrProposalDropped. Code that counts committed entries to match them with
# their proposals sees one entry too many.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

cat >want <<'EOF'
add 2: error <nil>
add 3: error <nil>
2: EntryConfChange, 4 bytes of data
3: EntryNormal, 0 bytes of data
EOF
cat >main.go <<'EOF'
package main

import (
	"fmt"
	"io"
	"log"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

func main() {
	store := raft.NewMemoryStorage()
	node, err := raft.NewRawNode(&raft.Config{
		ID: 1, ElectionTick: 10, HeartbeatTick: 1, Storage: store, MaxSizePerMsg: 1 << 20, MaxInflightMsgs: 16,
		Logger: &raft.DefaultLogger{Logger: log.New(io.Discard, "", 0)},
	})
	check(err)
	check(node.Bootstrap([]raft.Peer{{ID: 1}}))
	step(node, store, nil)
	check(node.Campaign())
	step(node, store, nil)
	for id := uint64(2); id <= 3; id++ {
		change := &raftpb.ConfChange{Type: raftpb.ConfChangeAddLearnerNode.Enum(), NodeId: &id}
		fmt.Printf("add %d: error %v\n", id, node.ProposeConfChange(change))
	}
	number := 1
	step(node, store, func(e *raftpb.Entry) {
		number++
		fmt.Printf("%d: %v, %d bytes of data\n", number, e.GetType(), len(e.Data))
	})
}

// step processes Ready updates until the node is idle, and prints the committed entries.
func step(node *raft.RawNode, store *raft.MemoryStorage, show func(*raftpb.Entry)) {
	for node.HasReady() {
		r := node.Ready()
		check(store.Append(r.Entries))
		for _, e := range r.CommittedEntries {
			if e.GetType() == raftpb.EntryConfChange && show == nil {
				c := new(raftpb.ConfChange)
				check(proto.Unmarshal(e.Data, c))
				node.ApplyConfChange(c)
			}
			if show != nil {
				show(e)
			}
		}
		node.Advance(r)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
EOF
go mod init show >/dev/null 2>&1
go get go.etcd.io/raft/v3@v3.7.0 >/dev/null 2>&1
go mod tidy >/dev/null 2>&1
go run . | tee got
diff want got && echo 'as described'

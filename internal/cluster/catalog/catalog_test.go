package catalog

import (
	"bytes"
	"fmt"
	"reflect"
	"strings"
	"testing"
)

// stored is a catalog snapshot as it exists in the logs of deployed nodes. Its field names must
// never change, because snapshots written by earlier versions must remain readable.
const stored = "\x01" + `{"next_id":3,"next_group":4294967299,
"queues":[{"id":2,"name":"q","settings":{"partitions":2,"capture":["a/#"]},"groups":[4294967297,4294967298],"maker":"anna",
"places":[{"born":[1,2],"lead":1},{"born":[2],"moved":[{"id":4,"node":3,"learner":true}],"next":5,"lead":3}]}],
"nodes":[{"number":3,"name":"c","address":"h:1","folder":"f"}],"next_node":4,"voters":[3],"leaving":[5],"drained":[6],
"sessions":{"id":0,"name":"","settings":{},"groups":[65536]},"documents":{"users":{"form":"x","text":"anna","version":7}}}`

func TestSnapshotFormatIsStable(t *testing.T) {
	lent := []byte(stored)
	s, err := Restore(lent)
	if err != nil {
		t.Fatal(err)
	}
	clear(lent) // at startup, the snapshot buffer is reused after Restore
	q := s.Queues[0]
	got := fmt.Sprintln(s.NextID, s.NextGroup, q.ID, q.Name, q.Settings.Partitions, q.Settings.Capture, q.Groups, q.Creator, q.Placements,
		s.Nodes, s.NextNode, s.Voters, s.Leaving, s.Drained, s.Sessions.Groups, s.Documents)
	want := "3 4294967299 2 q 2 [a/#] [4294967297 4294967298] anna [{[1 2] [] 0 1} {[2] [{4 3 true}] 5 3}] " +
		"[{3 c h:1 f}] 4 [3] [5] [6] [65536] map[users:{x anna 7 [] 0}]\n"
	if got != want {
		t.Errorf("it is read as\n%s, want\n%s", got, want)
	}
	b, err := s.Snapshot(nil)
	if err != nil {
		t.Fatal(err)
	}
	again, err := Restore(b)
	if err != nil {
		t.Fatal(err)
	}
	if c, err := again.Snapshot(nil); err != nil || !bytes.Equal(b, c) {
		t.Errorf("%s is written as %s, %v", b, c, err)
	}
}

// Applying changes to the copy returned by Next does not affect readers of the original table.
func TestApplyDoesNotModifyEarlierTables(t *testing.T) {
	s, err := Restore([]byte(stored))
	if err != nil {
		t.Fatal(err)
	}
	before := fmt.Sprintf("%+v %+v", *s, *s.Queues[0])
	next, two := s.Next(), DefaultSettings()
	two.Partitions = 2
	for _, c := range []Change{
		{Alter: &AlterQueue{Name: "q", Settings: two}},
		{Create: &CreateQueue{Name: "a", Settings: DefaultSettings()}}, {Join: &JoinNode{Folder: "g"}}, {Join: &JoinNode{Folder: "h"}},
		{Alter: &AlterQueue{Name: "a", Settings: DefaultSettings()}}, {Drain: &DrainNode{Node: 3}}, {Rebalance: &Rebalance{}},
		{Transfer: &TransferLeader{From: 3}}, {Leave: &LeaveNode{Node: 3}}, {Delete: &DeleteQueue{Name: "q"}},
		{Write: &WriteConfigDocument{Name: "users", ConfigDocument: ConfigDocument{Text: "ben", Version: 8}}},
	} {
		if _, err := next.Apply(c.Encode()); err != nil {
			t.Errorf("%s: %v", c.Encode(), err)
		}
	}
	if after := fmt.Sprintf("%+v %+v", *s, *s.Queues[0]); after != before {
		t.Errorf("it was\n%s, and is\n%s", before, after)
	}
}

func TestSnapshotStoresLongTextsWithoutEncoding(t *testing.T) {
	long := func(line string) string { return strings.Repeat(line+"\n", longText) }
	want := Empty()
	want.Documents = map[string]ConfigDocument{"rules": {Text: "short"}, "users": {Text: long("a"), Tail: []string{"b", long("c")}}}
	want.Uploads = map[string]DocumentUpload{"users": {ID: 1, Parts: []string{long("d"), "e"}}}
	data, err := want.Snapshot(nil)
	if err != nil || len(data) > 3*len(long("a"))+1000 {
		t.Fatalf("the snapshot has %d bytes: %v", len(data), err)
	}
	if got, err := Restore(data); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("the restored table differs: %v", err)
	}
	for _, damaged := range [][]byte{data[:len(data)-1], append(data, "\n\x63\x01x"...)} {
		if _, err := Restore(damaged); err == nil {
			t.Error("a damaged snapshot was accepted")
		}
	}
}

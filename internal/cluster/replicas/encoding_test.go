package replicas

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"testing"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// The outcome of a proposal is unchanged after it is encoded and decoded.
func TestOutcomeEncodingRoundTrip(t *testing.T) {
	for _, o := range []replog.Outcome{
		{Index: 7, Term: 3, Command: 2, Result: replog.CommandResult{Value: 1 << 40}},
		{Index: 7, Term: 3, Early: true},
		{Index: 9, Term: 1, Result: replog.CommandResult{Value: 5, Detail: &partition.CommandResult{Value: 5, Outcomes: []partition.AppendOutcome{{Status: partition.Full}, {Status: partition.Duplicate, Offset: 300}}}}},
		{Index: 9, Term: 1, Result: replog.CommandResult{Detail: &partition.CommandResult{Err: partition.ErrNoGroup}}},
	} {
		r := peerMessageDecoder{wire.Decoder{Rest: appendOutcome(nil, &o)}}
		if got := r.outcome(); !reflect.DeepEqual(got, o) || len(r.Rest) > 0 {
			t.Errorf("%+v is %+v there", o, got)
		}
	}
	for _, err := range slices.Concat(wireErrors[1:], []error{catalog.ErrDrained, catalog.ErrNoReplica, catalog.ErrNoPartition}) {
		r := peerMessageDecoder{wire.Decoder{Rest: appendOutcome(nil, &replog.Outcome{Err: err})}}
		if got := r.outcome().Err; got != err {
			t.Errorf("%v is %v there", err, got)
		}
	}
	wrapped := &replog.NotLeaderError{Group: 1, Leader: 2, Node: 3}
	r := peerMessageDecoder{wire.Decoder{Rest: appendOutcome(nil, &replog.Outcome{Err: wrapped})}}
	if got := r.outcome().Err; !errors.Is(got, replog.ErrNotLeader) || got.Error() != wrapped.Error() {
		t.Errorf("%v is %v there", wrapped, got)
	}
}

// Arbitrary bytes from a peer are at worst ignored, and never cause a panic.
func FuzzMessage(f *testing.F) {
	f.Add([]byte{msgOutcome, 1, outcomeFailed, 2, 0})
	f.Add(appendOutcome([]byte{msgOutcome, 1}, &replog.Outcome{Index: 9, Result: replog.CommandResult{Detail: &partition.CommandResult{Outcomes: make([]partition.AppendOutcome, 3)}}}))
	f.Add([]byte{msgPropose, 1, 5, 0, 'x'})
	f.Add([]byte{msgQuery, 1, 5, queryDigest, 0, 1, 1})
	f.Fuzz(func(t *testing.T, message []byte) {
		x := NewPeers(1, func(uint64, []byte) bool { return true }, nil)
		x.mu.forwarded[1] = pendingProposal{node: 2, to: replog.ProposerFunc(func(replog.Outcome) {})}
		x.HandleMessage(2, message)
	})
}

// Creating a queue that another node has just created returns the existing queue's ID with the
// error, because the local catalog may not list the queue yet.
func TestErrExistsCarriesQueueID(t *testing.T) {
	c := newCatalogLog()
	create := (&catalog.Change{Create: &catalog.CreateQueue{Name: "orders", Settings: catalog.DefaultSettings()}}).Encode()
	commands := []replog.Command{{Data: create}, {Data: create}}
	c.Apply([]replog.Entry{{Index: 2, Commands: commands}})
	r := peerMessageDecoder{wire.Decoder{Rest: appendOutcome(nil, &replog.Outcome{Index: 2, Command: 1, Result: commands[1].Result})}}
	o := r.outcome()
	if got := ResultOf(&o); !errors.Is(got.Err, catalog.ErrExists) || got.Value != commands[0].Result.Value || got.Value == 0 {
		t.Errorf("%+v, and the first one was %+v", got, commands[0].Result)
	}
}

// A command can fail on another node than the one that proposed it. An error that lost its identity
// on the way would look like an outage, which closes the client's connection.
func TestCatalogErrorsKeepTheirIdentity(t *testing.T) {
	files, _ := filepath.Glob("../catalog/*.go") // the pattern is valid
	for _, file := range files {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile(`\b(Err\w+) += errors.New\("(.*)"\)`).FindAllStringSubmatch(string(source), -1) {
			if !slices.ContainsFunc(wireErrors[1:], func(err error) bool { return err.Error() == m[2] }) {
				t.Errorf("add catalog.%s to wireErrors", m[1])
			}
		}
	}
}

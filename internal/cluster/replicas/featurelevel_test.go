package replicas

import (
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/store/feature"
)

// immediateLog applies every proposal to a catalog at once.
type immediateLog struct {
	ReplicatedLog
	catalog *catalogLog
}

func (l immediateLog) Propose(data []byte, _ bool, to replog.Proposer) error {
	commands := []replog.Command{{Data: data}}
	err := l.catalog.Apply([]replog.Entry{{Index: l.catalog.applied() + 1, Commands: commands}})
	to.Proposed(replog.Outcome{Result: commands[0].Result, Err: err})
	return nil
}

func TestLevelRisesWhenAllNodesSupportIt(t *testing.T) {
	levels := map[uint64]feature.Level{2: feature.Supported()}
	d := &Controller{catalog: newCatalogLog(), log: slog.New(slog.DiscardHandler), o: Options{
		Peers: NewPeers(1, nil, nil), PeerLevel: func(node uint64) feature.Level { return levels[node] },
	}}
	d.catalog.log = immediateLog{catalog: d.catalog}
	join := func(name string) error {
		_, err := d.AddNode(t.Context(), &catalog.Node{Name: name, Folder: name}, feature.Base, catalog.NodeSettings{})
		return err
	}
	if err := errors.Join(join("a"), join("b"), join("c")); err != nil {
		t.Fatal(err)
	}

	d.raiseLevel(t.Context())
	err := d.requireLevel(1, "the setting")
	if d.Allows(1) || !errors.Is(err, feature.ErrNotEnabled) || !strings.HasSuffix(err.Error(), "removed: c") {
		t.Fatalf("with one old node: level %d, %v", d.Level(), err)
	}

	levels[3] = feature.Supported()
	d.raiseLevel(t.Context())
	if err := d.requireLevel(feature.Supported(), "the setting"); err != nil {
		t.Fatal(err)
	}
	if err := join("d"); !errors.Is(err, catalog.ErrNodeTooOld) {
		t.Errorf("an old node joined: %v", err)
	}
}

func TestCatalogStopsAtUnknownCommand(t *testing.T) {
	c := newCatalogLog()
	unknown := []byte("\x01" + `{"create":{"name":"telemetry","settings":{"later":1}}}`)
	create := (&catalog.Change{Create: &catalog.CreateQueue{Name: "payments", Settings: catalog.DefaultSettings()}}).Encode()
	if c.Admit(unknown, false) == nil {
		t.Error("the leader accepts a command that it cannot decode")
	}
	err := c.Apply([]replog.Entry{{Index: 2, Commands: []replog.Command{{Data: unknown}, {Data: create}}}})
	if !errors.Is(err, feature.ErrUnsupported) || c.err() == nil || len(c.state().Queues) != 0 {
		t.Errorf("error %v, %d queues", err, len(c.state().Queues))
	}
}

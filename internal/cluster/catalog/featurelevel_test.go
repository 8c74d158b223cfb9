package catalog

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/store/feature"
)

func TestUndecodableCommandsAreUnsupported(t *testing.T) {
	for _, command := range []string{
		"", "\x02{}", "\x01{}", "\x01{", "\x01" + `{"rename":{}}`, "\x01" + `{"rebalance":{}}{}`,
		"\x01" + `{"create":{"name":"q","settings":{"later":1}}}`,
		"\x01" + `{"delete":{"name":"q","if_empty":true}}`,
	} {
		if _, err := Empty().Apply([]byte(command)); !errors.Is(err, feature.ErrUnsupported) {
			t.Errorf("Apply(%q) = %v", command, err)
		}
		if err := CheckCommand([]byte(command)); !errors.Is(err, ErrCommand) {
			t.Errorf("CheckCommand(%q) = %v", command, err)
		}
	}
}

func TestUnsupportedErrorNamesRequiredLevel(t *testing.T) {
	newer := feature.Supported() + 3
	_, raise := Empty().Apply((&Change{Raise: &RaiseLevel{Level: newer}}).Encode())
	_, known := Restore(fmt.Appendf(nil, "\x01"+`{"level":%d}`, newer))
	_, unknown := Restore(fmt.Appendf(nil, "\x01"+`{"later":1,"level":%d}`, newer))
	for _, err := range []error{raise, known, unknown} {
		if !errors.Is(err, feature.ErrUnsupported) || !strings.Contains(err.Error(), fmt.Sprintf("level %d or higher", newer)) {
			t.Errorf("got %v", err)
		}
	}
}

func TestRaiseAndJoinExcludeEachOther(t *testing.T) {
	s := Empty()
	for i, step := range []struct {
		change Change
		err    error
		level  feature.Level
		nodes  int
	}{
		{Change{Join: &JoinNode{Folder: "a", Supports: 1}}, nil, 0, 1},
		{Change{Join: &JoinNode{Folder: "b"}}, nil, 0, 2},
		{Change{Raise: &RaiseLevel{Level: 1, Nodes: []uint64{1}}}, ErrOutdated, 0, 2},
		// A rejected raise must not stop the old node that caused the rejection.
		{Change{Raise: &RaiseLevel{Level: feature.Supported() + 1, Nodes: []uint64{1}}}, ErrOutdated, 0, 2},
		{Change{Raise: &RaiseLevel{Level: 1, Nodes: []uint64{1, 2}}}, nil, 1, 2},
		{Change{Raise: &RaiseLevel{Level: 0, Nodes: []uint64{1, 2}}}, nil, 1, 2},
		{Change{Join: &JoinNode{Folder: "c"}}, ErrNodeTooOld, 1, 2},
		{Change{Join: &JoinNode{Folder: "c", Supports: 1}}, nil, 1, 3},
	} {
		if _, err := s.Apply(step.change.Encode()); !errors.Is(err, step.err) || s.Level != step.level || len(s.Nodes) != step.nodes {
			t.Fatalf("step %d: error %v, level %d, %d nodes", i, err, s.Level, len(s.Nodes))
		}
	}
	snapshot, err := s.Standalone(false).Snapshot(nil)
	if err != nil {
		t.Fatal(err)
	}
	if recovered, err := Restore(snapshot); err != nil || recovered.Level != 1 {
		t.Errorf("a recovered catalog is %+v, %v", recovered, err)
	}
}

func TestRecoveryKeepsBansKeysAndUsers(t *testing.T) {
	cluster := Table{Documents: map[string]ConfigDocument{Bans: {Version: 1}, APIKeys: {Version: 2}, "users": {Version: 3}}}
	if got := cluster.Standalone(false).Documents; len(got) != 3 || got["users"].Version != 3 || got[Bans].Version != 1 || got[APIKeys].Version != 2 || len(cluster.Documents) != 3 {
		t.Errorf("the recovered catalog has the documents %v", got)
	}
}

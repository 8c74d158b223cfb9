package replicas

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/cluster/replog"
)

func TestRepairSourceIsNewestAndComplete(t *testing.T) {
	for name, c := range map[string]struct {
		other  replog.ReplicaState
		source uint64 // 0 if the repair must be refused
	}{
		"longer log":           {replog.ReplicaState{Replica: 2, LastTerm: 3, LastIndex: 11}, 2},
		"longer but stale log": {replog.ReplicaState{Replica: 2, LastTerm: 2, LastIndex: 20}, 1},
		"failed newer replica": {replog.ReplicaState{Replica: 2, LastTerm: 4, LastIndex: 11, Failed: true}, 0},
		"newer snapshot":       {replog.ReplicaState{Replica: 2, LastTerm: 1, LastIndex: 1, Commit: 10}, 0},
		"older session tables": {replog.ReplicaState{Commit: 5}, 1},
	} {
		s := groupSurvey{states: []survivorState{
			{Node: 1, ReplicaState: replog.ReplicaState{Replica: 1, LastTerm: 3, LastIndex: 10, Commit: 9}},
			{Node: 2, ReplicaState: c.other},
		}}
		if got, err := s.findSource().Node, s.checkSource(); (err != nil) != (c.source == 0) || err == nil && got != c.source {
			t.Errorf("%s: got node %d, %v", name, got, err)
		}
	}
}

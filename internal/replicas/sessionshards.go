package replicas

import (
	"fmt"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/replog"
)

// SessionShard is the state machine of a shard of sessions. It is led where they are served, and
// takes no commands from other nodes.
type SessionShard interface {
	replog.DurableMachine
	handoverPreparer
}

// followSessions opens the logs of sessions, and has their replicas where the catalog says.
func (d *Controller) followSessions(s *catalog.Table) error {
	r := s.Sessions
	if d.o.Sessions == nil || r == nil || r == d.sessions.record {
		return nil
	}
	for i, group := range r.Groups {
		var err error
		if d.sessions.record == nil {
			d.sessions.logs[i], err = d.o.Logs.Open(group, sessionMachine{d.o.Sessions[i]}, ReplicationSettings{}, r.Place(i))
		} else if old := d.sessions.record.Place(i); !old.Equal(r.Place(i)) {
			err = d.sessions.logs[i].Set(ReplicationSettings{}, r.Place(i))
		}
		if err != nil {
			return fmt.Errorf("shard %d of sessions: %w", i, err)
		}
	}
	d.sessions.record = r
	return nil
}

// sessionMachine is a SessionShard as a member of a cluster.
type sessionMachine struct{ SessionShard }

// First implements replicatedMachine.
func (sessionMachine) First() []byte { return nil }

// Admit implements replicatedMachine.
func (sessionMachine) Admit([]byte, bool) error { return replog.ErrNotLeader }

// leaderAwareDurableMachine is a leaderAwareMachine that has its state on disk.
type leaderAwareDurableMachine struct {
	sessionMachine
	log *ClusterLog
}

// Lead implements replog.StateMachine.
func (m leaderAwareDurableMachine) Lead(l replog.Leadership) {
	m.sessionMachine.Lead(l)
	m.log.led(l)
}

package replicas

import (
	"fmt"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
)

// SessionShard is the state machine of a session shard. Its leader is the node that serves the
// shard's sessions, so it accepts no commands from other nodes.
type SessionShard interface {
	replog.DurableMachine
	handoverPreparer
}

// reconcileSessions opens the logs of the session shards on the first call, and later updates their
// placement to match the catalog.
func (con *Controller) reconcileSessions(s *catalog.Table) error {
	r := s.Sessions
	if con.o.Sessions == nil || r == nil || r == con.sessions.record {
		return nil
	}
	for i, group := range r.Groups {
		var err error
		if con.sessions.record == nil {
			con.sessions.logs[i], err = con.o.Logs.Open(group, sessionMachine{con.o.Sessions[i]}, ReplicationSettings{}, r.Place(i))
		} else if old := con.sessions.record.Place(i); !old.Equal(r.Place(i)) {
			err = con.sessions.logs[i].Set(ReplicationSettings{}, r.Place(i))
		}
		if err != nil {
			return fmt.Errorf("session shard %d: %w", i, err)
		}
	}
	con.sessions.record = r
	return nil
}

// sessionMachine adapts a SessionShard to the replicatedMachine interface.
type sessionMachine struct{ SessionShard }

// InitialCommand implements replicatedMachine.
func (sessionMachine) InitialCommand() []byte { return nil }

// Admit implements replicatedMachine.
func (sessionMachine) Admit([]byte, bool) error { return replog.ErrNotLeader }

// leaderAwareDurableMachine is the equivalent of leaderAwareMachine for a state machine that stores
// its state on disk.
type leaderAwareDurableMachine struct {
	sessionMachine
	log *ClusterLog
}

// Lead implements replog.StateMachine.
func (m leaderAwareDurableMachine) Lead(l replog.Leadership) {
	m.sessionMachine.Lead(l)
	m.log.handleLocalLeadership(l)
}

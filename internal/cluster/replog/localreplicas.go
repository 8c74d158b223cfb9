package replog

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// StoredGroups returns the sorted IDs of all groups that have data in this node's WAL, whether or
// not they are running.
func (h *Host) StoredGroups() []uint64 { return h.opt.Log.Groups() }

// StoredReplica returns the ID of a Raft group's replica that is stored in this node's WAL. known
// is false if the WAL has no such replica, or if the replica has joined but not yet received the
// membership.
func (h *Host) StoredReplica(group uint64) (replica uint64, known bool, err error) {
	r := readers.Get().(*wal.Reader)
	defer readers.Put(r)
	_, env, err := openStorage(h.opt.Log, group, r, h.opt.Log.SnapshotStart)
	if errors.Is(err, wal.ErrNoGroup) {
		return 0, false, nil
	}
	if err != nil {
		return 0, false, err
	}
	members := env.conf.members()
	i := slices.IndexFunc(members, func(m Member) bool { return m.Node == h.opt.Node })
	if i < 0 {
		return 0, false, nil
	}
	return members[i].Replica, true, nil
}

// WaitCaughtUp blocks until the local log contains every entry committed before the call, or until
// ctx is done. ReadIndex alone does not ensure this, because it waits only for the state machine.
// After the leader has sent a snapshot, the state machine is ahead of the local log for a while.
func (g *Group) WaitCaughtUp(ctx context.Context) error {
	applied, err := g.ReadIndex(ctx)
	for err == nil {
		var info wal.GroupInfo
		info, err = g.host.opt.Log.Info(g.id)
		if err == nil && info.Last >= applied {
			return nil
		}
		if !clock.Sleep(ctx, 10*time.Millisecond) {
			err = context.Cause(ctx)
		}
	}
	return err
}

// IsCatchingUp reports whether this replica is a voter that has fallen behind. That is the case if
// the group committed entries before the leader could send them to this replica, and the replica
// still lacks some of those entries. It returns false if the group has no leader. Any goroutine may
// call it.
func (g *Group) IsCatchingUp() bool {
	return g.commit.Load() < g.missed.Load() && g.Leadership().Node != 0
}

package replog

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/wal"
)

// Kept gives the groups of which the log of this node has something, sorted, whether they run or
// not.
func (h *Host) Kept() []uint64 { return h.opt.Log.Groups() }

// KeptReplica tells which replica of a group the log of this node has. known is false if it has
// none, or one that has joined and heard nothing yet.
func (h *Host) KeptReplica(group uint64) (replica uint64, known bool, err error) {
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

// Whole returns when this replica has on its disk everything that was committed before the call, or
// ctx has ended: see ReadIndex. After a snapshot from the leader the machine is further than the
// log for a while.
func (g *Group) Whole(ctx context.Context) error {
	applied, err := g.ReadIndex(ctx)
	for err == nil {
		var info wal.GroupInfo
		if info, err = g.host.opt.Log.Info(g.id); err == nil && info.Last >= applied {
			return nil
		}
		select {
		case <-ctx.Done():
			err = context.Cause(ctx)
		case <-time.After(10 * time.Millisecond):
		}
	}
	return err
}

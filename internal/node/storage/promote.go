package storage

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/standby"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// ErrNoStandby means that Promote was called for another data directory than a standby's.
var ErrNoStandby = errors.New("the directory does not belong to a standby")

// Promotion describes the data of a promoted standby.
type Promotion struct {
	RecoveryPoint time.Time // zero if the standby never had a complete copy
	Emptied       []string  // the queues that lack messages from before that time
}

// Promote converts the data directory of a stopped standby like Recover. It returns the time before
// which the directory has everything that the cluster had acknowledged.
//
// If the standby was in the middle of copying data that is older than that, Promote returns
// ErrIncomplete and changes nothing, unless allowIncomplete is set.
// An interrupted promotion can be repeated.
func Promote(d *Disk, dir string, allowIncomplete bool) (p Promotion, err error) {
	folder, err := datadir.OpenReadOnly(d.Log, dir)
	if err != nil {
		return p, err
	}
	defer func() { err = errors.Join(err, folder.Close()) }()
	state, err := readStandbyState(folder)
	switch {
	case err != nil:
		return p, err
	case state == nil:
		return p, ErrNoStandby
	case state.Cluster == "":
		return p, errors.New("the standby has never reached its cluster, and has no data")
	case state.RecoveryPoint.IsZero() && !allowIncomplete:
		return p, fmt.Errorf("%w: the standby has not finished its first copy", ErrIncomplete)
	}
	known, err := expectedLogEnd(folder, func(int) uint64 { return 0 })
	if err == nil {
		p.Emptied, err = finishMirror(d, dir, known, allowIncomplete, func() error {
			state.IsPromoting = true
			return errors.Join(folder.Upgrade(), saveStandbyState(folder, *state))
		})
	}
	if err == nil { // the missing logs are newer than the recovery point
		err = recoverDirectory(d, folder, dir, state.Cluster, true)
	}
	if err == nil {
		err = folder.Remove(datadir.StandbyFile)
	}
	p.RecoveryPoint = state.RecoveryPoint
	return p, err
}

// finishMirror makes the logs of a standby those of a cluster member. It calls begin before it
// changes anything, and returns Promotion.Emptied.
func finishMirror(d *Disk, dir string, known wal.ExpectedEnd, allowIncomplete bool, begin func() error) (emptied []string, err error) {
	files, err := openForRecovery(d, dir, known)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, files.close()) }()
	table := replicas.NewMirroredCatalog()
	mirror, err := openMirror(files.wal, files.state, table)
	if err != nil {
		return nil, err
	}
	if !slices.Contains(files.wal.Groups(), catalog.Group) {
		return nil, errors.New("the standby has not copied any data yet")
	}
	interrupted := mirror.ListInterrupted()
	for _, r := range table.Table().Queues {
		if slices.ContainsFunc(r.Groups, func(g uint64) bool { return slices.Contains(interrupted, g) }) {
			emptied = append(emptied, r.Name)
		}
	}
	if len(emptied) > 0 && !allowIncomplete {
		return nil, fmt.Errorf("%w: after an absence, the standby was copying the messages of %s again", ErrIncomplete, strings.Join(emptied, ", "))
	}
	if err := begin(); err != nil {
		return nil, err
	}
	return emptied, mirror.Finish(standby.ListStores())
}

package replog

import (
	"errors"
	"fmt"
)

// These errors are rejections: the command was not stored and never will be.
var (
	// ErrNotLeader means that another replica is the leader, or that there is no leader. Use
	// errors.As with *NotLeaderError to get the leader.
	ErrNotLeader = errors.New("replog: this replica is not the leader")
	// ErrBusy means that the group has reached its limit of uncommitted proposals, or that a
	// membership change is already in progress.
	ErrBusy = errors.New("replog: too many uncommitted proposals")
	// ErrFull means that only the reserved disk space is left, which is kept for essential
	// commands.
	ErrFull = errors.New("replog: disk full")
	// ErrTooFewInSync means that fewer than GroupSettings.MinInSync replicas are in sync.
	ErrTooFewInSync = errors.New("replog: too few replicas in sync")
	// ErrTooLarge means that the command is longer than Host.MaxCommand.
	ErrTooLarge = errors.New("replog: command too large")
	// ErrStopped means that the group or the host stopped before the command was proposed.
	ErrStopped = errors.New("replog: stopped")
	// ErrNoChange means that a membership change is empty or invalid.
	ErrNoChange = errors.New("replog: invalid membership change")
)

var errChangeIgnored = errors.New("replog: Raft cannot accept a membership change right now")

// ErrUnknown means that leadership was lost, the host stopped or the disk failed after the command
// was proposed. It is not a rejection: the command may be committed once or not at all.
var ErrUnknown = errors.New("replog: outcome unknown")

// ErrLeadershipLost wraps ErrUnknown for proposals that were in flight when this replica lost
// leadership. The replica and its node are healthy, and another replica is or will be the leader.
var ErrLeadershipLost = fmt.Errorf("%w: leadership was lost", ErrUnknown)

// NotLeaderError is an ErrNotLeader that identifies the current leader.
type NotLeaderError struct {
	Group uint64
	// Leader and Node are the leader's replica ID and node ID, or 0 if unknown.
	Leader, Node uint64
}

func (e *NotLeaderError) Error() string {
	if e.Leader == 0 {
		return fmt.Sprintf("replog: Raft group %d has no leader", e.Group)
	}
	return fmt.Sprintf("replog: Raft group %d is led by replica %d on node %d", e.Group, e.Leader, e.Node)
}

// Is reports whether target is ErrNotLeader.
func (e *NotLeaderError) Is(target error) bool { return target == ErrNotLeader }

// Refused reports whether an Outcome's error means that the command was definitely not stored. It
// returns false for nil and for ErrUnknown.
func Refused(err error) bool { return err != nil && !errors.Is(err, ErrUnknown) }

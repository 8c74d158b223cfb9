package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/node/bans"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// countTimeout limits the counting of messages, which reads the backlogs from disk.
const countTimeout = 3 * time.Second

// UserNames holds the query parameter that names users.
type UserNames struct {
	Users []string `query:"user,explode" required:"true" doc:"Name of a user, which need not exist. Repeatable, up to 1,000 times."`
}

func (a *api) registerUserMessageEndpoints() {
	const m = prefix + "user-messages"
	registerJSON(a, endpoint{request: "GET " + m, role: adminauth.Operator, summary: "Count the queued messages that users have published"}, a.countUserMessages)
	registerAction(a, endpoint{request: "DELETE " + m, role: adminauth.Admin, summary: "Delete the queued and retained messages that users have published", timeout: purgeTimeout}, a.purgeUserMessages)
}

// purgeTimeout limits a purge, which reads the queues that record the publisher.
const purgeTimeout = 30 * time.Minute

func (u *UserNames) check() error {
	if len(u.Users) == 0 || len(u.Users) > adminapi.MaxPurgedUsers || slices.Contains(u.Users, "") {
		return Invalid("parameter user: give 1 to %d names, none of them empty", adminapi.MaxPurgedUsers)
	}
	return nil
}

func setOfNames(names []string) map[string]bool {
	set := make(map[string]bool, len(names))
	for _, name := range names {
		set[name] = true
	}
	return set
}

// localUserMessages counts the messages in the sessions of this node.
func (nc *NodeComponents) localUserMessages(ctx context.Context, in *UserNames) (*adminapi.UserMessages, error) {
	ctx, cancel := context.WithTimeout(ctx, countTimeout)
	defer cancel()
	count, isComplete := nc.Broker.Access.CountQueued(ctx, setOfNames(in.Users))
	return &adminapi.UserMessages{Queued: count, Incomplete: !isComplete}, nil
}

func (a *api) countUserMessages(ctx context.Context, in *UserNames) (out adminapi.UserMessages, err error) {
	if err := in.check(); err != nil {
		return out, err
	}
	var counting sync.WaitGroup
	// The goroutine exits after countTimeout, at the latest.
	counting.Go(func() { out = a.countInQueues(ctx, setOfNames(in.Users)) })
	all, missing, err := callNodes(ctx, &a.NodeComponents, peerCall{method: "UserMessages", timeout: time.Second}, in, a.localUserMessages)
	counting.Wait()
	out.Incomplete = out.Incomplete || len(missing) > 0
	for _, r := range all {
		out.Queued += r.value.Queued
		out.Incomplete = out.Incomplete || r.value.Incomplete
	}
	return out, err
}

// countInQueues counts the messages in backlogs and in the queues that record the publisher.
func (a *api) countInQueues(ctx context.Context, users map[string]bool) (out adminapi.UserMessages) {
	ctx, cancel := context.WithTimeout(ctx, countTimeout)
	defer cancel()
	add := func(q *queues.Queue, match func(*partition.Message) bool) {
		count, err := q.CountPending(ctx, match)
		out.Queued, out.Incomplete = out.Queued+count, out.Incomplete || err != nil && !q.IsDeleted()
	}
	m, isOfUsers := new(message.Message), a.Broker.Access.MatchUsers(users)
	for _, q := range a.Queues.Backlogs() {
		add(q, func(stored *partition.Message) bool {
			queues.ReadBacklogMessage(m, stored)
			return isOfUsers(m)
		})
	}
	for _, q := range a.listRecordingQueues() {
		add(q, func(stored *partition.Message) bool { return users[recordedUser(stored)] })
	}
	return out
}

// listRecordingQueues returns the queues, including those of connectors, that record the publisher.
func (a *api) listRecordingQueues() []*queues.Queue {
	return slices.DeleteFunc(a.Queues.Queues(), func(q *queues.Queue) bool { return !q.Settings().RecordPublisher })
}

// recordedUser returns the username that a queue has recorded with a message, or "".
func recordedUser(m *partition.Message) string {
	_, props := queues.CutArrival(m)
	_, user, _ := queues.CutPublisher(props)
	return message.UnescapeText(string(user))
}

func (a *api) purgeUserMessages(ctx context.Context, in *UserNames) error {
	if err := in.check(); err != nil {
		return err
	}
	callerFromContext(ctx).addAuditField("users", listFirst(in.Users))
	return a.purgeUsers(ctx, in.Users)
}

// purgeUsers deletes the retained and queued messages that the named users have published.
func (a *api) purgeUsers(ctx context.Context, names []string) error {
	storing, cancel := context.WithTimeout(ctx, defaultTimeout)
	defer cancel()
	if err := a.Bans.PurgeUsers(storing, names); errors.Is(err, bans.ErrFull) {
		return Conflict(err)
	} else if err != nil {
		return err
	}
	users := setOfNames(names)
	for _, q := range a.listRecordingQueues() {
		dropped := drop.Event{Reason: drop.QueuePurged, To: drop.Queue(q.Name), Topic: queues.Prefix + q.Name, Detail: "the messages of a user were purged"}
		err := q.RemoveIf(ctx, func(m *partition.Message) bool {
			isOfUser := users[recordedUser(m)]
			if isOfUser {
				dropped.Count++
			}
			return isOfUser
		})
		if dropped.Count > 0 {
			a.Broker.Drops().Report(dropped)
		}
		if err != nil && !q.IsDeleted() {
			return fmt.Errorf("queue %s: %w", q.Name, err)
		}
	}
	return nil
}

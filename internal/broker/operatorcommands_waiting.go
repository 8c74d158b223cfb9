package broker

import (
	"bytes"
	"context"
	"slices"

	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

// WaitingMessage is a copy of a message that a client has not acknowledged.
type WaitingMessage struct {
	Name                  string // see session.WaitingMessage
	IsSent                bool
	Topic, Props, Payload []byte
	QoS                   byte
	Published, Expires    int64  // 0 if unknown or never
	DeliveryID            string // set if the message is watched for this client
}

// WaitingQuery selects a page of a session's messages.
type WaitingQuery struct {
	After    string // the name of the last message of the previous page, or ""
	Limit    int
	MaxBytes int // the page ends once it has this size
}

// ListWaiting returns messages of a session, oldest first, and whether more follow. If the message
// q.After has left the session, the list begins with the oldest message again. ListWaiting reads
// from disk, so it must not be called from an event loop.
func (b *Broker) ListWaiting(id string, q *WaitingQuery) (list []WaitingMessage, hasMore, found bool, err error) {
	c := b.Shards.findClient(id)
	if c == nil {
		return nil, false, false, nil
	}
	c.mu.Lock()
	all, d, found := c.sess.Waiting(), c.durable, !c.hasFlag(dead)
	for i := len(all) - 1; i >= 0 && q.After != ""; i-- {
		if all[i].Name == q.After {
			all = all[i+1:]
			break
		}
	}
	read, positions, size := new(sessionstore.MessageRead), []int(nil), 0
	for ; len(list) < min(len(all), q.Limit) && size < q.MaxBytes; size += all[len(list)-1].Message.FullSize() {
		m := &all[len(list)]
		if m.Message.IsDescription() {
			read.Session, read.Numbers, positions = d.sid, append(read.Numbers, m.Number), append(positions, len(list))
		}
		list = append(list, copyWaiting(id, m))
	}
	c.mu.Unlock()
	hasMore = len(list) < len(all)
	if positions == nil {
		return list, hasMore, found, nil
	}
	err = d.shard.ReadMessages([]*sessionstore.MessageRead{read})
	for _, i := range positions {
		if m := read.Found[all[i].Number]; m != nil {
			list[i].Props, list[i].Payload = bytes.Clone(m.Props), bytes.Clone(m.Payload)
			m.Release()
		} else { // it was delivered or dropped meanwhile, or is not committed yet
			list[i].Name = ""
		}
	}
	return slices.DeleteFunc(list, func(m WaitingMessage) bool { return m.Name == "" }), hasMore, found, err
}

func copyWaiting(clientID string, w *session.WaitingMessage) WaitingMessage {
	m := w.Message
	out := WaitingMessage{
		Name: w.Name, IsSent: w.PacketID != 0, QoS: w.QoS, Published: m.Stamp.Time(), Expires: m.Expires,
		Topic: bytes.Clone(m.Topic), Props: bytes.Clone(m.Props), Payload: bytes.Clone(m.Payload),
	}
	if watch := m.Watch(); watch.Client == clientID {
		out.DeliveryID = watch.ID
	}
	return out
}

// CancelMessage deletes the queued message with the given WaitingMessage.Name. Its results and its
// rules are those of PurgeSession.
func (b *Broker) CancelMessage(ctx context.Context, id, name string) (dropped int, found bool, err error) {
	c := b.Shards.findClient(id)
	if c == nil {
		return 0, false, nil
	}
	return b.dropFromSession(ctx, c, func() int {
		if c.sess.Cancel(name) {
			return 1
		}
		return 0
	})
}

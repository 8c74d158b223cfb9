package admin

import (
	"context"
	"encoding/binary"
	"net/http"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/mqtt"
)

// pageBytes is the total message size, in bytes, at which a page ends early.
const pageBytes = 1 << 20

// optionalDate formats a reading of the node's clock as an API timestamp. It returns "" if ms is 0.
func (nc *NodeComponents) optionalDate(ms int64) string {
	if ms == 0 {
		return ""
	}
	return nc.date(ms)
}

func (a *api) registerQueueMessageEndpoints() {
	const q = prefix + "queues/{queue}/"
	registerJSON(a, endpoint{request: "GET " + q + "messages", role: adminauth.Viewer, summary: "Browse the messages in a queue without consuming them"}, a.peek)
	registerJSON(a, endpoint{request: "POST " + q + "messages", noBarrier: true, role: adminauth.Operator, summary: "Publish a message to a queue and wait until it is stored", status: http.StatusCreated, maxBodyBytes: maxLargeBody}, a.publish)
	registerAction(a, endpoint{request: "DELETE " + q + "partitions/{partition}/messages/{offset}", role: adminauth.Operator, summary: "Cancel one waiting message of a queue, for all consumer groups"}, a.cancelQueueMessage)
	registerJSON(a, endpoint{request: "POST " + q + "redrive", role: adminauth.Operator, summary: "Redrive the messages in a dead-letter queue (NAME.dlq), oldest first. Each message returns to the consumer group that failed to process it"}, a.redrive)
	registerJSON(a, endpoint{request: "POST " + q + "discard", role: adminauth.Operator, summary: "Delete selected dead letters"}, a.discard)
}

// PeekParams holds the query parameters that select stored messages.
type PeekParams struct {
	Partition int   `query:"partition" minimum:"0" default:"0"`
	Offset    int64 `query:"offset" minimum:"0" default:"0" doc:"Offset of the first message to return."`
	Limit     int   `query:"limit" minimum:"1" maximum:"1000" default:"10" doc:"Maximum number of messages to return. A page ends early once it holds 1 MiB of messages."`
}

func (a *api) peek(_ context.Context, in *struct {
	QueueParams
	PeekParams
}) (page adminapi.Page[adminapi.Message], err error) {
	q, err := a.findQueue(in.Queue)
	if err != nil {
		return page, err
	}
	return a.peekQueue(q, &in.PeekParams)
}

func (a *api) peekQueue(q *queues.Queue, in *PeekParams) (page adminapi.Page[adminapi.Message], err error) {
	if in.Partition >= len(q.Partitions()) {
		return page, Invalid("parameter partition: must be at most %d", len(q.Partitions())-1)
	}
	p := q.Partitions()[in.Partition]
	list, next, err := p.Peek(uint64(in.Offset), in.Limit, pageBytes)
	if err != nil {
		return page, err
	}
	page.Items = make([]adminapi.Message, 0, len(list))
	for i := range list {
		if catalog.IsBacklog(q.Name) {
			var m message.Message
			queues.ReadBacklogMessage(&m, &list[i].Message)
			list[i].Message.Props = message.AppendWithoutPath(nil, m.Props)
		}
		page.Items = append(page.Items, a.describeQueueMessage(in.Partition, &list[i]))
	}
	if s := p.Status(); next < s.End {
		page.Next = strconv.FormatUint(next, 10)
	}
	return page, nil
}

func (a *api) describeQueueMessage(number int, k *queues.StoredMessage) adminapi.Message {
	m := adminapi.Message{
		Partition: number, Offset: k.Offset, Time: a.optionalDate(k.Time), Levels: string(k.Message.Topic), Captured: k.Message.Captured,
		Settled: k.Settled, Expires: a.optionalDate(k.Message.Expires), NotBefore: a.optionalDate(k.Message.NotBefore),
	}
	m.Payload, m.PayloadBase64 = adminapi.PayloadOf(k.Message.Payload)
	m.Properties = PropertiesIn(k.Message.Props)
	return m
}

// PropertiesIn decodes the encoded properties of a PUBLISH packet. It returns nil if there are none
// or they are malformed.
func PropertiesIn(b []byte) *adminapi.Properties {
	if len(b) == 0 {
		return nil
	}
	p, err := decodeProperties(b)
	if err != nil {
		return nil
	}
	return adminapi.PropertiesOf(p)
}

// decodeProperties decodes PUBLISH properties by wrapping them in a packet with a dummy topic.
func decodeProperties(b []byte) (*mqtt.Properties, error) {
	body := append([]byte(nil), 0, 1, 't')
	// An MQTT Variable Byte Integer has the same encoding as a uvarint.
	body = append(binary.AppendUvarint(body, uint64(len(b))), b...)
	var p mqtt.Publish
	err := p.Decode(mqtt.V5, 0, body)
	return &p.Properties, err
}

func (a *api) publish(ctx context.Context, in *struct {
	QueueParams
	Body adminapi.Publish
}) (out adminapi.Stored, err error) {
	q, err := a.findQueue(in.Queue)
	if err != nil {
		return out, err
	}
	m, err := a.encodeQueueMessage(&in.Body, q.Name)
	if err != nil {
		return out, err
	}
	number, o, err := q.Publish(ctx, m)
	if t, _ := tenant.SplitQueue(q.Name); t != "" && err == nil {
		a.Broker.Tenants.CountPublish(t, len(m.Payload))
	}
	return adminapi.Stored{Partition: number, Offset: o.Offset, Duplicate: o.Status == partition.Duplicate}, err
}

// encodeQueueMessage converts a request to a message for the named queue. The user properties
// "partition-key", "dedup-id" and "delay" have the same meaning as over MQTT.
func (a *api) encodeQueueMessage(publish *adminapi.Publish, name string) (*partition.Message, error) {
	now := a.Queues.Clock().Now()
	m := &partition.Message{Topic: []byte(publish.Levels), Payload: publish.PayloadBase64, QoS: 1}
	if publish.Payload != nil {
		if publish.PayloadBase64 != nil {
			return nil, Invalid("set only one of payload and payload_base64")
		}
		m.Payload = []byte(*publish.Payload)
	}
	if publish.Levels != "" {
		if err := message.ValidateTopic([]byte(queues.Prefix + name + "/" + publish.Levels)); err != nil {
			return nil, Invalid(`invalid topic levels in field "levels": %v`, err)
		}
	}
	p, err := encodeQueueProperties(publish)
	if err != nil {
		return nil, err
	}
	if p.Has.Contains(mqtt.PropPayloadFormat) && !utf8.Valid(m.Payload) {
		return nil, Invalid("payload_format is utf-8, but the payload is not valid UTF-8")
	}
	if p.Has.Contains(mqtt.PropMessageExpiry) {
		m.Expires = now + 1000*int64(p.MessageExpiry)
	}
	m.Props = message.AppendWithoutPath(nil, p.AppendForward(nil))
	if len(m.Props) > 0 {
		if _, err := decodeProperties(m.Props); err != nil {
			return nil, Invalid("invalid message properties: %v", err)
		}
	}
	for key, value := range p.User.All() {
		switch string(key) {
		case "partition-key":
			m.Key = partition.KeyOf(value)
		case "dedup-id":
			m.Dedup = partition.DedupOf(value)
		case "delay":
			if m.NotBefore, err = a.Queues.ParseDelay(string(value), now); err != nil {
				return nil, Invalid("invalid delay %q: %v", value, err)
			}
		}
	}
	return m, nil
}

// encodeQueueProperties returns the MQTT properties of the message, with PartitionKey, DedupID and
// Delay added as user properties.
func encodeQueueProperties(publish *adminapi.Publish) (*mqtt.Properties, error) {
	given := adminapi.Properties{}
	if publish.Properties != nil {
		given = *publish.Properties
	}
	for _, u := range []adminapi.User{{Key: "partition-key", Value: publish.PartitionKey}, {Key: "dedup-id", Value: publish.DedupID}, {Key: "delay", Value: publish.Delay}} {
		if u.Value != "" {
			given.User = append([]adminapi.User{u}, given.User...)
		}
	}
	p, err := encodeProperties(&given)
	if err != nil {
		return nil, Invalid("invalid message properties: %v", err)
	}
	return p, nil
}

func (a *api) cancelQueueMessage(ctx context.Context, in *struct {
	QueueParams
	Partition int    `path:"partition" minimum:"0"`
	Offset    uint64 `path:"offset"`
}) error {
	q, err := a.findQueue(in.Queue)
	if err != nil {
		return err
	}
	return q.Cancel(ctx, queues.MessageID{Partition: in.Partition, Offset: in.Offset})
}

// Limits for one redrive request. The caller repeats the request to continue.
const (
	redriveLimit     = 10_000
	redriveTimeLimit = 2 * time.Second
)

func (a *api) redrive(ctx context.Context, in *struct {
	QueueParams
	Body *adminapi.Redrive
}) (out adminapi.Redriven, err error) {
	q, err := a.findQueue(in.Queue)
	if err != nil {
		return out, err
	}
	what := queues.RedriveRequest{Limit: redriveLimit, TimeLimit: redriveTimeLimit}
	if in.Body != nil {
		what.Letters = in.Body.Letters
		if what.Letters != nil && len(what.Letters) == 0 {
			return out, Invalid(`field "letters" must not be an empty list; omit it to redrive all dead letters`)
		}
		if in.Body.Limit != nil {
			what.Limit = *in.Body.Limit
		}
	}
	if what.Limit < 1 || what.Limit > redriveLimit {
		return out, Invalid("invalid limit %d: must be between 1 and %d", what.Limit, redriveLimit)
	}
	return a.redriveQueue(ctx, q, what)
}

func (a *api) redriveQueue(ctx context.Context, q *queues.Queue, what queues.RedriveRequest) (adminapi.Redriven, error) {
	done, err := a.Queues.Redrive(ctx, q.Name, what)
	out := adminapi.Redriven(done)
	callerFromContext(ctx).addAuditField("messages", done.Moved)
	if err != nil {
		f := a.toFailure(ctx, err)
		f.Done = out
		return out, f
	}
	return out, nil
}

func (a *api) discard(ctx context.Context, in *struct {
	QueueParams
	Body adminapi.Discard
}) (out adminapi.Purged, err error) {
	q, err := a.findQueue(in.Queue)
	if err != nil {
		return out, err
	}
	if len(in.Body.Letters) == 0 {
		return out, Invalid(`field "letters" must list at least one dead letter; to delete all, purge the queue`)
	}
	count, err := q.Discard(ctx, in.Body.Letters)
	callerFromContext(ctx).addAuditField("messages", count)
	return adminapi.Purged{Dropped: uint64(count)}, err
}

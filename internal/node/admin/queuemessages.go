package admin

import (
	"context"
	"encoding/binary"
	"net/http"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/mqtt"
)

// Message is a message stored in a queue.
type Message struct {
	Partition int    `json:"partition"`
	Offset    uint64 `json:"offset"`
	Time      string `json:"time"` // when it was stored, RFC 3339
	// Levels holds the topic levels after the queue name, or the whole topic of a captured message.
	Levels   string `json:"levels"`
	Captured bool   `json:"captured,omitempty"`
	// Settled reports whether every consumer group has settled the message.
	Settled bool   `json:"settled,omitempty"`
	Expires string `json:"expires,omitempty"`
	// NotBefore is the earliest time at which the message may be delivered.
	NotBefore string `json:"not_before,omitempty"`
	// Payload is nil if the payload is not valid UTF-8. PayloadBase64 is then set instead.
	Payload       *string     `json:"payload,omitempty"`
	PayloadBase64 []byte      `json:"payload_base64,omitempty"`
	Properties    *Properties `json:"properties,omitempty"`
}

// Publish is a request to store a message in a queue.
type Publish struct {
	Levels        string      `json:"levels,omitempty" doc:"Topic levels after the queue name."`
	Payload       *string     `json:"payload,omitempty"`
	PayloadBase64 []byte      `json:"payload_base64,omitempty"`
	PartitionKey  string      `json:"partition_key,omitempty"`
	DedupID       string      `json:"dedup_id,omitempty"`
	Delay         string      `json:"delay,omitempty" doc:"A duration such as 5s, or a time such as 2027-03-01T06:00:00Z, before which the message is not delivered."`
	Properties    *Properties `json:"properties,omitempty"`
}

// Stored is the position of a published message in its queue.
type Stored struct {
	Partition int    `json:"partition"`
	Offset    uint64 `json:"offset"`
	// Duplicate reports whether a message with the same dedup-id was already stored.
	Duplicate bool `json:"duplicate,omitempty"`
}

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
	registerJSON(a, endpoint{request: "GET " + q + "messages", role: Viewer, summary: "Browse the messages in a queue without consuming them"}, a.peek)
	registerJSON(a, endpoint{request: "POST " + q + "messages", noBarrier: true, role: Operator, summary: "Publish a message to a queue and wait until it is stored", status: http.StatusCreated, maxBodyBytes: maxLargeBody}, a.publish)
	registerAction(a, endpoint{request: "DELETE " + q + "partitions/{partition}/messages/{offset}", role: Operator, summary: "Cancel one waiting message of a queue, for all consumer groups"}, a.cancelQueueMessage)
	registerJSON(a, endpoint{request: "POST " + q + "redrive", role: Operator, summary: "Redrive the messages in a dead-letter queue (NAME.dlq), oldest first. Each message returns to the consumer group that failed to process it"}, a.redrive)
	registerJSON(a, endpoint{request: "POST " + q + "discard", role: Operator, summary: "Delete selected dead letters"}, a.discard)
}

func (a *api) peek(_ context.Context, in *struct {
	QueueParams
	Partition int   `query:"partition" minimum:"0" default:"0"`
	Offset    int64 `query:"offset" minimum:"0" default:"0" doc:"Offset of the first message to return."`
	Limit     int   `query:"limit" minimum:"1" maximum:"1000" default:"10" doc:"Maximum number of messages to return. A page ends early once it holds 1 MiB of messages."`
}) (page Page[Message], err error) {
	q, err := a.findQueue(in.Queue)
	if err != nil {
		return page, err
	}
	if in.Partition >= len(q.Partitions()) {
		return page, Invalid("parameter partition: must be at most %d", len(q.Partitions())-1)
	}
	p := q.Partitions()[in.Partition]
	list, next, err := p.Peek(uint64(in.Offset), in.Limit, pageBytes)
	if err != nil {
		return page, err
	}
	page.Items = make([]Message, 0, len(list))
	for i := range list {
		page.Items = append(page.Items, a.describeQueueMessage(in.Partition, &list[i]))
	}
	if s := p.Status(); next < s.End {
		page.Next = strconv.FormatUint(next, 10)
	}
	return page, nil
}

// PayloadOf prepares a payload for JSON. It returns text if b is valid UTF-8, and binary otherwise.
func PayloadOf(b []byte) (text *string, binary []byte) {
	if !utf8.Valid(b) {
		return nil, b
	}
	s := string(b)
	return &s, nil
}

func (a *api) describeQueueMessage(number int, k *queues.StoredMessage) Message {
	m := Message{
		Partition: number, Offset: k.Offset, Time: a.optionalDate(k.Time), Levels: string(k.Message.Topic), Captured: k.Message.Captured,
		Settled: k.Settled, Expires: a.optionalDate(k.Message.Expires), NotBefore: a.optionalDate(k.Message.NotBefore),
	}
	m.Payload, m.PayloadBase64 = PayloadOf(k.Message.Payload)
	m.Properties = PropertiesIn(k.Message.Props)
	return m
}

// PropertiesIn decodes the encoded properties of a PUBLISH packet. It returns nil if there are none
// or they are malformed.
func PropertiesIn(b []byte) *Properties {
	p, err := decodeProperties(b)
	if err != nil {
		return nil
	}
	return PropertiesOf(p)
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
	Body Publish
}) (out Stored, err error) {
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
	return Stored{number, o.Offset, o.Status == partition.Duplicate}, err
}

// encodeQueueMessage converts a request to a message for the named queue. The user properties
// "partition-key", "dedup-id" and "delay" have the same meaning as over MQTT.
func (a *api) encodeQueueMessage(publish *Publish, name string) (*partition.Message, error) {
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
	p, err := publish.properties()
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

// properties returns the MQTT properties of the message, with PartitionKey, DedupID and Delay added
// as user properties.
func (publish *Publish) properties() (*mqtt.Properties, error) {
	given := Properties{}
	if publish.Properties != nil {
		given = *publish.Properties
	}
	for _, u := range []User{{"partition-key", publish.PartitionKey}, {"dedup-id", publish.DedupID}, {"delay", publish.Delay}} {
		if u.Value != "" {
			given.User = append([]User{u}, given.User...)
		}
	}
	p, err := given.encode()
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

// Redriven is the response to a redrive request.
type Redriven struct {
	Moved int `json:"moved"`
	// Dropped counts dead letters that were discarded instead of redriven, because every consumer
	// group of the dead-letter queue had already finished processing them.
	Dropped int `json:"dropped"`
	// Stuck counts dead letters that remain because their original consumer group no longer exists,
	// or has a filter that excludes them.
	Stuck   int    `json:"stuck"`
	Expired int    `json:"expired" doc:"Number of dead letters that remain because their original expiry has passed."`
	Left    uint64 `json:"left"`
	Waiting bool   `json:"waiting,omitempty" doc:"Whether the request ended while it waited for room in the source queue. Repeat the request to continue. Selected dead letters are processed in order, so omit as many as the response counts."`
}

// Limits for one redrive request. The caller repeats the request to continue.
const (
	redriveLimit     = 10_000
	redriveTimeLimit = 2 * time.Second
)

// Redrive selects the dead letters to redrive.
type Redrive struct {
	Limit   *int               `json:"limit,omitempty" doc:"Maximum number of dead letters to redrive. The default is 10,000, which is also the highest allowed value."`
	Letters []queues.MessageID `json:"letters,omitempty" doc:"Specific dead letters to redrive. If omitted, all are redriven."`
}

func (a *api) redrive(ctx context.Context, in *struct {
	QueueParams
	Body *Redrive
}) (out Redriven, err error) {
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

func (a *api) redriveQueue(ctx context.Context, q *queues.Queue, what queues.RedriveRequest) (Redriven, error) {
	done, err := a.Queues.Redrive(ctx, q.Name, what)
	out := Redriven(done)
	callerFromContext(ctx).addAuditField("messages", done.Moved)
	if err != nil {
		f := a.toFailure(ctx, err)
		f.Done = out
		return out, f
	}
	return out, nil
}

// Discard selects the dead letters to delete.
type Discard struct {
	Letters []queues.MessageID `json:"letters" doc:"Positions in the dead-letter queue."`
}

func (a *api) discard(ctx context.Context, in *struct {
	QueueParams
	Body Discard
}) (out Purged, err error) {
	q, err := a.findQueue(in.Queue)
	if err != nil {
		return out, err
	}
	if len(in.Body.Letters) == 0 {
		return out, Invalid(`field "letters" must list at least one dead letter; to delete all, purge the queue`)
	}
	count, err := q.Discard(ctx, in.Body.Letters)
	callerFromContext(ctx).addAuditField("messages", count)
	return Purged{uint64(count)}, err
}

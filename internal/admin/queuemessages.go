package admin

import (
	"context"
	"encoding/binary"
	"errors"
	"net/http"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// Message is a message that a queue keeps.
type Message struct {
	Partition int    `json:"partition"`
	Offset    uint64 `json:"offset"`
	Time      string `json:"time"` // when it was stored, RFC 3339
	// Levels are those behind the name of the queue, or the topic of a captured message.
	Levels   string `json:"levels"`
	Captured bool   `json:"captured,omitempty"`
	// Settled: every group is done with it.
	Settled bool   `json:"settled,omitempty"`
	Expires string `json:"expires,omitempty"`
	// NotBefore is the earliest time of its delivery.
	NotBefore     string      `json:"not_before,omitempty"`
	Payload       *string     `json:"payload,omitempty"` // or in base64, when it is no UTF-8
	PayloadBase64 []byte      `json:"payload_base64,omitempty"`
	Properties    *Properties `json:"properties,omitempty"`
}

// Publish is a message to be stored.
type Publish struct {
	Levels        string      `json:"levels"`
	Payload       *string     `json:"payload"`
	PayloadBase64 []byte      `json:"payload_base64"`
	PartitionKey  string      `json:"partition_key"`
	DedupID       string      `json:"dedup_id"`
	Delay         string      `json:"delay"` // such as 5s or 2h
	Properties    *Properties `json:"properties"`
}

// Stored says where in a queue a published message is.
type Stored struct {
	Partition int    `json:"partition"`
	Offset    uint64 `json:"offset"`
	// Duplicate: it had been stored before, under the same dedup-id.
	Duplicate bool `json:"duplicate,omitempty"`
}

// pageBytes is the size of messages, in bytes, beyond which a page is full.
const pageBytes = 1 << 20

// dateOf is what people are told of a node time.
func (a *api) dateOf(ms int64) string {
	if ms == 0 {
		return ""
	}
	return a.date(ms)
}

func (a *api) ofMessages() {
	const q = prefix + "queues/{queue}/"
	serve(a, endpoint{request: "GET " + q + "messages", role: Viewer, about: "Look at messages without consuming them"}, a.peek)
	serve(a, endpoint{request: "POST " + q + "messages", role: Operator, about: "Publish; answers when the message is stored", status: http.StatusCreated, most: maxLarge}, a.publish)
	serve(a, endpoint{request: "POST " + q + "redrive", role: Operator, about: "Send dead letters back to the group that failed, the oldest first; the name of the queue ends in .dlq"}, a.redrive)
}

func (a *api) peek(_ context.Context, in *struct {
	QueueParams
	Partition int   `query:"partition" minimum:"0" default:"0"`
	Offset    int64 `query:"offset" minimum:"0" default:"0" doc:"The first one to look at."`
	Limit     int   `query:"limit" minimum:"1" maximum:"1000" default:"10" doc:"Items at most. A page ends early when it has a MiB of them."`
}) (page Page[Message], err error) {
	q, err := a.find(in.Queue)
	if err != nil {
		return page, err
	}
	if in.Partition >= len(q.Partitions) {
		return page, Invalid("parameter partition: the last one is %d", len(q.Partitions)-1)
	}
	p := q.Partitions[in.Partition]
	list, next, err := p.Peek(uint64(in.Offset), in.Limit, pageBytes)
	if err != nil {
		return page, err
	}
	page.Items = make([]Message, 0, len(list))
	for i := range list {
		page.Items = append(page.Items, a.messageOf(in.Partition, &list[i]))
	}
	if s := p.Status(); next < s.End {
		page.Next = strconv.FormatUint(next, 10)
	}
	return page, nil
}

// PayloadOf gives a payload as JSON has it: as text, or as bytes where it is none.
func PayloadOf(b []byte) (text *string, binary []byte) {
	if !utf8.Valid(b) {
		return nil, b
	}
	s := string(b)
	return &s, nil
}

func (a *api) messageOf(number int, k *queues.StoredMessage) Message {
	m := Message{
		Partition: number, Offset: k.Offset, Time: a.dateOf(k.Time), Levels: string(k.Message.Topic), Captured: k.Message.Captured,
		Settled: k.Settled, Expires: a.dateOf(k.Message.Expires), NotBefore: a.dateOf(k.Message.NotBefore),
	}
	m.Payload, m.PayloadBase64 = PayloadOf(k.Message.Payload)
	m.Properties = PropertiesIn(k.Message.Props)
	return m
}

// PropertiesIn reads encoded properties of a PUBLISH; nil for none.
func PropertiesIn(b []byte) *Properties {
	p, err := decodeProperties(b)
	if err != nil {
		return nil
	}
	return PropertiesOf(p)
}

// decodeProperties reads encoded properties of a PUBLISH, which follow a topic in it.
func decodeProperties(b []byte) (*mqtt.Properties, error) {
	body := append([]byte(nil), 0, 1, 't')
	// a variable byte integer is a uvarint
	body = append(binary.AppendUvarint(body, uint64(len(b))), b...)
	var p mqtt.Publish
	err := p.Decode(mqtt.V5, 0, body)
	return &p.Properties, err
}

func (a *api) publish(ctx context.Context, in *struct {
	QueueParams
	Body Publish
}) (out Stored, err error) {
	q, err := a.find(in.Queue)
	if err != nil {
		return out, err
	}
	m, err := in.Body.message(q.Name, a.Queues.Clock().Now())
	if err != nil {
		return out, err
	}
	number, o, err := q.Publish(ctx, m)
	return Stored{number, o.Offset, o.Status == partition.Duplicate}, err
}

// message is what is stored at a node time. The user properties partition-key, dedup-id and delay
// mean here what they mean in MQTT.
func (in *Publish) message(name string, now int64) (*partition.Message, error) {
	m := &partition.Message{Topic: []byte(in.Levels), Payload: in.PayloadBase64, QoS: 1}
	if in.Payload != nil {
		if in.PayloadBase64 != nil {
			return nil, Invalid("payload and payload_base64: one of them is wanted")
		}
		m.Payload = []byte(*in.Payload)
	}
	if in.Levels != "" {
		if err := topic.ValidateName([]byte(queues.Prefix+name+"/"+in.Levels), 0); err != nil {
			return nil, Invalid("levels: %v", err)
		}
	}
	p, err := in.properties()
	if err != nil {
		return nil, err
	}
	if p.Has.Contains(mqtt.PropPayloadFormat) && !utf8.Valid(m.Payload) {
		return nil, Invalid("payload_format: the payload is not UTF-8, which it is declared to be")
	}
	if p.Has.Contains(mqtt.PropMessageExpiry) {
		m.Expires = now + 1000*int64(p.MessageExpiry)
	}
	if m.Props = p.AppendForward(nil); len(m.Props) > 0 {
		if _, err := decodeProperties(m.Props); err != nil {
			return nil, Invalid("properties: %v", err)
		}
	}
	for key, value := range p.User.All() {
		switch string(key) {
		case "partition-key":
			m.Key = partition.KeyOf(value)
		case "dedup-id":
			m.Dedup = partition.DedupOf(value)
		case "delay":
			d, err := time.ParseDuration(string(value))
			if err != nil || d < 0 {
				return nil, Invalid("delay: %q is no duration such as 5s or 2h", value)
			}
			m.NotBefore = now + d.Milliseconds()
		}
	}
	return m, nil
}

// properties gives those of a message with the ones that say how it is stored.
func (in *Publish) properties() (*mqtt.Properties, error) {
	given := Properties{}
	if in.Properties != nil {
		given = *in.Properties
	}
	for _, u := range []User{{"partition-key", in.PartitionKey}, {"dedup-id", in.DedupID}, {"delay", in.Delay}} {
		if u.Value != "" {
			given.User = append([]User{u}, given.User...)
		}
	}
	p, err := given.encode()
	if err != nil {
		return nil, Invalid("properties: %v", err)
	}
	return p, nil
}

// Redriven is the answer to a redrive.
type Redriven struct {
	Moved int `json:"moved"`
	// Dropped are dead letters that every group of the dead-letter queue had settled.
	Dropped int `json:"dropped"`
	// Stuck are dead letters that stay, since the group that failed at them is gone.
	Stuck int    `json:"stuck"`
	Left  uint64 `json:"left"`
}

// Bounds of a redrive by one request: the caller asks again.
const (
	redriveLimit  = 10_000
	redrivePeriod = 10 * time.Second
)

// Redrive says which dead letters are to go back.
type Redrive struct {
	Limit   *int               `json:"limit,omitempty" doc:"Letters at most; 10,000 at most and unless said otherwise."`
	Letters []queues.MessageID `json:"letters,omitempty" doc:"Chosen ones, in place of all."`
}

func (a *api) redrive(ctx context.Context, in *struct {
	QueueParams
	Body *Redrive
}) (out Redriven, err error) {
	q, err := a.find(in.Queue)
	if err != nil {
		return out, err
	}
	what := queues.RedriveRequest{Limit: redriveLimit, Lasting: redrivePeriod}
	if in.Body != nil {
		if what.Letters = in.Body.Letters; what.Letters != nil && len(what.Letters) == 0 {
			return out, Invalid("letters: there is none: leave it out to send all back")
		}
		if in.Body.Limit != nil {
			what.Limit = *in.Body.Limit
		}
	}
	if what.Limit < 1 || what.Limit > redriveLimit {
		return out, Invalid("limit: %d is not from 1 to %d", what.Limit, redriveLimit)
	}
	done, err := a.Queues.Redrive(ctx, q.Name, what)
	out = Redriven(done)
	callerOf(ctx).note("messages", done.Moved)
	if err != nil {
		f := a.failure(ctx, err)
		if errors.Is(err, partition.ErrFull) {
			f.Message = "the queue that they came from is full"
		}
		f.Done = out
		return out, f
	}
	return out, nil
}

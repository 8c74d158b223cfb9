package pubsub

import (
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/platform/logging"
	"github.com/millrace-mq/millrace/mqtt"
)

// MessageJSON is a message in -o json output. Payload is set for text, and PayloadBase64 for binary
// data.
type MessageJSON struct {
	Time          string               `json:"time"`
	Topic         string               `json:"topic"`
	QoS           byte                 `json:"qos"`
	Retain        bool                 `json:"retain"`
	Dup           bool                 `json:"dup,omitempty"`
	Payload       *string              `json:"payload,omitempty"`
	PayloadBase64 []byte               `json:"payload_base64,omitempty"`
	Properties    *adminapi.Properties `json:"properties,omitempty"`
}

// NewMessageJSON converts a message received at time now to its JSON form.
func NewMessageJSON(p *mqtt.Publish, now time.Time) MessageJSON {
	r := MessageJSON{
		Time: now.Format(time.RFC3339Nano), Topic: string(p.Topic), QoS: p.QoS, Retain: p.Retain, Dup: p.Dup,
		Properties: adminapi.PropertiesOf(&p.Properties),
	}
	r.Payload, r.PayloadBase64 = adminapi.PayloadOf(p.Payload)
	return r
}

// FormatHelp lists the placeholders of a Format.
const FormatHelp = `  %t topic               %p payload             %x payload in hex
  %l payload length      %q QoS                 %r retain flag (0 or 1)
  %d DUP flag (0 or 1)   %c content type        %R response topic
  %D correlation data    %E expiry in seconds   %P user properties
  %I time (RFC 3339)     %U Unix time           %j whole message as JSON
  %% a percent sign      \n newline             \t tab`

// Format is a parsed --format.
type Format []func(w *strings.Builder, p *mqtt.Publish, now time.Time)

var verbs = map[byte]func(w *strings.Builder, p *mqtt.Publish, now time.Time){
	't': func(w *strings.Builder, p *mqtt.Publish, _ time.Time) { w.Write(p.Topic) },
	'p': func(w *strings.Builder, p *mqtt.Publish, _ time.Time) { w.Write(p.Payload) },
	'x': func(w *strings.Builder, p *mqtt.Publish, _ time.Time) { w.WriteString(hex.EncodeToString(p.Payload)) },
	'l': func(w *strings.Builder, p *mqtt.Publish, _ time.Time) { w.WriteString(strconv.Itoa(len(p.Payload))) },
	'q': func(w *strings.Builder, p *mqtt.Publish, _ time.Time) { w.WriteByte('0' + p.QoS) },
	'r': func(w *strings.Builder, p *mqtt.Publish, _ time.Time) { w.WriteByte(digit(p.Retain)) },
	'd': func(w *strings.Builder, p *mqtt.Publish, _ time.Time) { w.WriteByte(digit(p.Dup)) },
	'c': property(mqtt.PropContentType, func(p *mqtt.Properties) []byte { return p.ContentType }),
	'R': property(mqtt.PropResponseTopic, func(p *mqtt.Properties) []byte { return p.ResponseTopic }),
	'D': property(mqtt.PropCorrelationData, func(p *mqtt.Properties) []byte { return p.CorrelationData }),
	'E': property(mqtt.PropMessageExpiry, func(p *mqtt.Properties) []byte { return strconv.AppendUint(nil, uint64(p.MessageExpiry), 10) }),
	'P': property(mqtt.PropUser, func(p *mqtt.Properties) []byte {
		var pairs []string
		for key, value := range p.User.All() {
			pairs = append(pairs, string(key)+"="+string(value))
		}
		return []byte(strings.Join(pairs, " "))
	}),
	'I': func(w *strings.Builder, _ *mqtt.Publish, now time.Time) { w.WriteString(now.Format(time.RFC3339Nano)) },
	'U': func(w *strings.Builder, _ *mqtt.Publish, now time.Time) {
		w.WriteString(strconv.FormatInt(now.Unix(), 10))
	},
	'j': func(w *strings.Builder, p *mqtt.Publish, now time.Time) {
		text, err := json.Marshal(NewMessageJSON(p, now))
		if err != nil {
			panic(err) // MessageJSON can always be marshaled
		}
		w.Write(text)
	},
	'%': func(w *strings.Builder, _ *mqtt.Publish, _ time.Time) { w.WriteByte('%') },
}

func property(id mqtt.Property, get func(p *mqtt.Properties) []byte) func(*strings.Builder, *mqtt.Publish, time.Time) {
	return func(w *strings.Builder, p *mqtt.Publish, _ time.Time) {
		if p.Properties.Has.Contains(id) {
			w.Write(get(&p.Properties))
		}
	}
}

func digit(b bool) byte {
	if b {
		return '1'
	}
	return '0'
}

// ParseFormat parses the template of the --format flag. quote makes the value of a placeholder safe
// for a terminal. It is nil for other output.
func ParseFormat(text string, quote func(string) string) (Format, error) {
	text = strings.NewReplacer(`\\`, `\`, `\n`, "\n", `\t`, "\t").Replace(text)
	var l Format
	for text != "" {
		plain, rest, found := strings.Cut(text, "%")
		if plain != "" {
			l = append(l, func(w *strings.Builder, _ *mqtt.Publish, _ time.Time) { w.WriteString(plain) })
		}
		if !found {
			break
		}
		if rest == "" || verbs[rest[0]] == nil {
			return nil, fmt.Errorf("invalid --format: unknown placeholder %%%.1s; valid placeholders are:\n%s", rest, FormatHelp)
		}
		l = append(l, placeholder(rest[0], quote))
		text = rest[1:]
	}
	return l, nil
}

func placeholder(verb byte, quote func(string) string) func(*strings.Builder, *mqtt.Publish, time.Time) {
	if quote == nil {
		return verbs[verb]
	} else if verb == 'j' { // quotes around it would make it a string
		quote = func(text string) string { return string(logging.Escape([]byte(text))) }
	}
	return func(w *strings.Builder, p *mqtt.Publish, now time.Time) {
		var value strings.Builder
		verbs[verb](&value, p, now)
		w.WriteString(quote(value.String()))
	}
}

// Write formats p and writes it to w, followed by a newline.
func (f Format) Write(w io.Writer, p *mqtt.Publish, now time.Time) error {
	var b strings.Builder
	for _, part := range f {
		part(&b, p, now)
	}
	b.WriteByte('\n')
	_, err := io.WriteString(w, b.String())
	return err
}

package clients

import (
	"encoding/hex"
	"encoding/json"
	"io"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// script is a client that is driven by one of the test scripts.
type script struct {
	language  language
	transport string
}

type language struct {
	name string
	// command returns the command that runs the script. It ends the test if the interpreter or the
	// client library is missing.
	command func(t *testing.T) []string
}

var python = language{"paho-python", func(t *testing.T) []string {
	return []string{need.PahoPython(t), "client.py"}
}}

var node = language{"mqttjs", func(t *testing.T) []string {
	need.NodeModules(t, "js")
	return []string{"node", "js/client.mjs"}
}}

func (s script) name() string {
	if s.transport == "ws" {
		return s.language.name + "-ws"
	}
	return s.language.name
}

func (s script) ready(t *testing.T) { s.language.command(t) }
func (script) speaks(byte) bool     { return true }

// clientJob is the input of a script.
type clientJob struct {
	URL     string        `json:"url"`
	Host    string        `json:"host"`
	Port    int           `json:"port"`
	Version int           `json:"version"` // 4 or 5
	ID      string        `json:"id"`
	Clean   bool          `json:"clean"`
	Expiry  int           `json:"expiry"` // in seconds; MQTT 5.0 only
	Filter  string        `json:"filter,omitempty"`
	QoS     int           `json:"qos"`
	Will    *clientWill   `json:"will,omitempty"`
	Publish []clientWrite `json:"publish,omitempty"`

	User   map[string]string `json:"user,omitempty"`   // SUBSCRIBE user properties; MQTT 5.0 only
	Window int               `json:"window,omitempty"` // Receive Maximum; MQTT 5.0 only
	Rules  map[string]any    `json:"rules,omitempty"`  // see job.rules
	Answer string            `json:"answer,omitempty"` // see job.answer
}

type clientWill struct {
	Topic   string `json:"topic"`
	Payload string `json:"payload"`
	QoS     int    `json:"qos"`
	Retain  bool   `json:"retain"`
}

type clientWrite struct {
	Topic   string `json:"topic"`
	Payload string `json:"payload"` // hexadecimal
	QoS     int    `json:"qos"`
	Retain  bool   `json:"retain"`

	User   map[string]string `json:"user,omitempty"`   // MQTT 5.0 only
	Expiry int               `json:"expiry,omitempty"` // in seconds; MQTT 5.0 only
}

// clientGot is a script's output for one received message.
type clientGot struct {
	Topic   string            `json:"topic"`
	Payload string            `json:"payload"` // hexadecimal
	QoS     int               `json:"qos"`
	Retain  int               `json:"retain"`
	User    map[string]string `json:"user"`
}

func (s script) command(t *testing.T, j job, all []message) []string {
	addr, url := j.node.TCP, process.URL(j.node.TCP)
	if s.transport == "ws" {
		addr, url = j.node.WS, "ws://"+j.node.WS+wire.Path
	}
	host, number := port(addr)
	n, _ := strconv.Atoi(number)
	out := clientJob{URL: url, Host: host, Port: n, Version: int(j.version), ID: j.id, Clean: !j.keep, Filter: j.filter, QoS: j.qos,
		User: j.user, Window: j.window, Answer: j.answer, Rules: map[string]any{}}
	for prefix, code := range j.rules {
		if out.Rules[prefix] = code; code == hold {
			out.Rules[prefix] = "hold"
		}
	}
	if j.keep {
		out.Expiry = 600
	}
	if w := j.will; w != nil {
		out.Will = &clientWill{w.topic, w.payload, w.qos, w.retain == 1}
	}
	for _, m := range all {
		out.Publish = append(out.Publish, clientWrite{m.topic, hex.EncodeToString([]byte(m.payload)), m.qos, m.retain == 1, m.user, m.expiry})
	}
	text, err := json.Marshal(out)
	if err != nil {
		panic(err)
	}
	return append(s.language.command(t), string(text))
}

func (s script) publish(t *testing.T, j job, all []message) error {
	_, err := once("", s.command(t, j, all)...)
	return err
}

// place publishes messages and returns the user properties of their acknowledgements.
func (s script) place(t *testing.T, j job, all []message) (places []map[string]string, err error) {
	out, err := once("", s.command(t, j, all)...)
	if err != nil {
		return nil, err
	}
	for line := range strings.Lines(out) {
		if text, ok := strings.CutPrefix(line, "acked "); ok {
			var user map[string]string
			if err := json.Unmarshal([]byte(text), &user); err != nil {
				return nil, err
			}
			places = append(places, user)
		}
	}
	return places, nil
}

func (s script) subscribe(t *testing.T, j job) *receiver {
	r := &receiver{name: s.name()}
	follow(t, r, func(_ *exec.Cmd, in io.Closer) { in.Close() }, func(line string) {
		word, rest, _ := strings.Cut(line, " ")
		switch word {
		case "connected":
			r.mu.Lock()
			r.mu.present = rest
			r.mu.Unlock()
		case "message":
			var got clientGot
			if json.Unmarshal([]byte(rest), &got) == nil {
				r.add(message{payload: unhex(got.Payload), qos: got.QoS, retain: got.Retain, topic: got.Topic, user: got.User})
			}
		case "ready":
			r.mu.Lock()
			r.mu.ready = true
			r.mu.Unlock()
		}
	}, s.command(t, j, nil)...)
	return r
}

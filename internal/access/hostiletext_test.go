package access_test

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// The tests in this file rely on package wire, which fails a test on any invalid string.

// hostileNames are valid in CONNECT and SUBSCRIBE, but not in a topic name or a forwarded property.
var hostileNames = []string{"tab\t", "line\n", "del\x7f", "c1\u0085", "non\ufdd0", "last\U0010ffff"}

// acceptEveryUser configures HTTP authentication that accepts all credentials.
func acceptEveryUser(t *testing.T, c *millrace.Config) {
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) }))
	t.Cleanup(service.Close)
	c.Access.HTTP.URL = millrace.URL(service.URL)
}

func TestHostileClientIDsInEvents(t *testing.T) {
	for _, prefix := range []string{"$events/clients/", "$SYS/broker/clients/"} {
		t.Run(prefix, func(t *testing.T) {
			r := nodetest.StartAdmin(t, func(c *millrace.Config) { c.Limits.MaxClientID, c.Limits.MaxConnectSize = 65535, 128*millrace.KiB })
			watcher := r.JoinAs("watcher", "unverified")
			watcher.Subscribe(prefix+"+/connected", 0)
			r.JoinAs(strings.Repeat("\t", 30_000), "unverified").Ping() // too long for a topic
			for _, name := range hostileNames {
				r.JoinAs(name+"/+#%", "unverified")
				m := watcher.Message()
				if got, _ := url.PathUnescape(m.Topic); got != prefix+name+"/+#%/connected" || strings.Contains(string(m.Payload), "unverified") {
					t.Errorf("event for %q: %q %s", name, m.Topic, m.Payload)
				}
			}
		})
	}
}

func TestEventsOmitUnverifiedUsers(t *testing.T) {
	r := nodetest.StartAdmin(t, nil)
	watcher := r.JoinAs("watcher", "w")
	watcher.Subscribe("$SYS/broker/clients/guest/+", 0)
	watcher.Subscribe("$events/clients/guest/+", 0)
	r.JoinAs("guest", "anna").Leave()
	for range 4 {
		if m := watcher.Message(); strings.Contains(string(m.Payload), "anna") {
			t.Errorf("%s names an unverified user: %s", m.Topic, m.Payload)
		}
	}
}

func TestHostileNamesInQueueProperties(t *testing.T) {
	r := nodetest.StartAdmin(t, func(c *millrace.Config) { acceptEveryUser(t, c) })
	for i, name := range hostileNames {
		queue := "q" + string(rune('a'+i))
		r.Want(201, "POST", "/api/v1/queues", `{"name":"`+queue+`","settings":{"record_publisher":true,"max_deliveries":1}}`)
		c := r.JoinAs(name, name)
		c.Subscribe("$share/"+name+"/$queue/"+queue, 1)
		r.JoinAs("from "+name, name).Publish(wire.Publish{Topic: "$queue/" + queue, QoS: 1, ID: 1})
		m := c.Expect(wire.PUBLISH)
		c.Write([]byte{wire.PUBACK << 4, 3, byte(m.ID >> 8), byte(m.ID), 0x80})
		c.Subscribe("$queue/"+queue+".dlq", 1)
		got := map[string]string{}
		for _, p := range c.Message().Props.All(wire.UserProperty) {
			got[p.Key], _ = url.PathUnescape(p.Text)
		}
		if got["dlq-group"] != name || got["publisher-client-id"] != "from "+name || got["publisher-username"] != name {
			t.Errorf("dead letter for %q: %q", name, got)
		}
	}
}

func TestHostileValuesInReasonStrings(t *testing.T) {
	r := nodetest.StartAdmin(t, nil)
	c := r.JoinAs("c", "u")
	for _, value := range append([]string{strings.Repeat("\t", 65535)}, hostileNames...) {
		for _, filter := range []string{"$stream/s", "$queue/q", "$history/1h\t/#"} {
			for _, key := range []string{"stream-offset", "consumer-group"} {
				c.Write(wire.Subscribe(wire.V5, c.ID(), []wire.Sub{{Filter: filter}}, wire.User(key, value)))
				c.Await(wire.SUBACK)
			}
		}
	}
}

func TestAdminAPIRejectsHostileTopics(t *testing.T) {
	r := nodetest.StartAdmin(t, nil)
	r.Want(201, "POST", "/api/v1/queues", `{"name":"q"}`)
	for _, name := range hostileNames {
		r.Want(400, "POST", "/api/v1/queues/q/messages", map[string]string{"levels": name, "payload": "x"})
	}
}

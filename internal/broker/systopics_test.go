package broker

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/mqtt"
)

// The $SYS tree has the same topics as Mosquitto's, and their values track broker activity.
func TestSysTree(t *testing.T) {
	r := newRig(t, nil)
	sys := newSysTree(r.Broker)
	p := r.dial(t, mqtt.V5, "reader", nil)
	p.subscribe("nothing", 0)
	p.write((&mqtt.Publish{Topic: []byte("nowhere"), Payload: []byte("12345"), Retain: true}).Append(nil, p.v))
	p.quiet()
	sys.publish(10 * time.Second)
	value := func(name string) string {
		m := r.Retained.store.Get([]byte("$SYS/broker/"+name), 0)
		if m == nil {
			return "missing"
		}
		defer m.Release()
		return string(m.Payload)
	}
	for name, want := range map[string]string{
		"version": "millrace version test", "clients/connected": "1", "clients/total": "1", "clients/maximum": "1", "clients/disconnected": "0",
		"subscriptions/count": "1", "publish/messages/received": "1", "publish/bytes/received": "5", "retained messages/count": "1",
		"publish/messages/dropped": "0", "messages/received": "4", "load/connections/1min": "1.00",
	} {
		if got := value(name); got != want {
			t.Errorf("$SYS/broker/%s is %q, want %q", name, got, want)
		}
	}
	if got := value("uptime"); !strings.HasSuffix(got, " seconds") {
		t.Errorf("uptime is %q", got)
	}
	p.c.Close()
	for end := time.Now().Add(testTimeout); r.connected.Load() > 0 && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}
	sys.publish(10 * time.Second)
	if got := value("clients/connected"); got != "0" {
		t.Errorf("after it has left, %s clients are connected", got)
	}
	if got := value("clients/maximum"); got != "1" {
		t.Errorf("the maximum is %s", got)
	}
}

// A leading wildcard does not match $SYS ([MQTT-4.7.2-1]), but a filter that starts with $SYS does.
func TestSysRequiresExplicitFilter(t *testing.T) {
	r := newRig(t, nil)
	newSysTree(r.Broker).publish(time.Second)
	p := r.dial(t, mqtt.V311, "reader", nil)
	p.subscribe("#", 0)
	p.quiet()
	p.subscribe("$SYS/broker/version", 0)
	if m := p.next(); string(m.Topic) != "$SYS/broker/version" || !m.Retain {
		t.Errorf("got %s", m.Topic)
	}
}

// Subscribers receive connect and disconnect events with the address, user and reason. The client
// identifier forms one topic level.
func TestClientEventsArePublished(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SysInterval, o.Node = time.Hour, "n1" })
	p := r.dial(t, mqtt.V5, "reader", nil)
	p.subscribe("$SYS/broker/clients/+/connected", 0)
	p.subscribe("$SYS/broker/clients/+/disconnected", 0)
	told := func(topic string) (e event) {
		t.Helper()
		m := p.next()
		if string(m.Topic) != topic {
			t.Fatalf("%s came, in place of %s", m.Topic, topic)
		}
		if err := json.Unmarshal(m.Payload, &e); err != nil {
			t.Fatal(err)
		}
		return e
	}
	one := r.dial(t, mqtt.V311, "a/b", nil)
	if e := told("$SYS/broker/clients/a%2Fb/connected"); e.Client != "a/b" || e.Address != one.c.LocalAddr().String() || e.Listener != "test" || e.Node != "n1" || e.Protocol != "3.1.1" || e.Resumed == nil || *e.Resumed {
		t.Errorf("connected: %+v", e)
	}
	two := r.dial(t, mqtt.V5, "a/b", nil)
	if e := told("$SYS/broker/clients/a%2Fb/disconnected"); e.Reason != "taken over" {
		t.Errorf("taken over: %+v", e)
	}
	told("$SYS/broker/clients/a%2Fb/connected")
	two.c.Close()
	if e := told("$SYS/broker/clients/a%2Fb/disconnected"); e.Reason != "lost" || e.Client != "a/b" {
		t.Errorf("lost: %+v", e)
	}
}

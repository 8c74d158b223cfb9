package millrace

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// testAccess accepts every user except mallory, and denies the topic "app".
type testAccess struct{}

func (testAccess) Connect(_ context.Context, p *Peer, _ []byte) (Rights, error) {
	switch p.User {
	case "mallory":
		return nil, &mqtt.Error{Code: mqtt.Banned}
	case "moved":
		return nil, &Redirect{Reference: "other", Permanent: true}
	case "renamed":
		p.User = "root"
	}
	return testRights{}, nil
}

type testRights struct{}

func (testRights) CanReceive(topic string) bool                  { return topic != "app" }
func (testRights) AuthorizeSubscribe(string, byte) (bool, error) { return false, nil }
func (testRights) AuthorizeConsume(_, _ string) error            { return nil }

func (r testRights) AuthorizePublish(topic string, _ byte, _ bool) error {
	if !r.CanReceive(topic) {
		return errors.New("denied")
	}
	return nil
}

// denyTopic writes ACL rules that deny one topic.
func denyTopic(t *testing.T, cfg *Config, topic string) {
	t.Helper()
	if cfg.Access.Rules == "" {
		cfg.Access.Rules = filepath.Join(t.TempDir(), "rules.yaml")
	}
	must(t, os.WriteFile(cfg.Access.Rules, fmt.Appendf(nil, "rules:\n  - {deny: all, topics: [%s]}\n  - {allow: all}\n", topic), 0o600))
}

// expectAllowed checks to which of the topics app, one and two c may publish.
func expectAllowed(t *testing.T, c *client.Client, want string) {
	t.Helper()
	var got []string
	for _, topic := range []string{"app", "one", "two"} {
		if c.Publish(t.Context(), &mqtt.Publish{Topic: []byte(topic), QoS: 1}) == nil {
			got = append(got, topic)
		}
	}
	if strings.Join(got, " ") != want {
		t.Errorf("may publish to %q, want %q", got, want)
	}
}

func TestAccessAndRulesBothApply(t *testing.T) {
	cfg := testConfig(t)
	cfg.Listeners["open"] = Listener{Type: MQTT, Address: "127.0.0.1:0", Login: "off"}
	denyTopic(t, cfg, "one")
	n := start(t, cfg, InMemory(), WithAccess(testAccess{}))
	c, err := dial(t, n, client.Options{CleanStart: true})
	must(t, err)
	expectAllowed(t, c, "two")

	denyTopic(t, cfg, "two")
	must(t, n.ReloadFiles())
	expectAllowed(t, c, "one")

	must(t, c.SubscribeTo(t.Context(), 1, "+"))
	for _, topic := range []string{"app", "two", "one"} {
		must(t, n.Publish(t.Context(), Message{Topic: topic, QoS: 1}))
	}
	if p, err := c.Receive(t.Context()); err != nil || string(p.Topic) != "one" {
		t.Errorf("received %v, %v; want topic one", p, err)
	}

	c, err = dial(t, n, client.Options{URL: n.Addr("open").String(), CleanStart: true, Username: "mallory"})
	must(t, err)
	expectAllowed(t, c, "app one two")
}

func TestAccessAndLoginSettingsBothApply(t *testing.T) {
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"result": %q}`, strings.TrimPrefix(r.URL.Path, "/"))
	}))
	defer service.Close()
	users := filepath.Join(t.TempDir(), "users")
	must(t, os.WriteFile(users, nil, 0o600))
	cfg := testConfig(t)
	cfg.Listeners["required"] = Listener{Type: MQTT, Address: "127.0.0.1:0", Login: "required"}
	n := start(t, cfg, InMemory(), WithAccess(testAccess{}))
	for _, c := range []struct {
		name, listener, user string
		set                  func(*AccessConfig)
		want                 string // part of the error; empty if the client is accepted
	}{
		{"default", "tcp", "", func(*AccessConfig) {}, ""},
		{"refused by Access", "tcp", "mallory", func(*AccessConfig) {}, "0x8A"},
		{"redirect", "tcp", "moved", func(*AccessConfig) {}, `use "other"`},
		{"login required", "required", "", func(*AccessConfig) {}, "0x87"},
		{"login required, user", "required", "renamed", func(*AccessConfig) {}, ""},
		{"no anonymous", "tcp", "", func(a *AccessConfig) { a.Anonymous = "false" }, "0x87"},
		{"no anonymous, user", "tcp", "anna", func(a *AccessConfig) { a.Anonymous = "false" }, ""},
		{"JWT", "tcp", "anna", func(a *AccessConfig) { a.JWT.Audience, a.JWT.Secret = "any", Secret(strings.Repeat("s", 32)) }, "0x86"},
		{"HTTP denies", "tcp", "anna", func(a *AccessConfig) { a.HTTP.URL = URL(service.URL + "/deny") }, "0x86"},
		{"HTTP allows", "tcp", "bert", func(a *AccessConfig) { a.HTTP.URL = URL(service.URL + "/allow") }, ""},
		{"only HTTP allows", "tcp", "mallory", func(a *AccessConfig) { a.HTTP.URL = URL(service.URL + "/allow") }, "0x8A"},
		{"verified user renamed", "tcp", "renamed", func(a *AccessConfig) { a.HTTP.URL = URL(service.URL + "/allow") }, "CONNACK"},
		// A reload cannot remove it.
		{"password file", "tcp", "anna", func(a *AccessConfig) { a.Users = users }, "0x86"},
	} {
		next := *cfg
		c.set(&next.Access)
		a := &next.Access
		for name, isOmitted := range map[string]bool{"access.anonymous": a.Anonymous != "false", "access.jwt": a.JWT.Secret == "", "access.http.url": a.HTTP.URL == ""} {
			if isOmitted {
				next.Node.RunWithout = append(next.Node.RunWithout, name)
			}
		}
		must(t, n.Reload(&next))
		o := client.Options{URL: n.Addr(c.listener).String(), CleanStart: true, Username: c.user}
		if c.user != "" {
			o.Password = []byte(c.name)
		}
		if _, err := dial(t, n, o); (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: got %v, want %q", c.name, err, c.want)
		}
	}
}

func TestQuotasApplyToUsersOfAccess(t *testing.T) {
	cfg := testConfig(t)
	cfg.Quotas["root"] = Quota{Users: []string{"root"}, User: UserQuota{MaxConnections: 1}}
	n := start(t, cfg, InMemory(), WithAccess(testAccess{}))
	_, err := dial(t, n, client.Options{CleanStart: true, Username: "renamed"})
	must(t, err)
	if _, err := dial(t, n, client.Options{CleanStart: true, Username: "renamed"}); err == nil {
		t.Error("the second connection was accepted")
	}
}

// clusterAccess counts the clients that other nodes forward.
type clusterAccess struct {
	testAccess
	forwarded atomic.Int32
}

func (a *clusterAccess) Rights(*Peer) (Rights, error) {
	a.forwarded.Add(1)
	return testRights{}, nil
}

// The second node has no rules file of its own, and forwards persistent sessions or receives them.
func TestAccessInCluster(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	must(t, l.Close())
	first, second := testConfig(t), testConfig(t)
	first.Node.Name, first.Cluster = "a", ClusterConfig{Address: l.Addr().String(), Token: Secret(strings.Repeat("t", 32))}
	second.Node.Name, second.Cluster = "b", ClusterConfig{Address: "127.0.0.1:0", Token: first.Cluster.Token, Join: []string{first.Cluster.Address}}
	denyTopic(t, first, "one")
	if _, err := Start(t.Context(), first, slog.New(slog.DiscardHandler), WithAccess(testAccess{})); !strings.Contains(fmt.Sprint(err), "ClusterAccess") {
		t.Fatalf("Start without ClusterAccess: %v", err)
	}
	a := new(clusterAccess)
	nodes := []*Node{start(t, first, WithAccess(a)), start(t, second, WithAccess(a))}
	must(t, nodes[1].ReloadFiles())
	persistent := mqtt.Properties{SessionExpiry: 60}
	persistent.Has = persistent.Has.With(mqtt.PropSessionExpiry)
	for i := 0; a.forwarded.Load() < 2; i++ {
		if i == 200 {
			t.Fatal("no client was forwarded")
		}
		// A connection is closed for a retry if its session is moving between the nodes.
		if c, err := dial(t, nodes[i%2], client.Options{ClientID: fmt.Sprint("c", i), Username: "anna", Properties: persistent}); err == nil {
			expectAllowed(t, c, "two")
		}
	}
	// The reserved client identifiers work whichever node owns their shard.
	for i := range 8 {
		_, messages := collect(t, nodes[i%2], fmt.Sprint("own/", i))
		must(t, nodes[i%2].Publish(t.Context(), Message{Topic: fmt.Sprint("own/", i), QoS: 1}))
		<-messages
	}
}

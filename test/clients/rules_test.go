package clients

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// These tests give Mosquitto and Millrace the same password and ACL files. Both brokers must grant
// exactly the same publish and subscribe permissions.

// people lists the test clients. The first may read and write every topic. One client ID is
// dangerous in ACL patterns, and one contains an extra topic level.
var people = []struct{ id, user string }{
	{"boss", "boss"}, {"c1", "ann"}, {"c2", "bob"}, {"c3", ""}, {"c+4", "ann"}, {"x/y", "bob"}, {"c5", "w/z"},
}

// places lists the topics that the generated ACL rules cover.
var places = []string{"a", "b", "a/b", "a/b/c", "b/a", "ann/a", "bob/b", "c1/a", "c3", "x/y/a", "w/z/b", "a/c1", "a/ann/b"}

// pair is a Mosquitto broker and a node that use the same files.
type pair struct {
	*testing.T
	dir             string
	mosquitto, node string // addresses
}

func newPair(t *testing.T, rules, name, more string) *pair {
	p := &pair{T: t, dir: t.TempDir()}
	file, passwords := p.write(name, rules), p.write("passwd", hashed(t))
	if strings.HasSuffix(name, ".json") { // the JSON file contains its own passwords
		passwords = file
	}
	p.startMosquitto(more)
	cfg := millrace.Defaults()
	cfg.Admin.Address, cfg.Access.Anonymous, cfg.Access.Rules, cfg.Access.Users = "", "true", file, passwords
	cfg.Listeners = map[string]millrace.Listener{"tcp": {Type: millrace.MQTT, Address: "127.0.0.1:0"}}
	n, err := millrace.Start(t.Context(), cfg, slog.New(slog.DiscardHandler), millrace.InMemory())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Stop(context.Background()) })
	p.node = n.Addr("tcp").String()
	return p
}

// hashed returns a password file in which each user's password equals the username.
func hashed(t *testing.T) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "passwd")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, who := range people {
		if who.user == "" {
			continue
		}
		if out, err := exec.Command("mosquitto_passwd", "-b", file, who.user, who.user).CombinedOutput(); err != nil {
			t.Fatalf("mosquitto_passwd: %v: %s", err, out)
		}
	}
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func (p *pair) write(name, text string) string {
	p.Helper()
	file := filepath.Join(p.dir, name)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		p.Fatal(err)
	}
	return file
}

func (p *pair) startMosquitto(more string) {
	p.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		p.Fatal(err)
	}
	p.mosquitto = l.Addr().String()
	l.Close()
	_, port, _ := net.SplitHostPort(p.mosquitto)
	conf := p.write("mosquitto.conf", fmt.Sprintf("listener %s 127.0.0.1\nallow_anonymous true\nuser root\n%s\n", port, strings.ReplaceAll(more, "DIR", p.dir)))
	c := exec.Command("mosquitto", "-c", conf)
	if err := c.Start(); err != nil {
		p.Fatal(err)
	}
	p.Cleanup(func() {
		c.Process.Signal(syscall.SIGTERM)
		c.Wait()
	})
	for deadline := time.Now().Add(testTimeout); ; time.Sleep(10 * time.Millisecond) {
		if c, err := net.Dial("tcp", p.mosquitto); err == nil {
			c.Close()
			return
		} else if time.Now().After(deadline) {
			p.Fatal(err)
		}
	}
}

// outcome returns a client's permissions on a broker: the SUBACK code for each filter, and the
// topics that it can publish to and receive from.
func (p *pair) outcome(addr string, id, user string, filters []string) []string {
	p.Helper()
	dial := func(id, user string) *wire.Conn {
		c := wire.Dial(p, wire.TCP, addr, wire.V5, id)
		connect := wire.Connect{ClientID: id, Clean: true}
		if user != "" {
			connect.Username, connect.Password = &user, &user
		}
		c.Join(connect)
		return c
	}
	boss, c := dial("boss", "boss"), dial(id, user)
	var all []string
	for _, f := range filters {
		c.Write(wire.Subscribe(wire.V5, c.ID(), []wire.Sub{{Filter: f}}))
		all = append(all, fmt.Sprintf("subscribe %s: %v", f, c.Await(wire.SUBACK).Codes[0] < 0x80))
	}
	for _, topic := range places {
		boss.Write(wire.Publish{Topic: topic, Payload: "x", QoS: 1, ID: boss.ID()}.Bytes(wire.V5))
		boss.Await(wire.PUBACK)
	}
	time.Sleep(5 * time.Millisecond)
	c.Write(wire.Pingreq())
	got := map[string]bool{}
	for {
		a := c.Read()
		if a.Type == wire.PINGRESP {
			break
		}
		got[a.Topic] = true
	}
	for _, topic := range places {
		c.Write(wire.Publish{Topic: topic, Payload: "y", QoS: 1, ID: c.ID()}.Bytes(wire.V5))
		all = append(all, fmt.Sprintf("%s: given %v, publishes %v", topic, got[topic], c.Await(wire.PUBACK).Code < 0x80))
	}
	c.Close()
	boss.Close()
	return all
}

// tally counts authorization decisions, and how many of them grant access.
type tally struct{ all, yes int }

func (ta *tally) check(t *testing.T) {
	if t.Logf("%d decisions compared, %d of them allow something", ta.all, ta.yes); ta.yes < ta.all/5 || ta.yes > ta.all*4/5 {
		t.Error("nearly all are the same: that says little")
	}
}

// same compares the permissions of every client on both brokers.
func (ta *tally) same(p *pair, rules string, filters []string) {
	p.Helper()
	for _, who := range people[1:] {
		there, here := p.outcome(p.mosquitto, who.id, who.user, filters), p.outcome(p.node, who.id, who.user, filters)
		for i := range there {
			ta.all++
			if strings.Contains(there[i], "true") {
				ta.yes++
			}
			if there[i] != here[i] {
				p.Errorf("client %q, user %q: Mosquitto has %q, the node %q, with\n%s", who.id, who.user, there[i], here[i], rules)
			}
		}
	}
}

// randomFilter returns a random filter over the test topics.
func randomFilter(r *rand.Rand, values ...string) string {
	words := append([]string{"a", "a", "b", "+", "+", "+"}, values...)
	var levels []string
	for range r.IntN(3) {
		levels = append(levels, words[r.IntN(len(words))])
	}
	if len(levels) == 0 || r.IntN(3) > 0 {
		levels = append(levels, "#")
	}
	return strings.Join(levels, "/")
}

func needMosquitto(t *testing.T) {
	need.Program(t, "mosquitto")
	need.Program(t, "mosquitto_passwd")
	t.Parallel()
}

func TestACLFilesMatchMosquitto(t *testing.T) {
	needMosquitto(t)
	r := rand.New(rand.NewPCG(3, 7))
	var n tally
	for range tier.Choose(2, 12) {
		var b strings.Builder
		line := func(word string, values ...string) {
			access := []string{"read ", "write ", "readwrite ", "deny ", ""}[r.IntN(5)]
			fmt.Fprintf(&b, "%s %s%s\n", word, access, randomFilter(r, values...))
		}
		fmt.Fprintln(&b, "# generated")
		for _, user := range []string{"", "ann", "bob", "w/z"} {
			if user != "" {
				fmt.Fprintf(&b, "\nuser %s\n", user)
			}
			for range 1 + r.IntN(4) {
				line("topic", "ann", "c1", "%c")
			}
		}
		for range r.IntN(4) {
			line("pattern", "%u", "%c", "a%c")
		}
		b.WriteString("user boss\ntopic readwrite #\n")
		rules := b.String()
		p := newPair(t, rules, "acl", "password_file DIR/passwd\nacl_file DIR/acl")
		n.same(p, rules, []string{"#"})
	}
	n.check(t)
}

func TestDynamicSecurityMatchesMosquitto(t *testing.T) {
	needMosquitto(t)
	plugin := need.File(t, "/usr/lib/*/mosquitto_dynamic_security.so", "/usr/lib*/mosquitto_dynamic_security.so")
	r := rand.New(rand.NewPCG(5, 11))
	type object = map[string]any
	var n tally
	for range tier.Choose(2, 10) {
		roles := []object{{"rolename": "all", "acls": []object{}}}
		for _, kind := range []string{"publishClientSend", "publishClientReceive", "subscribePattern"} {
			roles[0]["acls"] = append(roles[0]["acls"].([]object), object{"acltype": kind, "topic": "#", "allow": true})
		}
		names := []string{"r1", "r2", "r3"}
		for _, name := range names {
			acls := []object{}
			for range r.IntN(6) {
				kind := []string{"publishClientSend", "publishClientReceive", "subscribePattern", "subscribeLiteral"}[r.IntN(4)]
				acls = append(acls, object{"acltype": kind, "topic": randomFilter(r), "priority": r.IntN(3), "allow": r.IntN(3) > 0})
			}
			roles = append(roles, object{"rolename": name, "acls": acls})
		}
		some := func() []object {
			list := []object{}
			for _, name := range names {
				if r.IntN(2) == 0 {
					list = append(list, object{"rolename": name, "priority": r.IntN(3)})
				}
			}
			return list
		}
		clients := []object{}
		for line := range strings.Lines(hashed(t)) {
			user, hash, _ := strings.Cut(strings.TrimSpace(line), ":")
			parts := strings.Split(hash, "$") // $7$ROUNDS$SALT$SUM
			rounds, _ := strconv.Atoi(parts[2])
			c := object{"username": user, "salt": parts[3], "password": parts[4], "iterations": rounds, "roles": some()}
			if user == "boss" {
				c["roles"] = []object{{"rolename": "all"}}
			}
			if !slices.ContainsFunc(clients, func(o object) bool { return o["username"] == user }) {
				clients = append(clients, c)
			}
		}
		text, _ := json.MarshalIndent(object{
			"defaultACLAccess": object{"publishClientSend": r.IntN(3) == 0, "publishClientReceive": r.IntN(2) == 0, "subscribe": r.IntN(2) == 0, "unsubscribe": true},
			"clients":          clients, "roles": roles, "anonymousGroup": "nobody",
			"groups": []object{
				{"groupname": "nobody", "roles": some()},
				{"groupname": "g", "roles": some(), "clients": []object{{"username": "ann", "priority": 1}, {"username": "bob"}}},
				{"groupname": "h", "roles": some(), "clients": []object{{"username": "ann", "priority": r.IntN(3)}}},
			},
		}, "", "\t")
		rules := string(text)
		p := newPair(t, rules, "dynamic-security.json", "plugin "+plugin+"\nplugin_opt_config_file DIR/dynamic-security.json")
		filters := []string{"#"}
		for range 6 {
			if f := randomFilter(r); !slices.Contains(filters, f) {
				filters = append(filters, f)
			}
		}
		n.same(p, rules, filters)
	}
	n.check(t)
}

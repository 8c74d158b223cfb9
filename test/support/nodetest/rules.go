package nodetest

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// Rulebook is a test node whose ACL file can be replaced.
type Rulebook struct {
	*node.Node
	File string
}

func StartWithRules(t *testing.T, rules string, change func(*config.Config)) *Rulebook {
	t.Helper()
	b := &Rulebook{File: filepath.Join(t.TempDir(), "rules.yaml")}
	b.Write(t, rules)
	b.Node = Start(t, t.TempDir(), func(c *config.Config) {
		c.Access.Rules = b.File
		if change != nil {
			change(c)
		}
	})
	return b
}

func (r *Rulebook) Write(t *testing.T, rules string) {
	t.Helper()
	if err := os.WriteFile(r.File, []byte(rules), 0o600); err != nil {
		t.Fatal(err)
	}
}

// SetRules replaces the ACL rules and reloads the node.
func (r *Rulebook) SetRules(t *testing.T, rules string) {
	t.Helper()
	r.Write(t, rules)
	if err := r.ReloadFiles(); err != nil {
		t.Fatal(err)
	}
}

func MayPublish(c *wire.Conn, topic string) bool {
	c.Write(wire.Publish{Topic: topic, QoS: 1, ID: c.ID()}.Bytes(wire.V5))
	return c.Expect(wire.PUBACK).Code != 0x87
}

// WaitForRightsReview waits until a rights review has run on the client's event loop. It sends a
// ping, which the loop handles after the review that was already posted.
func WaitForRightsReview(t *testing.T, c *wire.Conn) {
	t.Helper()
	c.Ping()
}

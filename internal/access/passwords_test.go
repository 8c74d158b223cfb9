package access_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

func TestPasswordFileReportsItsConnections(t *testing.T) {
	r := nodetest.NewRig(t, nil)
	anna, ben := r.Join(nodetest.PersistentLogin("a", "anna")), r.Join(nodetest.PersistentLogin("b", "ben"))
	// Another tool has changed the first line, and `user passwd --file` the second.
	r.Write("users", fmt.Sprintf("anna:%s\nben:%s:::1\n", users.HashSecret([]byte("new")), users.HashSecret([]byte("new"))))
	if _, body := r.Request("", "POST reload"); !strings.Contains(body, `"kept_connections":1`) {
		t.Errorf("the reload reports %s", body)
	}
	ben.Refused(0x87)
	anna.Write(wire.Pingreq())
	anna.Expect(wire.PINGRESP)
}

func TestPreviewCountsTheConnectionsOfAPasswordFile(t *testing.T) {
	r := nodetest.NewRig(t, func(_ *nodetest.Rig, c *config.Config) { c.Access.Users = "" })
	change := func(text, mode string) string {
		_, body := r.Request("", fmt.Sprintf(`POST config {"set":{"access.users":"users"},"users":%q,%q:true}`, text, mode))
		return body
	}
	change(fmt.Sprintf("anna:%s\nben:%s\n", users.HashSecret([]byte("anna")), users.HashSecret([]byte("ben"))), "confirm")
	r.Join(nodetest.PersistentLogin("a", "anna"))
	r.Join(nodetest.PersistentLogin("b", "ben"))
	body := change(fmt.Sprintf("anna:%s\n", users.HashSecret([]byte("new"))), "dry_run")
	if !strings.Contains(body, "the password file closes: 1") || !strings.Contains(body, "a replaced password: 1") {
		t.Errorf("the preview is %s", body)
	}
}

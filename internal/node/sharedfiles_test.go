package node

import (
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/store/datadir"
)

// Concurrent manual edits on two nodes are not lost. Users are merged automatically; conflicting
// ACL rules are left for the operator to merge.
func TestFilesChangedOnTwoNodes(t *testing.T) {
	n := ruled(t, "rules: [{allow: all}]", func(c *config.Config) { c.Cluster.Address = "127.0.0.1:0" })
	elsewhere := func(name string, change func(string) string) {
		t.Helper()
		_, err := n.store.Replicas.UpdateDocument(t.Context(), name, func(now catalog.ConfigDocument) (catalog.ConfigDocument, error) {
			now.Text = change(now.Text)
			return now, nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	usersPath := filepath.Join(n.config.Node.DataDir, datadir.Users)
	line := func(name string) string {
		return (&users.User{Name: name, Hash: users.HashSecret([]byte("x"))}).String() + "\n"
	}
	add := func(name string) {
		t.Helper()
		old, _ := os.ReadFile(usersPath) // the file may not exist yet
		if err := os.WriteFile(usersPath, []byte(string(old)+line(name)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	add("anna")
	add("mallory")
	if err := n.ReloadFiles(); err != nil {
		t.Fatal(err)
	}
	add("ben")
	elsewhere(datadir.Users, func(text string) string {
		return users.Merge(text, line("carl")+text[:strings.Index(text, "mallory")], text)
	})
	if err := n.ReloadFiles(); err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(usersPath)
	all, problems := users.Parse(string(text), usersPath)
	if err != nil || problems != nil || len(all) != 3 || all["anna"] == nil || all["ben"] == nil || all["carl"] == nil || n.store.Replicas.Document(datadir.Users).Text != string(text) {
		t.Errorf("%v, %v\n%s", err, problems, text)
	}

	n.write(t, "rules: [{allow: publish}]")
	elsewhere(datadir.Rules, func(string) string { return "rules: [{allow: subscribe}]" })
	if err := n.ReloadFiles(); err == nil || !strings.Contains(err.Error(), "rules.yaml.mine") {
		t.Errorf("rules that were changed on two nodes: %v", err)
	}
	for file, want := range map[string]string{n.file: "subscribe", n.file + ".mine": "publish"} {
		if text, err := os.ReadFile(file); err != nil || !strings.Contains(string(text), want) {
			t.Errorf("%s: %s, %v", file, text, err)
		}
	}
	// Allowed now that this node has the other node's version.
	n.setRules(t, "rules: [{allow: all}]")
	if text := n.store.Replicas.Document(datadir.Rules).Text; !strings.Contains(text, "all") {
		t.Errorf("the cluster has %s", text)
	}

	// If the cluster's rules have a different format than the configured file, the node stores them
	// in the data directory.
	_, err = n.store.Replicas.UpdateDocument(t.Context(), datadir.Rules, func(catalog.ConfigDocument) (catalog.ConfigDocument, error) {
		return catalog.ConfigDocument{Text: "topic read x\n"}, nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := n.ReloadFiles(); err != nil {
		t.Fatal(err)
	}
	asked := access.PermissionQuery{Client: rules.Client{Address: netip.MustParseAddr("127.0.0.1")}, Publish: "x"}
	verdict, err := asked.Evaluate(n.accessFiles().Rules)
	if file := n.accessFiles().Rules; err != nil || verdict.Allowed || file != filepath.Join(n.config.Node.DataDir, "rules") {
		t.Errorf("%s: %+v, %v", file, verdict, err)
	}
}

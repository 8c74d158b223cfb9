package node_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/test/support/nodetest"
)

// A node restored from a backup with default settings refuses the same clients as the original,
// regardless of the original's settings and of changes made while it ran.
func TestRestoredNodeKeepsAccessControl(t *testing.T) {
	write := func(name, text string) string {
		path := filepath.Join(t.TempDir(), name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	anna := "anna:" + string(users.HashSecret([]byte("sesame"))) + "\n"
	for name, c := range map[string]struct {
		set func(*millrace.Config)
		// Expected results for an anonymous client, for anna, and for ben (added through the API).
		nobody, by, ben string
	}{
		"users of the folder": {func(c *millrace.Config) {
			if err := os.WriteFile(filepath.Join(c.Node.DataDir, "users"), []byte(anna), 0o600); err != nil {
				t.Fatal(err)
			}
		}, "refused", "may all", "may all"},
		"files elsewhere": {func(c *millrace.Config) {
			c.Access.Users, c.Access.Rules = write("passwd", anna), write("r.yml", "rules:\n  - allow: publish\n    topics: [a]\n")
		}, "refused", "obeys", "obeys"},
		"Mosquitto's rules": {func(c *millrace.Config) {
			c.Access.Users, c.Access.Rules = write("passwd", anna), write("acl.conf", "topic readwrite a\n")
		}, "refused", "obeys", "obeys"},
		"a cluster": {func(c *millrace.Config) {
			c.Access.Users, c.Access.Rules, c.Cluster.Address = write("passwd", anna), write("r.yaml", "rules:\n  - allow: publish\n    topics: [a]\n"), "127.0.0.1:0"
		}, "refused", "obeys", "obeys"},
		"users elsewhere": {func(c *millrace.Config) {
			c.Access.JWT.Secret, c.Access.JWT.Audience = millrace.Secret(strings.Repeat("s", 32)), "any"
		}, "refused", "refused", "may all"},
		"no users": {func(*millrace.Config) {}, "may all", "may all", ""},
	} {
		t.Run(name, func(t *testing.T) {
			cfg, saved := nodetest.NewAdminConfig(t), bytes.Buffer{}
			c.set(cfg)
			nodetest.WithRunningNode(t, cfg, func(r *nodetest.Admin, n *millrace.Node) {
				if c.ben != "" {
					r.Want(204, "PUT", "/api/v1/users/ben", `{"password":"b"}`)
				}
				if err := n.Backup(t.Context(), &saved, false); err != nil {
					t.Fatal(err)
				}
			})
			restored := nodetest.NewAdminConfig(t)
			if _, err := millrace.Restore(&saved, restored.Node.DataDir, nil); err != nil {
				t.Fatal(err)
			}
			if cfg.Access.JWT.Secret != "" {
				expectOmission(t, startError(t, restored), "access.jwt")
				restored.Node.RunWithout = []string{"access.jwt"}
			}
			nodetest.WithRunningNode(t, restored, func(r *nodetest.Admin, _ *millrace.Node) {
				for _, who := range [][3]string{{"", "", c.nobody}, {"anna", "wrong", c.nobody}, {"anna", "sesame", c.by}, {"ben", "b", c.ben}} {
					if got := nodetest.LoginOutcome(r, who[0], who[1]); got != who[2] && who[2] != "" {
						t.Errorf("%q with %q: %s, want %s", who[0], who[1], got, who[2])
					}
				}
			})
		})
	}
}

// Every entry of the data directory is listed in the table in docs/operations/operating.md, and the
// entries marked as saved are in a backup.
func TestDataDirContentsAreDocumented(t *testing.T) {
	cfg, saved, found := nodetest.NewAdminConfig(t), bytes.Buffer{}, map[string]bool{}
	cfg.Cluster.Address = "127.0.0.1:0"
	look := func(dir string, see func(name string)) {
		all, err := os.ReadDir(dir)
		if err != nil {
			t.Fatal(err)
		}
		for _, f := range all {
			if f.IsDir() {
				see(f.Name() + "/")
			} else {
				see(f.Name())
			}
		}
	}
	write := func(name, text string) {
		if err := os.WriteFile(filepath.Join(cfg.Node.DataDir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("users", "")
	write("rules", "topic #\n")
	nodetest.WithRunningNode(t, cfg, func(_ *nodetest.Admin, n *millrace.Node) {
		if err := n.Backup(t.Context(), &saved, false); err != nil {
			t.Fatal(err)
		}
	})
	look(cfg.Node.DataDir, func(name string) { found[name] = false })
	dir := filepath.Join(t.TempDir(), "restored")
	if _, err := millrace.Restore(&saved, dir, nil); err != nil {
		t.Fatal(err)
	}
	look(dir, func(name string) { found[name] = name != datadir.LockFile })
	notified := map[string]bool{}
	for _, c := range datadir.Contents {
		notified[c.Name] = c.Saved
	}
	for name, saved := range found {
		if s, ok := notified[name]; !ok || s != saved {
			t.Errorf("%s: in a backup %v, the table says %v, %v", name, saved, s, ok)
		}
	}
	for name, saved := range notified {
		if _, ok := found[name]; saved && !ok {
			t.Errorf("%s: there is none", name)
		}
	}
	if len(found) < 10 {
		t.Error(fmt.Sprint("only ", found))
	}
}

// restoreInto returns the settings of a node that is restored from a backup of the node cfg.
func restoreInto(t *testing.T, cfg *millrace.Config) *millrace.Config {
	t.Helper()
	var saved bytes.Buffer
	nodetest.WithRunningNode(t, cfg, func(_ *nodetest.Admin, n *millrace.Node) {
		if err := n.Backup(t.Context(), &saved, false); err != nil {
			t.Fatal(err)
		}
	})
	restored := nodetest.NewAdminConfig(t)
	if _, err := millrace.Restore(&saved, restored.Node.DataDir, nil); err != nil {
		t.Fatal(err)
	}
	return restored
}

func writePasswordFile(t *testing.T, path, user string) string {
	t.Helper()
	if err := os.WriteFile(path, fmt.Appendf(nil, "%s:%s\n", user, users.HashSecret([]byte("sesame"))), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestRestoredUsersDoNotReturnWhenTheSettingIsRemoved(t *testing.T) {
	cfg := nodetest.NewAdminConfig(t)
	cfg.Access.Users = writePasswordFile(t, filepath.Join(t.TempDir(), "passwd"), "bob")
	restored := restoreInto(t, cfg)
	restored.Access.Users = writePasswordFile(t, cfg.Access.Users, "anna")
	nodetest.WithRunningNode(t, restored, func(*nodetest.Admin, *millrace.Node) {})
	restored.Access.Users, restored.Access.JWT.Secret = "", millrace.Secret(strings.Repeat("s", 32))
	restored.Node.RunWithout, restored.Access.JWT.Audience = []string{"access.users"}, "any"
	nodetest.WithRunningNode(t, restored, func(r *nodetest.Admin, _ *millrace.Node) {
		if got := nodetest.LoginOutcome(r, "bob", "sesame"); got != "refused" {
			t.Errorf("the removed user %s", got)
		}
	})
}

func TestRestoredClusterHasNoUnappliedSettings(t *testing.T) {
	for name, set := range map[string]func(c *millrace.Config){
		"tokens": func(c *millrace.Config) {
			c.Access.JWT.Secret, c.Access.JWT.Audience = millrace.Secret(strings.Repeat("s", 32)), "any"
		},
		"users": func(c *millrace.Config) {
			c.Access.Users, c.Limits.MaxQueuedMessages = writePasswordFile(t, filepath.Join(t.TempDir(), "passwd"), "bob"), 77
		},
	} {
		cfg := nodetest.NewAdminConfig(t)
		cfg.Cluster.Address = "127.0.0.1:0"
		set(cfg)
		restored := restoreInto(t, cfg)
		restored.Cluster.Address = cfg.Cluster.Address
		nodetest.WithRunningNode(t, restored, func(r *nodetest.Admin, _ *millrace.Node) {
			if nodes := fmt.Sprint(r.Want(200, "GET", "/api/v1/config", nil)); strings.Contains(nodes, "unapplied:") {
				t.Errorf("%s: %s", name, nodes[strings.Index(nodes, "unapplied:"):])
			}
			if got := nodetest.LoginOutcome(r, "", ""); got != "refused" {
				t.Errorf("%s: an anonymous client %s", name, got)
			}
		})
	}
}

func TestConfiguredPasswordFileIsNeverRenamed(t *testing.T) {
	cfg := nodetest.NewAdminConfig(t)
	cfg.Cluster.Address = "127.0.0.1:0"
	writePasswordFile(t, filepath.Join(cfg.Node.DataDir, "users"), "bob")
	cfg.Access.Users = cfg.Node.DataDir + "/./users"
	nodetest.WithRunningNode(t, cfg, func(r *nodetest.Admin, _ *millrace.Node) {
		if got := nodetest.LoginOutcome(r, "bob", "sesame"); got == "refused" {
			t.Error("the user is refused")
		}
	})
}

// A start without cluster.address replaces the cluster's settings with the node's own.
func TestStandaloneStartKeepsTheUsersOfACluster(t *testing.T) {
	cfg := nodetest.NewAdminConfig(t)
	cfg.Cluster.Address, cfg.Access.Users = "127.0.0.1:0", writePasswordFile(t, filepath.Join(t.TempDir(), "passwd"), "bob")
	restored := restoreInto(t, cfg)
	for _, restored.Cluster.Address = range []string{cfg.Cluster.Address, "", cfg.Cluster.Address} {
		nodetest.WithRunningNode(t, restored, func(r *nodetest.Admin, _ *millrace.Node) {
			if got := nodetest.LoginOutcome(r, "", ""); got != "refused" {
				t.Errorf("with the address %q, an anonymous client %s", restored.Cluster.Address, got)
			}
		})
	}
}

func TestStandaloneStartNeedsThePasswordFileOfACluster(t *testing.T) {
	cfg := nodetest.NewAdminConfig(t)
	cfg.Cluster.Address, cfg.Access.Users = "127.0.0.1:0", writePasswordFile(t, filepath.Join(t.TempDir(), "passwd"), "bob")
	nodetest.WithRunningNode(t, cfg, func(*nodetest.Admin, *millrace.Node) {})
	cfg.Cluster.Address, cfg.Access.Users = "", ""
	n, err := millrace.Start(t.Context(), cfg, nodetest.Discard())
	if err == nil {
		t.Fatal("the node has started without users:", n.Stop(t.Context()))
	}
	if !strings.Contains(err.Error(), "access.users") {
		t.Error(err)
	}
}

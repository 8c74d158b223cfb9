package node_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/test/support/nodetest"
)

// startError starts and stops a node, and returns the error of the start.
func startError(t *testing.T, cfg *millrace.Config, opts ...millrace.Option) error {
	t.Helper()
	n, err := millrace.Start(t.Context(), cfg, nodetest.Discard(), opts...)
	if err == nil {
		if err := n.Stop(t.Context()); err != nil {
			t.Error(err)
		}
	}
	return err
}

func expectOmission(t *testing.T, err error, name string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), "node.run_without to ["+name+"]") {
		t.Errorf("got %v, want an error about the omitted %s", err, name)
	}
}

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// bareCopy returns the default test settings for the data directory of cfg.
func bareCopy(t *testing.T, cfg *millrace.Config) *millrace.Config {
	bare := nodetest.NewAdminConfig(t)
	bare.Node.DataDir, bare.Cluster.Address = cfg.Node.DataDir, cfg.Cluster.Address
	return bare
}

func TestProtectionDoesNotEndByOmission(t *testing.T) {
	secret := millrace.Secret(strings.Repeat("s", 32))
	for name, set := range map[string]func(c *millrace.Config){
		"access.rules": func(c *millrace.Config) { nodetest.WriteRulesFile(t, c, "rules: [{allow: publish, topics: [a]}]") },
		"access.users": func(c *millrace.Config) {
			c.Access.Users = writePasswordFile(t, filepath.Join(t.TempDir(), "p"), "bob")
		},
		"access.jwt":      func(c *millrace.Config) { c.Access.JWT.Secret, c.Access.JWT.Audience = secret, "any" },
		"access.http.url": func(c *millrace.Config) { c.Access.HTTP.URL = "http://127.0.0.1:1/login" },
		"admin.token":     func(c *millrace.Config) { c.Admin.Token = secret },
		"listeners.tcp.login": func(c *millrace.Config) {
			c.Listeners["tcp"] = millrace.Listener{Type: millrace.MQTT, Address: "127.0.0.1:0", Login: "required"}
		},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := nodetest.NewAdminConfig(t)
			bare, meant := bareCopy(t, cfg), bareCopy(t, cfg)
			meant.Node.RunWithout = []string{name}
			set(cfg)
			nodetest.WithRunningNode(t, cfg, func(_ *nodetest.Admin, n *millrace.Node) {
				expectOmission(t, n.Reload(bare), name)
				expectOmission(t, millrace.Check(bare), name)
				mustSucceed(t, n.Reload(meant))
				mustSucceed(t, millrace.Check(bare))
				mustSucceed(t, n.Reload(cfg))
			})
			for range 2 { // a refused start forgets nothing
				expectOmission(t, startError(t, bare), name)
			}
			cfg.Node.RunWithout = meant.Node.RunWithout
			if err := startError(t, cfg); err == nil || !strings.Contains(err.Error(), "remove it from the list") {
				t.Errorf("a list that would hide a later omission: %v", err)
			}
			mustSucceed(t, startError(t, meant))
			mustSucceed(t, startError(t, bare))
		})
	}
}

// Earlier versions wrote no record, and backups have none.
func TestCatalogRemembersProtections(t *testing.T) {
	cfg := nodetest.NewAdminConfig(t)
	nodetest.WriteRulesFile(t, cfg, "rules: [{allow: publish, topics: [a]}]")
	mustSucceed(t, startError(t, cfg))
	mustSucceed(t, os.Remove(filepath.Join(cfg.Node.DataDir, datadir.ProtectionFile)))
	expectOmission(t, startError(t, bareCopy(t, cfg)), "access.rules")
}

func TestStartRefusesAnEmptiedFile(t *testing.T) {
	cfg := nodetest.NewAdminConfig(t)
	nodetest.WriteRulesFile(t, cfg, "rules: [{allow: all}]")
	mustSucceed(t, startError(t, cfg))
	nodetest.WriteRulesFile(t, cfg, "\n")
	for _, err := range []error{millrace.Check(cfg), startError(t, cfg)} {
		if err == nil || !strings.Contains(err.Error(), "is empty") {
			t.Errorf("got %v", err)
		}
	}
	nodetest.WriteRulesFile(t, cfg, "# Deny everything.\n")
	mustSucceed(t, startError(t, cfg))
}

func TestProgramAccessDoesNotEndByOmission(t *testing.T) {
	cfg := nodetest.NewAdminConfig(t)
	mustSucceed(t, startError(t, cfg, millrace.WithAccess(nodetest.AcceptAllAccess{})))
	mustSucceed(t, millrace.Check(cfg))
	expectOmission(t, startError(t, cfg), "WithAccess")
}

func TestClusterProtectionDoesNotEndByOmission(t *testing.T) {
	cfg := nodetest.NewAdminConfig(t)
	cfg.Cluster.Address, cfg.Admin.Token = "127.0.0.1:0", millrace.Secret(strings.Repeat("s", 32))
	nodetest.WriteRulesFile(t, cfg, "rules: [{allow: publish, topics: [a]}]")
	mustSucceed(t, startError(t, cfg))
	bare := bareCopy(t, cfg)
	expectOmission(t, millrace.Check(bare), "admin.token")
	expectOmission(t, startError(t, bare), "admin.token")
	bare.Admin.Token = cfg.Admin.Token
	mustSucceed(t, millrace.Check(bare))
	nodetest.WithRunningNode(t, bare, func(r *nodetest.Admin, n *millrace.Node) {
		expectOmission(t, n.ApplyConfig(t.Context(), bare), "access.rules")
		r.Want(400, "POST", "/api/v1/config", `{"own": true, "confirm": true}`)
		r.Want(400, "POST", "/api/v1/config", `{"settings": {}, "confirm": true}`)
		r.Want(200, "POST", "/api/v1/config", `{"settings": {}, "dry_run": true}`)
		if got := nodetest.LoginOutcome(r, "", ""); got != "obeys" {
			t.Errorf("a client %s", got)
		}
		r.Want(200, "POST", "/api/v1/config", `{"settings": {}, "confirm": true, "run_without": ["access.rules"]}`)
	})
}
